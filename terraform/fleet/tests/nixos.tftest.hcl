mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  nixos      = { system = "s3://builds/systems/prod" }

  launch_hook = {}
}

run "plain_userdata_and_any_image_of_the_year" {
  command = plan

  assert {
    condition     = aws_launch_template.host.user_data == base64encode(output.userdata)
    error_message = "Userdata that fits is not compressed."
  }

  assert {
    condition     = one([for filter in data.aws_ami.host.filter : filter.values if filter.name == "name"]) == toset(["nixos/26*"])
    error_message = "Without images of November's release, any of the year will do."
  }

  assert {
    condition     = !strcontains(output.userdata, "booted-system")
    error_message = "By default, a host keeps the image's kernel."
  }
}

run "reboot_for_kernel" {
  command = plan

  variables {
    nixos = { system = "s3://builds/systems/prod", reboot_for_kernel = true }
  }

  assert {
    condition     = strcontains(base64decode(aws_launch_template.host.user_data), file("userdata/kernel.sh"))
    error_message = "The userdata compares the kernels, and still fits without compression."
  }
}

run "the_later_release_of_the_year" {
  command = plan

  override_data {
    target = data.aws_ami_ids.november[0]
    values = { ids = ["ami-0123456789abcdef0"] }
  }

  assert {
    condition     = one([for filter in data.aws_ami.host.filter : filter.values if filter.name == "name"]) == toset(["nixos/26.11.*"])
    error_message = "May's release ends first, so November's is preferred."
  }
}

run "long_userdata_is_compressed" {
  command = plan

  variables {
    # Fewer than 16384 characters, and more bytes.
    services = { web = { config = join("", [for line in range(600) : "# üüüüüü\n"]), port = 8080 } }
  }

  assert {
    condition     = aws_launch_template.host.user_data == base64gzip(output.userdata)
    error_message = "Userdata above 16 KB is compressed."
  }
}
