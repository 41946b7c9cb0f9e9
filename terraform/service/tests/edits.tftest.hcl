# Each run edits the service that the runs before it have applied.

mock_provider "aws" {
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef" }
  }
}

variables {
  name                             = "web"
  vpc_id                           = "vpc-0123456789abcdef0"
  listener                         = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
  load_balancer_security_group_ids = ["sg-0123456789abcdef0"]
}

run "a_serving_service" {}

run "another_port_and_name" {
  variables {
    name = "store"
    port = 4000
  }

  assert {
    condition     = aws_lb_target_group.service[0].port == 8080 && aws_lb_target_group.service[0].name_prefix == "web-"
    error_message = "The target group keeps the attributes whose change would replace it."
  }

  assert {
    condition     = startswith(output.config, "[service.store]\nport = 4000\n") && output.fleet.port == 4000 && output.ports.port.from == 4000
    error_message = "New hosts and both security groups get the new port."
  }
}
