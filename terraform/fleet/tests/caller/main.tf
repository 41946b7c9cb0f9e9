# A user's configuration, with every setting that deserves a warning. Its tests cannot expect the failure of a module's `check` block.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

module "web" {
  source = "../../../service"

  name                             = "web"
  drain_seconds                    = 5
  vpc_id                           = "vpc-0123456789abcdef0"
  listener                         = { load_balancer_arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:loadbalancer/app/all/0123456789abcdef" }
  load_balancer_security_group_ids = ["sg-0123456789abcdef0"]
}

module "fleet" {
  source = "../.."

  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  package    = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }
  services   = { web = module.web.fleet }
}

output "group" {
  value = module.fleet.autoscaling_group_name
}
