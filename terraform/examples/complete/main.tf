provider "aws" {
  region = var.region
}

module "network" {
  source = "../../network"

  name = var.name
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
  security_group_id            = aws_security_group.balancer.id
  referenced_security_group_id = module.fleet.security_group_id
  ip_protocol                  = "tcp"
  from_port                    = module.web.ports.port.from
  to_port                      = module.web.ports.port.to
}

# Only if `beside` is set in the module "web".
resource "aws_vpc_security_group_egress_rule" "beside" {
  count = module.web.fleet.beside == null ? 0 : 1

  security_group_id            = aws_security_group.balancer.id
  referenced_security_group_id = module.fleet.security_group_id
  ip_protocol                  = "tcp"
  from_port                    = module.web.ports.beside.from
  to_port                      = module.web.ports.beside.to
}

resource "aws_lb" "this" {
  name_prefix     = "${trimsuffix(substr(var.name, 0, 5), "-")}-"
  subnets         = module.network.subnet_ids
  security_groups = [aws_security_group.balancer.id]
}

# The bucket with the package, the releases, and the channel that names the one to run.

resource "aws_s3_bucket" "releases" {
  bucket_prefix = "${var.name}-"
  force_destroy = true
}

resource "aws_s3_object" "package" {
  bucket      = aws_s3_bucket.releases.id
  key         = basename(var.package)
  source      = var.package
  source_hash = filesha256(var.package)
}

# Only the first release is Terraform's. Later ones are uploaded by CI, which then writes the channel.

resource "aws_s3_object" "release" {
  bucket = aws_s3_bucket.releases.id
  key    = "web/${basename(var.release)}"
  source = var.release

  lifecycle {
    ignore_changes = [key, source]
  }
}

resource "aws_s3_object" "channel" {
  bucket  = aws_s3_bucket.releases.id
  key     = "web/stable"
  content = "s3://${aws_s3_bucket.releases.id}/${aws_s3_object.release.key}"

  lifecycle {
    ignore_changes = [content]
  }
}

# Keep `port`: your application gets it as PORT. A new `port` or `health_path` acts on the security groups or the load balancer
# at once, while running hosts keep the old one. See "Change a serving fleet" in docs/guide/terraform.md.
module "web" {
  source = "../../service"

  name                             = "web"
  vpc_id                           = module.network.vpc_id
  port                             = 8080
  listener                         = { load_balancer_arn = aws_lb.this.arn }
  load_balancer_security_group_ids = [aws_security_group.balancer.id]
  channel                          = "s3://${aws_s3_bucket.releases.id}/${aws_s3_object.channel.key}"
  user                             = "web"
  metadata                         = false
}

module "fleet" {
  source = "../../fleet"

  name             = var.name
  vpc_id           = module.network.vpc_id
  subnet_ids       = module.network.subnet_ids
  people           = { admin = { role = "admin", aws = var.admin } }
  launch_hook      = {}
  unlisted         = "none"
  services         = { web = module.web.fleet }
  readable_objects = ["${aws_s3_bucket.releases.id}/web/*"]

  package = {
    url    = "s3://${aws_s3_bucket.releases.id}/${aws_s3_object.package.key}"
    sha256 = filesha256(var.package)
  }
}
