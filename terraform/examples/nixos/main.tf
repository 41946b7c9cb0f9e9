provider "aws" {
  region = var.region
}

module "network" {
  source = "../../network"

  name = var.name
}

# The bucket with the Nix cache and, once you name an organisation, the GitHub Actions runner.

module "builder" {
  source = "../../builder"

  name         = "${var.name}-builder"
  vpc_id       = module.network.vpc_id
  subnet_id    = module.network.subnet_ids[0]
  runner       = var.organisation != null
  organisation = var.organisation
  repository   = var.repository
  public_key   = var.public_key
  # Names the system that new hosts boot. Releases need no channel, because they are pushed.
  channel = "system"
  # The system includes the agent, whose build takes 9 GB of memory.
  instance_type = "m6i.xlarge"
  find_fleets   = true
  force_destroy = true
}

# The load balancer, open to the world.

resource "aws_security_group" "balancer" {
  name_prefix = "${var.name}-balancer-"
  description = "Load balancer of ${var.name}"
  vpc_id      = module.network.vpc_id

  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_security_group_ingress_rule" "world" {
  security_group_id = aws_security_group.balancer.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 80
  to_port           = 80
}

resource "aws_vpc_security_group_egress_rule" "hosts" {
  for_each = module.web.ports

  security_group_id            = aws_security_group.balancer.id
  referenced_security_group_id = module.fleet.security_group_id
  ip_protocol                  = "tcp"
  from_port                    = each.value.from
  to_port                      = each.value.to
}

resource "aws_lb" "this" {
  name_prefix     = "${trimsuffix(substr(var.name, 0, 5), "-")}-"
  subnets         = module.network.subnet_ids
  security_groups = [aws_security_group.balancer.id]
}

# The services. system/configuration.nix has their accounts. The worker runs nothing until a release defines it.
# Before you edit a serving fleet, read "Change a serving fleet" in Deployinator's docs/guide/terraform.md.

module "web" {
  source = "../../service"

  name         = "web"
  user         = "web"
  metadata     = false
  first_policy = file("${path.module}/policies/web.toml")

  # With false, the hosts get `port` and `health_path` too, so a release needs no deployinator.toml.
  # Set it to true only once the running release has that file.
  manifest = false
  # The load balancer checks a new path at once, so first deploy a release that answers both paths.
  health_path = "/up"

  # Keep both ports: your application gets one of them as PORT. A change closes the old port at once, and takes the site down.
  port = 8080
  # A new release starts on the idle port, so no host waits for a drain.
  beside = 8180
  # A release that fails there is tried alone, so that even the first bad update is rolled back.
  settings = "beside_fallback = true"

  vpc_id                           = module.network.vpc_id
  listener                         = { load_balancer_arn = aws_lb.this.arn }
  load_balancer_security_group_ids = [aws_security_group.balancer.id]
}

module "worker" {
  source = "../../service"

  name         = "worker"
  worker       = true
  user         = "worker"
  metadata     = false
  first_policy = file("${path.module}/policies/worker.toml")
}

module "fleet" {
  source = "../../fleet"

  name        = var.name
  size        = var.size
  vpc_id      = module.network.vpc_id
  subnet_ids  = module.network.subnet_ids
  services    = { web = module.web.fleet, worker = module.worker.fleet }
  launch_hook = { warmup_seconds = 30 }

  nixos = {
    system              = module.builder.channel
    substituters        = [module.builder.cache]
    trusted_public_keys = [module.builder.public_key]
    reboot_for_kernel   = true
  }

  people = {
    admin = { role = "admin", aws = var.admin }
    ci    = { role = "deployer", aws = module.builder.role_arn }
  }
  unlisted                    = "none"
  operator_cidrs              = var.operator_cidrs
  operator_security_group_ids = [module.builder.security_group_id]

  # smoke-test.sh runs only on hosts with this tag. Remove it before the fleet gets real work.
  tags = { "deployinator:example" = "nixos" }
}
