mock_provider "aws" {
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef" }
  }

  mock_resource "aws_lb_listener" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:listener/app/all/0123456789abcdef/0123456789abcdef" }
  }
}

variables {
  name                             = "web"
  vpc_id                           = "vpc-0123456789abcdef0"
  load_balancer_security_group_ids = ["sg-0123456789abcdef0"]
}

run "with_a_listener_of_its_own" {
  variables {
    listener    = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    channel     = "s3://releases/web/stable"
    environment = { GREETING = "say \"hello\" & <bye>" }
    secrets = {
      DATABASE_URL = "ssm:/prod/web/database_url"
      API_TOKEN    = "secretsmanager:prod/web#token"
    }
    settings = <<-EOT
      user = "web"

      [service.web.limits]
      open_files = 4096
    EOT
  }

  assert {
    condition     = output.config == file("tests/service.toml")
    error_message = "The configuration is not that of tests/service.toml:\n${output.config}"
  }

  assert {
    condition     = aws_lb_listener.service[0].port == 80 && aws_lb_listener.service[0].protocol == "HTTP"
    error_message = "Without a certificate, the listener speaks HTTP on port 80."
  }

  assert {
    condition     = output.listener_arn == aws_lb_listener.service[0].arn
    error_message = "Another service can share the listener."
  }

  assert {
    condition     = aws_lb_target_group.service[0].port == 8080 && aws_lb_target_group.service[0].name_prefix == "web-"
    error_message = "The target group has the service's port and name."
  }
}

run "with_a_second_port" {
  variables {
    listener = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    beside   = 8180
  }

  assert {
    condition     = strcontains(output.config, "\nbeside = 8180\n") && output.fleet.beside == 8180
    error_message = "Agents and the fleet's security group learn of the second port."
  }
}

run "with_a_certificate" {
  variables {
    listener = {
      load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef"
      certificate_arn   = "arn:aws:acm:eu-west-1:123456789012:certificate/00000000-0000-0000-0000-000000000000"
    }
  }

  assert {
    condition     = aws_lb_listener.service[0].port == 443 && aws_lb_listener.service[0].protocol == "HTTPS"
    error_message = "With a certificate, the listener speaks HTTPS on port 443."
  }
}

run "with_a_rule_of_a_shared_listener" {
  variables {
    name = "my-shop"
    rule = {
      listener_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:listener/app/all/0123456789abcdef/0123456789abcdef"
      hosts        = ["shop.example.org"]
    }
  }

  assert {
    condition     = length(aws_lb_listener_rule.service[0].condition) == 1 && length(aws_lb_listener.service) == 0
    error_message = "There is one condition, for the host, and no other listener."
  }
}

run "neither_listener_nor_rule" {
  command         = plan
  expect_failures = [var.listener]
}

run "a_rule_for_no_request" {
  command = plan

  variables {
    rule = { listener_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:listener/app/all/0/0" }
  }

  expect_failures = [var.rule]
}

run "wrong_values" {
  command = plan

  variables {
    name          = "Web"
    port          = 7100
    health_path   = "healthz"
    drain_seconds = -1
    channel       = "releases/web/stable"
    environment   = { "A-B" = "" }
    secrets       = { PASSWORD = "hunter2" }
    listener      = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0" }
  }

  expect_failures = [var.name, var.port, var.health_path, var.drain_seconds, var.channel, var.environment, var.secrets]
}

run "a_variable_that_the_agent_sets" {
  command = plan

  variables {
    environment = { PORT = "3000" }
    listener    = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0" }
  }

  expect_failures = [var.environment]
}

run "without_the_metadata_service" {
  variables {
    listener = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    user     = "web"
    metadata = false
  }

  assert {
    condition     = strcontains(output.config, "\nuser = \"web\"\nmetadata = false\n") && output.fleet.user == "web"
    error_message = "Agents and the fleet's userdata learn of the account and the rule."
  }
}

run "instances_in_the_settings" {
  variables {
    listener = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    beside   = 8180
    settings = "# instances = 9\ninstances_at_once = 1\n instances=3 # one per core\n"
  }

  assert {
    condition     = output.ports == tomap({ port = { from = 8080, to = 8082 }, beside = { from = 8180, to = 8182 } }) && output.fleet.instances == 3
    error_message = "Both security groups learn of every instance's port."
  }
}

run "instances_of_another_table" {
  variables {
    listener = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    settings = "[service.jobs]\ninstances = 3\n"
  }

  assert {
    condition     = output.ports == tomap({ port = { from = 8080, to = 8080 } })
    error_message = "Only the service's own key counts."
  }
}

run "instances_as_a_variable" {
  variables {
    listener  = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    instances = 2
  }

  assert {
    condition     = strcontains(output.config, "\ninstances = 2\n") && output.ports.port.to == 8081
    error_message = "The hosts and the security groups learn of the instances."
  }
}

run "overlapping_ports" {
  command = plan

  variables {
    listener  = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    instances = 2
    beside    = 8081
  }

  expect_failures = [aws_lb_target_group.service]
}

run "defined_by_the_release" {
  variables {
    listener    = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
    manifest    = true
    instances   = 2
    health_path = "/up"
  }

  assert {
    condition     = !can(regex("port|probe|instances", output.config)) && strcontains(output.config, "balancer")
    error_message = "The hosts override nothing of deployinator.toml:\n${output.config}"
  }

  assert {
    condition     = aws_lb_target_group.service[0].health_check[0].path == "/up" && output.ports.port.to == 8081
    error_message = "The load balancer still gets the path and the ports."
  }
}

run "a_worker_with_a_first_policy" {
  variables {
    name                             = "jobs"
    worker                           = true
    vpc_id                           = null
    load_balancer_security_group_ids = null
    channel                          = "s3://releases/web/stable"
    channel_poll                     = "2s"
    first_policy                     = "soak = \"3s\""
  }

  assert {
    condition     = output.config == <<-EOT
      [service.jobs]
      channel = { url = "s3://releases/web/stable", poll = "2s" }
      first_policy = "/etc/deployinator/policies/jobs.toml" # ${sha256(var.first_policy)}
    EOT
    error_message = "A worker has no port, probe or balancer:\n${output.config}"
  }

  assert {
    condition     = output.target_group_arn == null && output.fleet.port == null && length(output.ports) == 0
    error_message = "A worker has no target group and no open port."
  }

  assert {
    condition     = output.fleet.files["/etc/deployinator/policies/jobs.toml"] == var.first_policy
    error_message = "The fleet's userdata gets the policy."
  }
}

run "a_worker_with_a_listener" {
  command = plan

  variables {
    worker       = true
    listener     = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0" }
    instances    = 2
    settings     = "instances = 3"
    channel_poll = "2s"
  }

  expect_failures = [var.listener, var.instances, var.channel_poll]
}
