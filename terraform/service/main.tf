resource "aws_lb_target_group" "service" {
  # Six characters are the most that a prefix may have.
  name_prefix = "${trimsuffix(substr(var.name, 0, 5), "-")}-"
  vpc_id      = var.vpc_id
  # With another port than the service's, an Auto Scaling group would register each host a second time.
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

    precondition {
      condition     = var.beside != var.port
      error_message = "Give `beside` another number than `port`."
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
    target_group_arn = aws_lb_target_group.service.arn
  }
}

resource "aws_lb_listener_rule" "service" {
  count = var.rule == null ? 0 : 1

  listener_arn = var.rule.listener_arn
  priority     = var.rule.priority
  tags         = var.tags

  action {
    type             = "forward"
    target_group_arn = aws_lb_target_group.service.arn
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
  config = join("\n", compact(concat([
    "[service.${var.name}]",
    "port = ${var.port}",
    var.beside == null ? "" : "beside = ${var.beside}",
    "probe = { kind = \"http\", path = ${jsonencode(var.health_path)} }",
    "balancer = { kind = \"aws\", target_groups = [{ arn = \"${aws_lb_target_group.service.arn}\" }] }",
    var.user == null ? "" : "user = \"${var.user}\"",
    var.metadata == null ? "" : "metadata = ${var.metadata}",
    var.channel == null ? "" : "channel = { url = ${jsonencode(var.channel)} }",
  ], values(local.tables), [trimspace(var.settings)])))
}
