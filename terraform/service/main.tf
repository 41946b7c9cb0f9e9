locals {
  # The module has always taken this key in `settings`, and the security groups need it too.
  instances = tonumber(coalesce(var.instances, try(regex("(?m)^[ \\t]*[\"']?instances[\"']?[ \\t]*=[ \\t]*([0-9]+)", local.own_settings)[0], 1)))
  # The lines before the first table.
  own_settings = replace(var.settings, "/(?ms)^[ \\t]*\\[service\\..*/", "")

  ports = var.worker ? {} : {
    for name, port in { port = var.port, beside = var.beside } : name => { from = port, to = port + local.instances - 1 } if port != null
  }
}

moved {
  from = aws_lb_target_group.service
  to   = aws_lb_target_group.service[0]
}

resource "aws_lb_target_group" "service" {
  count = var.worker ? 0 : 1

  # Six characters are the most that a prefix may have.
  name_prefix = "${trimsuffix(substr(var.name, 0, 5), "-")}-"
  vpc_id      = var.vpc_id
  # Agents register their own ports. This one matters only if you attach the group to an Auto Scaling group.
  port                 = var.port
  protocol             = "HTTP"
  deregistration_delay = var.drain_seconds
  tags                 = merge({ Name = var.name }, var.tags)

  health_check {
    path                = var.health_path
    matcher             = "200"
    interval            = 5
    timeout             = 4
    healthy_threshold   = 2
    unhealthy_threshold = 2
  }

  lifecycle {
    create_before_destroy = true
    # Either would replace the group with an empty one, and running hosts know only the old group's ARN.
    ignore_changes = [name_prefix, port]

    precondition {
      condition     = var.beside == null ? true : abs(var.beside - var.port) >= local.instances
      error_message = "Each instance needs a port of its own, so `beside` must be at least ${local.instances} away from `port`."
    }

    precondition {
      condition     = alltrue([for range in local.ports : range.to <= 65535 && (range.to < 7100 || range.from > 7100)])
      error_message = "The instances use consecutive ports, which must end by 65535 and exclude 7100, the agents' port."
    }
  }
}

locals {
  certificate_arn = try(var.listener.certificate_arn, null)
}

resource "aws_lb_listener" "service" {
  count = var.listener == null ? 0 : 1

  load_balancer_arn = var.listener.load_balancer_arn
  port              = coalesce(var.listener.port, local.certificate_arn == null ? 80 : 443)
  protocol          = local.certificate_arn == null ? "HTTP" : "HTTPS"
  certificate_arn   = local.certificate_arn
  ssl_policy        = local.certificate_arn == null ? null : "ELBSecurityPolicy-TLS13-1-2-2021-06"
  tags              = var.tags

  default_action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.service[0].arn
  }
}

resource "aws_lb_listener_rule" "service" {
  count = var.rule == null ? 0 : 1

  listener_arn = var.rule.listener_arn
  priority     = var.rule.priority
  tags         = var.tags

  action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.service[0].arn
  }

  dynamic "condition" {
    for_each = length(var.rule.hosts) > 0 ? [var.rule.hosts] : []

    content {
      host_header {
        values = condition.value
      }
    }
  }

  dynamic "condition" {
    for_each = length(var.rule.paths) > 0 ? [var.rule.paths] : []

    content {
      path_pattern {
        values = condition.value
      }
    }
  }
}

locals {
  # JSON's text is TOML's, too. The settings come last, as they may begin a table of their own.
  tables = {
    for key, table in { environment = var.environment, secrets = var.secrets } :
    key => "${key} = { ${join(", ", [for name, value in table : "${name} = ${jsonencode(value)}"])} }" if length(table) > 0
  }
  channel = join(", ", [for value in [["url", var.channel], ["poll", var.channel_poll]] : "${value[0]} = ${jsonencode(value[1])}" if value[1] != null])
  # In a folder of its own, because the agent reads /etc/deployinator/*.toml as its configuration.
  policy_file = "/etc/deployinator/policies/${var.name}.toml"
  # A key on the hosts would override the release's.
  hosts_listen = !var.worker && !var.manifest

  config = join("\n", compact(concat([
    "[service.${var.name}]",
    local.hosts_listen ? "port = ${var.port}" : "",
    var.beside == null ? "" : "beside = ${var.beside}",
    var.instances == null || var.manifest ? "" : "instances = ${var.instances}",
    local.hosts_listen ? "probe = { kind = \"http\", path = ${jsonencode(var.health_path)} }" : "",
    var.worker ? "" : "balancer = { kind = \"aws\", target_groups = [{ arn = \"${aws_lb_target_group.service[0].arn}\" }] }",
    var.user == null ? "" : "user = \"${var.user}\"",
    var.metadata == null ? "" : "metadata = ${var.metadata}",
    var.channel == null ? "" : "channel = { ${local.channel} }",
    # Userdata runs again only for another configuration; the digest makes a new policy count as one.
    var.first_policy == null ? "" : "first_policy = \"${local.policy_file}\" # ${sha256(var.first_policy)}",
  ], values(local.tables), [trimspace(var.settings)])))
}
