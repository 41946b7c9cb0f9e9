mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  package    = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }

  launch_hook = {}
}

run "all_are_off_by_default" {
  variables {
    launch_hook = null
  }

  assert {
    condition     = strcontains(one(terraform_data.launch_hook_warning).input, "prod has no launch hook")
    error_message = "The plan warns of the missing hook."
  }

  assert {
    condition     = length(aws_autoscaling_lifecycle_hook.launch) == 0 && length(aws_vpc_security_group_ingress_rule.operator_addresses) == 0
    error_message = "There is no launch hook, and no address is admitted."
  }

  assert {
    condition     = !strcontains(output.userdata, "install_packages")
    error_message = "The first boot needs no package mirror."
  }
}

run "a_launch_hook" {
  variables {
    launch_hook = { timeout_seconds = 600, warmup_seconds = 30 }
  }

  assert {
    condition = alltrue([for hook in [one(aws_autoscaling_lifecycle_hook.launch)] :
      strcontains(hook.name, "deployinator") && hook.lifecycle_transition == "autoscaling:EC2_INSTANCE_LAUNCHING" &&
      hook.default_result == "ABANDON" && hook.heartbeat_timeout == 600
    ])
    error_message = "An instance that does not serve in time is abandoned."
  }

  assert {
    condition     = length(terraform_data.launch_hook_warning) == 0
    error_message = "There is nothing to warn of."
  }

  assert {
    condition     = length(aws_autoscaling_group.fleet.initial_lifecycle_hook) == 1
    error_message = "Another initial hook would replace the group."
  }

  assert {
    condition     = aws_autoscaling_group.fleet.default_instance_warmup == 30
    error_message = "An instance refresh waits only for the warm-up."
  }
}

run "address_ranges_reach_only_the_agents" {
  variables {
    operator_cidrs = ["203.0.113.0/24", "2001:db8::/48"]
  }

  assert {
    condition = [for rule in aws_vpc_security_group_ingress_rule.operator_addresses : [rule.cidr_ipv4, rule.cidr_ipv6, rule.from_port, rule.to_port]] == [
      [tostring(null), "2001:db8::/48", 7100, 7100], ["203.0.113.0/24", tostring(null), 7100, 7100],
    ]
    error_message = "Each range has one rule for port 7100."
  }
}

run "instances_a_worker_and_its_policy" {
  variables {
    services = {
      web  = { config = "[service.web]", port = 8080, beside = 8180, instances = 3, security_group_ids = ["sg-0123456789abcdef1"] }
      jobs = { config = "[service.jobs]", files = { "/etc/deployinator/policies/jobs.toml" = "soak = \"3s\"\n" } }
    }
    metrics = {}
  }

  assert {
    condition = { for key, rule in aws_vpc_security_group_ingress_rule.services : key => [rule.from_port, rule.to_port] } == {
      web-0 = [8080, 8082], web-0-beside = [8180, 8182]
    }
    error_message = "The load balancer reaches every instance, and no worker."
  }

  assert {
    condition     = strcontains(output.userdata, "'soak = \"3s\"' | put \"$DESTDIR/etc/deployinator/policies/jobs.toml\"")
    error_message = "The userdata writes the policy."
  }
}

run "packages_of_the_distribution" {
  variables {
    packages = ["runc", "libstdc++6"]
  }

  assert {
    condition     = strcontains(output.userdata, "\npersist install_packages runc libstdc++6\n")
    error_message = "The userdata installs them."
  }
}

run "nixos_for_container_images" {
  variables {
    package = null
    nixos   = { system = "s3://builds/system", substituters = ["s3://cache"], store = "directory" }
  }

  assert {
    condition     = strcontains(output.config, "[store]\nkind = \"directory\"\n\n") && strcontains(output.userdata, "substituters='s3://cache'")
    error_message = "Only the system comes from the cache:\n${output.config}"
  }
}

run "wrong_values" {
  command = plan

  variables {
    launch_hook    = { timeout_seconds = 7201 }
    operator_cidrs = ["203.0.113.7"]
    packages       = ["runc; reboot"]
    services       = { web = { config = "[service.web]", port = 9000, instances = 2 } }
    metrics        = { port = 9001 }
  }

  expect_failures = [var.launch_hook, var.operator_cidrs, var.packages, var.metrics]
}

run "single_host_gets_a_warning" {
  variables {
    size = 1
  }

  assert {
    condition     = strcontains(one(terraform_data.single_host_warning).input, "prod has one host")
    error_message = "The plan warns that one host is the only copy."
  }
}
