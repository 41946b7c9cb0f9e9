output "config" {
  description = "The service's section of the host configuration, as TOML."
  value       = "${local.config}\n"
}

output "fleet" {
  description = "Value for `services` in the `fleet` module."
  value = {
    config             = local.config
    port               = var.port
    beside             = var.beside
    target_group_arns  = [aws_lb_target_group.service.arn]
    security_group_ids = var.load_balancer_security_group_ids
    channel            = var.channel
    secrets            = values(var.secrets)
    user               = var.user
    metadata           = var.metadata
  }

  # Agents find no load balancer before it has a listener or rule.
  depends_on = [aws_lb_listener.service, aws_lb_listener_rule.service]
}

output "target_group_arn" {
  description = "ARN of the service's target group."
  value       = aws_lb_target_group.service.arn
}
