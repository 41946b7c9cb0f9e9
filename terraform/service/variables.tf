variable "name" {
  type        = string
  description = "Name of the service, as in `deployinator push --service NAME`. Do not change it later: new hosts would have a service without a release or secrets."

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}[a-z0-9]$", var.name))
    error_message = "A service's name has 2 to 32 lower-case letters, digits and hyphens, begins with a letter and does not end with a hyphen."
  }
}

variable "worker" {
  type        = bool
  default     = false
  nullable    = false
  description = "Set to true for a service without a load balancer. It gets no target group, port or probe. Setting it later deletes the target group at once."

  validation {
    condition     = !var.worker || var.beside == null
    error_message = "A worker has no load balancer, which beside needs."
  }
}

variable "manifest" {
  type        = bool
  default     = false
  nullable    = false
  description = "Set to true if the release's deployinator.toml defines the service. `port`, `instances` and `health_path` then configure only the load balancer and the security groups, and must fit that file. By default, they also override it on the hosts. Set it only once the running release defines the service, or new hosts cannot serve."
}

variable "vpc_id" {
  type        = string
  default     = null
  description = "ID of the VPC of the hosts and the load balancer. Required, except for a worker. Changing it replaces the target group with an empty one at once."

  validation {
    condition     = var.vpc_id == null ? var.worker : startswith(var.vpc_id, "vpc-")
    error_message = "Give the id of a VPC, which begins with vpc-."
  }
}

variable "port" {
  type        = number
  default     = 8080
  description = "Port that the service listens on, which it gets as PORT. Keep it: a change closes the old port in the security groups at once, while running hosts still serve on it, so the site goes down."

  validation {
    condition     = 1 <= var.port && var.port <= 65535 && var.port != 7100
    error_message = "The port is from 1 to 65535, except 7100, which is the agents'."
  }
}

variable "instances" {
  type        = number
  default     = null
  description = "Number of processes on each host, on consecutive ports; 1 by default. With `manifest`, the most that a release may ask for. Lowering it closes ports at once, while running hosts may still serve on them."

  validation {
    condition     = var.instances == null ? true : contains(range(1, 65), var.instances)
    error_message = "A service has 1 to 64 instances on a host."
  }

  validation {
    condition     = var.instances == null || !can(regex("(?m)^[ \\t]*instances[ \\t]*=", var.settings))
    error_message = "Set instances here or in settings, not in both."
  }
}

variable "beside" {
  type        = number
  default     = null
  description = "Second port. The hosts admit the load balancer to it; add an egress rule for it to the load balancer's security group, from the `ports` output. Each new release starts beside the old one, so hosts stay in service. Keep it: changing or removing it closes the old port at once, and the site goes down if the running release is on that port."

  validation {
    condition     = var.beside == null ? true : 1 <= var.beside && var.beside <= 65535 && var.beside != 7100
    error_message = "The second port is from 1 to 65535, except 7100, which is the agents'."
  }
}

variable "health_path" {
  type        = string
  default     = "/healthz"
  description = "Health check path for the agent and the load balancer. A healthy service returns 200. The load balancer checks a new path at once, while running hosts keep the old one: first deploy a release that answers both."

  validation {
    condition     = startswith(var.health_path, "/")
    error_message = "The path begins with a slash, such as /healthz."
  }
}

variable "drain_seconds" {
  type        = number
  default     = 15
  description = "Deregistration delay: your longest request plus 10 s for the load balancer's lag, and at least 15, or updates may fail requests and `deployinator push` warns. Without `beside`, a rollout takes this long per host."

  validation {
    condition     = 0 <= var.drain_seconds && var.drain_seconds <= 3600
    error_message = "A drain takes from 0 to 3600 seconds."
  }
}

variable "load_balancer_security_group_ids" {
  type        = list(string)
  default     = null
  description = "Security groups of the load balancer, which may reach the service's ports. Required, except for a worker. Add new ones at the end: removing or moving one changes the hosts' rules at once."

  validation {
    condition     = var.worker || var.load_balancer_security_group_ids != null
    error_message = "List the load balancer's security groups, or it cannot reach the hosts."
  }
}

