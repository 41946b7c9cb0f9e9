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
  services = { web = { config = "[service.web]\nport = 8080", port = 8080, beside = 8180 } }

  launch_hook = {}
}

run "off_by_default" {
  assert {
    condition     = !strcontains(output.config, "metrics") && length(aws_vpc_security_group_ingress_rule.metrics) == 0
    error_message = "Older agents refuse a [metrics] table, so it must be absent by default."
  }
}

run "on_without_an_open_port" {
  variables {
    metrics = {}
  }

  assert {
    condition     = strcontains(output.userdata, "\n[metrics]\nlisten = \"0.0.0.0:7101\"\n") && length(aws_vpc_security_group_ingress_rule.metrics) == 0
    error_message = "The key must be set, and the port must stay closed."
  }
}

run "open_to_the_given_groups" {
  variables {
    metrics = { port = 9300, security_group_ids = ["sg-1", "sg-2"] }
  }

  assert {
    condition = strcontains(output.config, "0.0.0.0:9300") && [for rule in aws_vpc_security_group_ingress_rule.metrics :
      "${rule.referenced_security_group_id} ${rule.from_port}-${rule.to_port}"
    ] == ["sg-1 9300-9300", "sg-2 9300-9300"]
    error_message = "Each group must reach the configured port and no other."
  }
}

run "the_agents_port_is_refused" {
  command = plan

  variables {
    metrics = { port = 7100 }
  }

  expect_failures = [var.metrics]
}

run "a_services_second_port_is_refused" {
  command = plan

  variables {
    metrics = { port = 8180 }
  }

  expect_failures = [var.metrics]
}

run "a_port_out_of_range_is_refused" {
  command = plan

  variables {
    metrics = { port = 65536 }
  }

  expect_failures = [var.metrics]
}
