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
  services = {
    web = {
      config             = "[service.web]\nport = 8080"
      port               = 8080
      target_group_arns  = ["arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef"]
      security_group_ids = ["sg-0123456789abcdef1"]
      channel            = "s3://releases/web/stable?region=eu-west-1"
    }
  }

  launch_hook = {}
}

run "with_a_package" {
  assert {
    condition     = output.config == file("tests/fleet.toml")
    error_message = "The configuration is not that of tests/fleet.toml:\n${output.config}"
  }

  assert {
    condition     = strcontains(output.userdata, chomp(file("tests/fleet.toml")))
    error_message = "The userdata has the configuration as it is."
  }

  assert {
    condition     = startswith(output.userdata, "#!")
    error_message = "cloud-init and amazon-init run only what begins with #!."
  }

  assert {
    condition     = aws_launch_template.host.metadata_options[0].http_tokens == "required"
    error_message = "The metadata service answers with tokens only."
  }
}

run "the_group_leaves_hosts_to_the_agents" {
  assert {
    condition     = aws_autoscaling_group.fleet.health_check_type == "EC2"
    error_message = "With another type, the group may replace a host during its change."
  }

  assert {
    condition     = contains(aws_autoscaling_group.fleet.suspended_processes, "AZRebalance")
    error_message = "The group may not balance zones."
  }

  assert {
    condition     = one(aws_autoscaling_group.fleet.initial_lifecycle_hook).lifecycle_transition == "autoscaling:EC2_INSTANCE_TERMINATING"
    error_message = "The group waits before it terminates a host."
  }

  assert {
    condition     = contains([for tag in aws_autoscaling_group.fleet.tag : "${tag.key}=${tag.value}" if tag.propagate_at_launch], "deployinator:cluster=prod")
    error_message = "Agents find each other by this tag."
  }
}

run "only_groups_reach_the_ports" {
  variables {
    operator_security_group_ids = ["sg-0123456789abcdef2"]
  }

  assert {
    condition = alltrue([
      for rule in concat([aws_vpc_security_group_ingress_rule.agents], aws_vpc_security_group_ingress_rule.operators, values(aws_vpc_security_group_ingress_rule.services)) :
      rule.cidr_ipv4 == null && rule.cidr_ipv6 == null && rule.prefix_list_id == null && rule.from_port == rule.to_port
    ])
    error_message = "Each rule admits one group to one port."
  }

  assert {
    condition     = aws_vpc_security_group_ingress_rule.operators[0].from_port == 7100 && aws_vpc_security_group_ingress_rule.services["web-0"].from_port == 8080
    error_message = "Operators reach the agents, the load balancer the service."
  }
}

run "with_nixos_on_arm" {
  variables {
    package       = null
    instance_type = "t4g.small"
    nixos = {
      system              = "s3://builds/systems/prod"
      substituters        = ["s3://builds?region=eu-west-1", "https://cache.nixos.org"]
      trusted_public_keys = ["builds-1:mXLl3qtKrWNPKXhcWMUDLFUVHTJrSjBBlKLHSK3nkTo="]
    }
  }

  override_data {
    target = data.aws_ec2_instance_type.host
    values = { supported_architectures = ["arm64"] }
  }

  assert {
    condition     = strcontains(output.config, file("tests/nix.toml"))
    error_message = "The store is not that of tests/nix.toml:\n${output.config}"
  }

  assert {
    condition     = one([for filter in data.aws_ami.host.filter : filter.values if filter.name == "architecture"]) == toset(["arm64"])
    error_message = "The image is for the architecture of the instances."
  }

  assert {
    condition = alltrue([
      for resource in ["arn:*:s3:::builds/systems/prod", "arn:*:s3:::builds/*", "arn:*:s3:::builds"] :
      strcontains(aws_iam_role_policy.host.policy, "\"${resource}\"")
    ])
    error_message = "Hosts may read the system's name and the cache."
  }
}

run "half_of_the_fleet_is_too_few" {
  command = plan

  variables {
    size             = 4
    bootstrap_expect = 2
  }

  expect_failures = [aws_launch_template.host]
}

run "more_than_the_fleet_never_come" {
  command = plan

  variables {
    bootstrap_expect = 4
  }

  expect_failures = [aws_launch_template.host]
}

run "userdata_has_a_limit" {
  command = plan

  variables {
    services = {
      web = {
        # Random text cannot be compressed; hashes are as good.
        config = join("", [for number in range(400) : sha512(number)])
        port   = 8080
      }
    }
  }

  expect_failures = [aws_launch_template.host]
}

run "wrong_values" {
  command = plan

  variables {
    name               = "Prod_1"
    subnet_ids         = []
    size               = 0
    people             = { ann = { role = "viewer", aws = "Admin" } }
    instance_type      = "small"
    disk_gb            = 4
    metadata_hop_limit = 0
    readable_objects   = ["arn:aws:s3:::releases/web"]
    package            = { url = "releases/deployinator.deb", sha256 = "0" }
  }

  expect_failures = [
    var.name, var.subnet_ids, var.size, var.people, var.instance_type, var.disk_gb, var.metadata_hop_limit, var.readable_objects, var.package,
  ]
}

run "package_or_nixos" {
  command = plan

  variables {
    nixos = { system = "/nix/store/00000000000000000000000000000000-nixos-system-prod" }
  }

  expect_failures = [var.package]
}

run "with_a_second_port" {
  variables {
    services = { web = { config = "", port = 8080, beside = 8180, security_group_ids = ["sg-0123456789abcdef1"] } }
  }

  assert {
    condition     = [for rule in aws_vpc_security_group_ingress_rule.services : rule.from_port] == [8080, 8180]
    error_message = "The load balancer reaches both ports."
  }
}

run "a_refresh_of_3_hosts_adds_one" {
  command = plan

  variables {
    size = 3
  }

  assert {
    condition     = ceil(var.size * aws_autoscaling_group.fleet.instance_maintenance_policy[0].max_healthy_percentage / 100) == var.size + 1
    error_message = "Rounded up, the percentage allows one more host."
  }
}

run "a_refresh_of_70_hosts_adds_one" {
  command = plan

  variables {
    size = 70
  }

  assert {
    condition     = ceil(var.size * aws_autoscaling_group.fleet.instance_maintenance_policy[0].max_healthy_percentage / 100) == var.size + 1
    error_message = "Rounded up, the percentage allows one more host."
  }
}

run "root_is_not_a_person" {
  command = plan

  variables {
    people = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:root" } }
  }

  expect_failures = [var.people]
}
