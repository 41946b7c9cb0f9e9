mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0", "subnet-0123456789abcdef1"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  package = {
    url    = "https://releases.example.org/deployinator.deb"
    sha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
  }

  launch_hook = {}
}

run "off_by_default" {
  assert {
    condition     = !strcontains(output.config, "alarms")
    error_message = "Older agents refuse an [alarms] table, so it must be absent by default."
  }
}

run "urls_need_no_permission" {
  variables {
    alarms = { allow = ["http://prometheus:9090"] }
  }

  assert {
    condition     = strcontains(output.config, "\n[alarms]\ncloudwatch = false\nallow = [\"http://prometheus:9090\"]\n")
    error_message = "The configuration must list the URL."
  }

  assert {
    condition     = !strcontains(aws_iam_role_policy.host.policy, "cloudwatch")
    error_message = "The role must not read CloudWatch."
  }
}

run "a_url_needs_a_scheme" {
  command = plan

  variables {
    alarms = { allow = ["prometheus:9090"] }
  }

  expect_failures = [var.alarms]
}
