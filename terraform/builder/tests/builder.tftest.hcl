mock_provider "aws" {
  mock_resource "aws_s3_bucket" {
    defaults = { id = "builder-1", arn = "arn:aws:s3:::builder-1" }
  }

  mock_data "aws_region" {
    defaults = { id = "eu-west-1", region = "eu-west-1" }
  }

  mock_data "aws_ami_ids" {
    defaults = { ids = [] }
  }

  mock_data "aws_caller_identity" {
    defaults = { account_id = "123456789012" }
  }

  mock_data "aws_partition" {
    defaults = { partition = "aws" }
  }
}

variables {
  vpc_id       = "vpc-0123456789abcdef0"
  subnet_id    = "subnet-0123456789abcdef0"
  organisation = "acme"
  public_key   = "builds-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTo="
}

run "a_builder" {
  variables {
    reader_account_ids = ["210987654321"]
    token_secret       = "/aws/reference/secretsmanager/github"
  }

  assert {
    condition     = alltrue([for name in ["builder.nix", "publish.sh"] : strcontains(output.userdata, file("../../nixos/${name}"))])
    error_message = "The instance gets the files of the folder nixos."
  }

  assert {
    condition     = strcontains(output.userdata, "cache = \"s3://builder-1?region=eu-west-1\";")
    error_message = "The builder knows its cache."
  }

  assert {
    condition     = jsondecode(aws_s3_bucket_policy.readers[0].policy).Statement[1].Principal.AWS == ["arn:aws:iam::210987654321:root"]
    error_message = "The other account may read."
  }

  assert {
    condition     = strcontains(aws_iam_role_policy.builder.policy, "\"arn:*:secretsmanager:eu-west-1:123456789012:secret:github-??????\"")
    error_message = "The token is in the Secrets Manager."
  }
}

run "upgrade_and_larger_disk_keep_the_instance" {
  variables {
    disk_gb = 200
  }

  assert {
    condition = jsonencode(terraform_data.settings.triggers_replace) == jsonencode([{
      cache              = "s3://builder-1?region=eu-west-1"
      channel            = "s3://builder-1/web/stable"
      cli_source         = null
      label              = "builder"
      organisation       = "acme"
      public_key         = var.public_key
      region             = "eu-west-1"
      runner_name        = "builder-1"
      signing_key_secret = "/builder/signing-key"
      token_secret       = "/builder/github-token"
    }, null])
    error_message = "Any other value than that of 0.5.0 replaces existing builders."
  }
}

run "one_repository" {
  variables {
    repository = "shop"
  }

  assert {
    condition     = strcontains(output.userdata, "organisation = \"acme/shop\";")
    error_message = "The runner registers with the repository."
  }
}

run "its_first_boot" {
  variables {
    name = "jobs"
  }

  assert {
    condition     = aws_s3_bucket.releases.bucket_prefix == "builder-" && aws_iam_role.builder.name_prefix == "builder-"
    error_message = "The new name replaces neither the bucket nor the role of the earlier runs."
  }

  assert {
    condition     = strcontains(output.userdata, "name = \"builder-1\";\n    extraLabels = [ \"jobs\" ];")
    error_message = "The runner has the bucket's name and the builder's label."
  }

  assert {
    condition     = aws_instance.builder[0].user_data_base64 == base64encode(output.userdata)
    error_message = "Userdata that fits is not compressed."
  }

  assert {
    condition     = strcontains(output.userdata, "tee -a /dev/console")
    error_message = "The first boot logs to the console."
  }

  assert {
    condition     = one([for filter in data.aws_ami.nixos.filter : filter.values if filter.name == "name"]) == toset(["nixos/26*"])
    error_message = "Without images of November's release, any of the year will do."
  }
}

run "the_later_release_of_the_year" {
  command = plan

  override_data {
    target = data.aws_ami_ids.november
    values = { ids = ["ami-0123456789abcdef0"] }
  }

  assert {
    condition     = one([for filter in data.aws_ami.nixos.filter : filter.values if filter.name == "name"]) == toset(["nixos/26.11.*"])
    error_message = "May's release ends first, so November's is preferred."
  }
}

run "copied_without_the_repository" {
  command = plan

  variables {
    nixos_folder = "nowhere"
  }

  expect_failures = [aws_instance.builder]
}

run "wrong_values" {
  command = plan

  variables {
    name               = "Builder"
    organisation       = "https://github.com/acme"
    repository         = "acme/shop"
    token_secret       = "github-token"
    signing_key_secret = "signing-key"
    public_key         = "builds-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTqXtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkToA=="
    channel            = "s3://releases/web/stable"
    reader_account_ids = ["acme"]
    disk_gb            = 8
  }

  expect_failures = [
    var.name, var.organisation, var.repository, var.token_secret, var.signing_key_secret, var.public_key, var.channel, var.reader_account_ids, var.disk_gb,
  ]
}

run "jobs_that_push" {
  variables {
    find_fleets = true
    cli_source  = "https://example.com/deployinator.tar.gz"
  }

  override_data {
    target = data.aws_ec2_instance_type.builder
    values = { memory_size = 16384 }
  }

  assert {
    condition     = strcontains(aws_iam_role_policy.builder.policy, "ec2:DescribeInstances")
    error_message = "Jobs may find the fleet."
  }

  assert {
    condition     = strcontains(output.userdata, "builtins.fetchTarball \"https://example.com/deployinator.tar.gz\"")
    error_message = "The instance builds the CLI."
  }
}

run "too_small_to_build_the_cli" {
  command = plan

  variables {
    cli_source = "https://example.com/deployinator.tar.gz"
  }

  override_data {
    target = data.aws_ec2_instance_type.builder
    values = { memory_size = 8192 }
  }

  expect_failures = [aws_instance.builder]
}

run "a_runner_needs_an_organisation" {
  command = plan

  variables {
    organisation = null
  }

  expect_failures = [var.organisation]
}

run "a_cache_without_a_runner" {
  variables {
    runner       = false
    organisation = null
  }

  assert {
    condition     = length(aws_instance.builder) == 0
    error_message = "There is no instance."
  }

  assert {
    condition     = [output.cache, output.role_arn, output.security_group_id] == [run.a_builder.cache, run.a_builder.role_arn, run.a_builder.security_group_id]
    error_message = "The outputs for a fleet are the same with and without the runner."
  }
}
