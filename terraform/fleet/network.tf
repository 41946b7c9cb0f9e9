resource "aws_security_group" "host" {
  name_prefix = "${var.name}-"
  description = "Hosts of the cluster ${var.name}"
  vpc_id      = var.vpc_id
  tags        = merge({ Name = var.name }, var.tags)

  lifecycle {
    create_before_destroy = true
  }
}

# Agents know who asks. Still, a port that nobody reaches cannot be attacked: it takes groups only, no addresses.
resource "aws_vpc_security_group_ingress_rule" "agents" {
  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = aws_security_group.host.id
  description                  = "Agents, from each other"
  ip_protocol                  = "tcp"
  from_port                    = local.agent_port
  to_port                      = local.agent_port
}

resource "aws_vpc_security_group_ingress_rule" "operators" {
  count = length(var.operator_security_group_ids)

  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = var.operator_security_group_ids[count.index]
  description                  = "Agents, from operators"
  ip_protocol                  = "tcp"
  from_port                    = local.agent_port
  to_port                      = local.agent_port
}

locals {
  # The ids may be unknown until they are made, so the keys are numbers.
  requests = merge(flatten([for name, service in var.services : [for at, group in service.security_group_ids : [
    { "${name}-${at}" = { port = service.port, group = group } },
    { for port in [service.beside] : "${name}-${at}-beside" => { port = port, group = group } if port != null },
  ]]])...)
}

resource "aws_vpc_security_group_ingress_rule" "services" {
  for_each = local.requests

  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = each.value.group
  description                  = "Requests of a load balancer"
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "all" {
  for_each = { ipv4 = "0.0.0.0/0", ipv6 = "::/0" }

  security_group_id = aws_security_group.host.id
  description       = "To AWS, caches and what services call"
  ip_protocol       = "-1"
  cidr_ipv4         = each.key == "ipv4" ? each.value : null
  cidr_ipv6         = each.key == "ipv6" ? each.value : null
}
