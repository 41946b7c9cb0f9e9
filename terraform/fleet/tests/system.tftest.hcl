mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  package    = { url = "s3://builds/deployinator.deb", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }

  launch_hook = {}
}

run "off_by_default" {
  command = plan

  assert {
    condition     = !strcontains(output.config, "[system]") && length(aws_vpc_security_group_ingress_rule.witnesses) == 0
    error_message = "Hosts take no system releases by default."
  }
}

run "package_defaults" {
  command = plan

  variables {
    system_releases = {}
  }

  assert {
    condition     = endswith(output.config, "[system]\nkind = \"script\"\n") && length(aws_vpc_security_group_ingress_rule.witnesses) == 0
    error_message = "Without logins, SSH stays closed."
  }
}

run "nixos_defaults" {
  command = plan

  variables {
    package         = null
    nixos           = { system = "s3://builds/systems/prod" }
    system_releases = {}
  }

  assert {
    condition     = endswith(output.config, "[system]\n") && one(aws_vpc_security_group_ingress_rule.witnesses).from_port == 22
    error_message = "The system's own settings apply, and witnesses reach sshd."
  }

  assert {
    condition     = aws_launch_template.host.user_data == base64encode(output.userdata)
    error_message = "The userdata fits without compression."
  }
}

run "all_attributes" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", services = ["@system"], aws = "arn:aws:iam::123456789012:role/CI" }
    }
    system_releases = {
      channel    = "s3://systems/prod?region=eu-west-1"
      signatures = { people = 1, allowed_signers = "ann ssh-ed25519 AAAAC3 Ann's" }
      sources    = ["s3://systems/"]
      ssh        = [{ user = "admin", key = "ssh-ed25519 AAAAC3 ann\n" }]
      ssh_port   = 2222
      witnesses  = 1
      drain      = "when_needed"
      deadlines  = { boot = "10m" }
    }
  }

  assert {
    condition     = endswith(output.config, file("tests/system.toml")) && strcontains(output.config, "services = [\"@system\"]")
    error_message = "The configuration has the table and the role."
  }

  assert {
    condition     = strcontains(output.userdata, "Ann'\\''s' | put \"$DESTDIR/etc/deployinator/system-signers\"")
    error_message = "The userdata writes the signers."
  }

  assert {
    condition     = contains(local.statements.ReadTheChannel.Resource, "arn:*:s3:::systems/prod")
    error_message = "Hosts may read the channel."
  }

  assert {
    condition     = one(aws_vpc_security_group_ingress_rule.witnesses).from_port == 2222
    error_message = "Witnesses reach sshd."
  }
}

run "unsigned_channel" {
  command = plan

  variables {
    system_releases = { channel = "s3://systems/prod" }
  }

  expect_failures = [var.system_releases]
}

run "channel_without_a_key" {
  command = plan

  variables {
    system_releases = { channel = "s3://systems", unsigned_channel = true }
  }

  expect_failures = [var.system_releases]
}

run "signers_given_as_a_path" {
  command = plan

  variables {
    system_releases = { signatures = { people = 1, allowed_signers = "/etc/signers" } }
  }

  expect_failures = [var.system_releases]
}

run "key_given_as_a_path" {
  command = plan

  variables {
    system_releases = { ssh = [{ user = "root", key = "id.pub" }] }
  }

  expect_failures = [var.system_releases]
}

run "unknown_deadline" {
  command = plan

  variables {
    system_releases = { deadlines = { reboot = "1m" } }
  }

  expect_failures = [var.system_releases]
}
