resource "aws_security_group" "host" {
  name_prefix = "${var.name}-"
  description = "Hosts of the cluster ${var.name}"
  vpc_id      = var.vpc_id
  tags        = merge({ Name = var.name }, var.tags)

  lifecycle {
    create_before_destroy = true
  }
}

# Agents authenticate every caller. Their port is still open only to the fleet and to named operators.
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

resource "aws_vpc_security_group_ingress_rule" "operator_addresses" {
  for_each = toset(var.operator_cidrs)

  security_group_id = aws_security_group.host.id
  cidr_ipv4         = strcontains(each.key, ":") ? null : each.key
  cidr_ipv6         = strcontains(each.key, ":") ? each.key : null
  description       = "Agents, from operators"
  ip_protocol       = "tcp"
  from_port         = local.agent_port
  to_port           = local.agent_port
}

locals {
  # The ids may be unknown until they are made, so the keys are numbers.
  requests = merge(flatten([for name, service in var.services : [for at, group in service.security_group_ids : [
    { "${name}-${at}" = { port = service.port, instances = service.instances, group = group } },
    { for port in [service.beside] : "${name}-${at}-beside" => { port = port, instances = service.instances, group = group } if port != null },
  ]]])...)
}

resource "aws_vpc_security_group_ingress_rule" "services" {
  for_each = local.requests

  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = each.value.group
  description                  = "Requests of a load balancer"
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port + each.value.instances - 1
}

resource "aws_vpc_security_group_egress_rule" "all" {
  for_each = { ipv4 = "0.0.0.0/0", ipv6 = "::/0" }

  security_group_id = aws_security_group.host.id
  description       = "To AWS, caches and what services call"
  ip_protocol       = "-1"
  cidr_ipv4         = each.key == "ipv4" ? each.value : null
  cidr_ipv6         = each.key == "ipv6" ? each.value : null
}
