# Applies the example to a mock provider, with the values of the lab's AWS. terraform.rs fills them in.

mock_provider "aws" {
  source = "./deployinator/terraform/fleet/tests/aws"

  mock_resource "aws_security_group" {
    defaults = { id = "sg-0123456789abcdef1" }
  }

  mock_resource "aws_lb" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-central-1:123456789012:loadbalancer/app/front/0123456789abcdef", dns_name = "@FRONT@" }
  }

  mock_resource "aws_lb_target_group" {
    defaults = { arn = "@TARGET_GROUP@" }
  }

  mock_resource "aws_iam_role" {
    defaults = { arn = "@ROLES@/host" }
  }
}

override_module {
  target  = module.network
  outputs = { vpc_id = "vpc-0123456789abcdef0", subnet_ids = ["subnet-0123456789abcdef0", "subnet-0123456789abcdef1"] }
}

override_module {
  target = module.builder
  outputs = {
    cache             = "@CACHE@"
    channel           = "@SYSTEM@"
    public_key        = "@PUBLIC_KEY@"
    role_arn          = "@ROLES@/builder"
    security_group_id = "sg-0123456789abcdef0"
  }
}

run "apply" {}
