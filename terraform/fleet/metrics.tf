# Prometheus metrics: the [metrics] table of the configuration, and access to its port.

variable "metrics" {
  type = object({
    port               = optional(number, 7101)
    security_group_ids = optional(list(string), [])
  })
  default     = null
  description = "Enables Prometheus metrics, and opens their port to these security groups. The port has no TLS or authentication. Needs agents of 0.3.0 or later. A new port closes the old one at once."

  validation {
    condition     = alltrue([for port in var.metrics[*].port : 1 <= port && port <= 65535 && floor(port) == port])
    error_message = "The metrics port must be a whole number from 1 to 65535."
  }

  validation {
    condition = alltrue([for port in var.metrics[*].port :
      port != local.agent_port && alltrue(flatten([for service in var.services :
        [for first in [service.port, service.beside] : port < first || port >= first + service.instances if first != null]
      ]))
    ])
    error_message = "The agent or a service already uses the metrics port. Set metrics.port to a free one."
  }
}

locals {
  metrics = [for port in var.metrics[*].port : "[metrics]\nlisten = \"0.0.0.0:${port}\"\n"]
}

resource "aws_vpc_security_group_ingress_rule" "metrics" {
  count = var.metrics == null ? 0 : length(var.metrics.security_group_ids)

  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = var.metrics.security_group_ids[count.index]
  description                  = "Metrics, from Prometheus"
  ip_protocol                  = "tcp"
  from_port                    = var.metrics.port
  to_port                      = var.metrics.port
}
