output "config" {
  description = "The service's section of the host configuration, as TOML."
  value       = "${local.config}\n"
}

output "fleet" {
  description = "Value for `services` in the `fleet` module."
  value = {
    config             = local.config
    port               = var.worker ? null : var.port
    instances          = local.instances
    beside             = var.beside
    target_group_arns  = aws_lb_target_group.service[*].arn
    security_group_ids = var.load_balancer_security_group_ids
    channel            = var.channel
    secrets            = values(var.secrets)
    user               = var.user
    metadata           = var.metadata
    files              = var.first_policy == null ? {} : { (local.policy_file) = var.first_policy }
  }

  # Agents find no load balancer before it has a listener or rule.
  depends_on = [aws_lb_listener.service, aws_lb_listener_rule.service]
}

output "ports" {
  description = "Port ranges of all instances, as `from` and `to`, under the keys `port` and `beside`. The load balancer's security group needs an egress rule for each."
  value       = local.ports
}

output "target_group_arn" {
  description = "ARN of the service's target group, or null for a worker."
  value       = one(aws_lb_target_group.service[*].arn)
}

output "listener_arn" {
  description = "ARN of the service's own listener, for another service's `rule`. Null without `listener`."
  value       = one(aws_lb_listener.service[*].arn)
}