variable "listener" {
  type = object({
    load_balancer_arn = string
    port              = optional(number)
    certificate_arn   = optional(string)
  })
  default     = null
  description = "Creates a dedicated listener: on port 443 with a certificate, otherwise on port 80. A change acts at once, so open a new port in the load balancer's security group first. Adding a certificate closes port 80."

  validation {
    condition     = var.worker ? var.listener == null && var.rule == null : (var.listener == null) != (var.rule == null)
    error_message = "Give exactly one of these: listener, to make one for this service; rule, to share one that exists; or worker = true."
  }
}

variable "rule" {
  type = object({
    listener_arn = string
    priority     = optional(number)
    hosts        = optional(list(string), [])
    paths        = optional(list(string), [])
  })
  default     = null
  description = "Adds a rule to an existing listener, matching by host name, path or both. A change reroutes requests at once."

  validation {
    condition     = var.rule == null || length(concat(try(var.rule.hosts, []), try(var.rule.paths, []))) > 0
    error_message = "A rule names hosts, such as shop.example.org, or paths, such as /shop/*."
  }
}

variable "channel" {
  type        = string
  default     = null
  description = "URL at which CI names the release to deploy, such as s3://releases/web/stable. Without it, push releases to an agent. Running hosts lose access to a former channel in S3 at once."

  validation {
    condition     = var.channel == null || can(regex("^(s3|https?)://[^/]+/.+$", var.channel))
    error_message = "A channel looks like s3://BUCKET/KEY or https://HOST/PATH."
  }
}

variable "channel_poll" {
  type        = string
  default     = null
  description = "How often the fleet reads the channel, such as 2s; 10s by default."

  validation {
    condition     = var.channel_poll == null || (var.channel != null && can(regex("^([0-9]+(ms|s|m|h) ?)+$", var.channel_poll)))
    error_message = "channel_poll needs a channel, and looks like 500ms, 2s or 1m."
  }
}

variable "first_policy" {
  type        = string
  default     = null
  description = "Rollout policy as TOML, in the format of `deployinator policy set`. It applies only while the service has no policy and no release. Needs agents of 0.5.0 or later."
}

variable "environment" {
  type        = map(string)
  default     = {}
  description = "Environment variables for the service. Any program on the hosts can read them, so include no secrets."

  validation {
    condition     = alltrue([for name in keys(var.environment) : can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name))])
    error_message = "The name of a variable has letters, digits and underscores, and begins with no digit."
  }

  validation {
    condition     = !anytrue([for name in keys(var.environment) : can(regex("^(PORT$|NOTIFY_SOCKET$|DEPLOYINATOR_)", name))])
    error_message = "The agent sets PORT, NOTIFY_SOCKET and DEPLOYINATOR_* itself, and would not start with one of them here. To choose the port, set `port`."
  }
}

variable "secrets" {
  type        = map(string)
  default     = {}
  description = "Environment variables read from AWS: ssm:/NAME, secretsmanager:NAME, or an ARN. The hosts' role gets read access to them. It loses access to a removed one at once, and a running host then cannot start the service after a reboot."

  validation {
    condition     = alltrue([for name in keys(var.secrets) : can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name))])
    error_message = "The name of a variable has letters, digits and underscores, and begins with no digit."
  }

  validation {
    condition     = alltrue([for secret in values(var.secrets) : can(regex("^(ssm:/|secretsmanager:|arn:[^:]+:(ssm|secretsmanager):).", secret))])
    error_message = "Name the place of a secret, never its value: ssm:/prod/web/database_url, secretsmanager:prod/web#token, or an ARN."
  }
}

variable "user" {
  type        = string
  default     = null
  description = "Account that the service runs as; root by default. The `fleet` module creates it, except on NixOS, where the system must define it. Services that share a persistent folder need the same one."

  validation {
    condition     = var.user == null || can(regex("^[a-z_][a-z0-9_-]{0,31}$", var.user))
    error_message = "The name of an account has up to 32 lower-case letters, digits, - and _, and begins with no digit."
  }
}

variable "metadata" {
  type        = bool
  default     = null
  description = "Set to false to block the service's access to instance metadata, and so to the credentials of the hosts' role."

  validation {
    condition     = var.metadata != false || (var.user != null && var.user != "root")
    error_message = "metadata = false needs a user other than root: the firewall rule matches that user."
  }
}

variable "settings" {
  type        = string
  default     = ""
  description = "Additional TOML for [service.NAME], such as `jobs = false` or `beside_fallback = true`. Any program on the hosts can read it, so include no secrets."
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags for all resources."
}
