variable "name" {
  type        = string
  description = "The service's name, as in `deployinator push --service NAME`. Do not change it: see `port`."

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}[a-z0-9]$", var.name))
    error_message = "A service's name has 2 to 32 lower-case letters, digits and hyphens, begins with a letter and does not end with a hyphen."
  }
}

variable "vpc_id" {
  type        = string
  description = "The VPC of the hosts and of the load balancer."

  validation {
    condition     = startswith(var.vpc_id, "vpc-")
    error_message = "The id of a VPC begins with vpc-."
  }
}

variable "port" {
  type        = number
  default     = 8080
  description = "Where the service listens on each host. A change takes it down until all hosts are replaced: add a second service instead, and move the listener."

  validation {
    condition     = 1 <= var.port && var.port <= 65535 && var.port != 7100
    error_message = "The port is from 1 to 65535, except 7100, which is the agents'."
  }
}

variable "beside" {
  type        = number
  default     = null
  description = "A second port, which is opened to the load balancer too. Each new release starts beside the old one, so no host leaves service. A change closes the old port at once, while hosts may serve there: keep it open by a rule of your own until they are replaced."

  validation {
    condition     = var.beside == null ? true : 1 <= var.beside && var.beside <= 65535 && var.beside != 7100
    error_message = "The second port is from 1 to 65535, except 7100, which is the agents'."
  }
}

variable "health_path" {
  type        = string
  default     = "/healthz"
  description = "What agent and load balancer ask for; a healthy service answers 200."

  validation {
    condition     = startswith(var.health_path, "/")
    error_message = "The path begins with a slash, such as /healthz."
  }
}

variable "drain_seconds" {
  type        = number
  default     = 15
  description = "How long a host stays up after its last new request: a little more than your longest request. Without `beside`, each host of a rollout takes this long."

  validation {
    condition     = 0 <= var.drain_seconds && var.drain_seconds <= 3600
    error_message = "A drain takes from 0 to 3600 seconds."
  }
}

variable "load_balancer_security_group_ids" {
  type        = list(string)
  description = "The load balancer's security groups, which hosts admit to the service's port."
}

variable "listener" {
  type = object({
    load_balancer_arn = string
    port              = optional(number)
    certificate_arn   = optional(string)
  })
  default     = null
  description = "For a listener of the service's own: on port 443 with a certificate, otherwise on port 80."

  validation {
    condition     = (var.listener == null) != (var.rule == null)
    error_message = "Give either listener, to make one for this service, or rule, to share one that exists."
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
  description = "For a listener that exists: which requests are for this service, by host name, by path or by both."

  validation {
    condition     = var.rule == null || length(concat(try(var.rule.hosts, []), try(var.rule.paths, []))) > 0
    error_message = "A rule names hosts, such as shop.example.org, or paths, such as /shop/*."
  }
}

variable "channel" {
  type        = string
  default     = null
  description = "Where CI writes what to release, such as s3://releases/web/stable. Without it, releases are pushed to an agent."

  validation {
    condition     = var.channel == null || can(regex("^(s3|https?)://[^/]+/.+$", var.channel))
    error_message = "A channel looks like s3://BUCKET/KEY or https://HOST/PATH."
  }
}

variable "environment" {
  type        = map(string)
  default     = {}
  description = "Variables that the service gets. Any program on the hosts can read them: no secrets."

  validation {
    condition     = alltrue([for name in keys(var.environment) : can(regex("^[A-Za-z_][A-Za-z0-9_]*$", name))])
    error_message = "The name of a variable has letters, digits and underscores, and begins with no digit."
  }
}

variable "secrets" {
  type        = map(string)
  default     = {}
  description = "Variables whose values AWS keeps: ssm:/NAME, secretsmanager:NAME, or the ARN of either. The hosts' role may read these."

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
  description = "The account that the service runs as. Without it that is root. The module `fleet` creates the account, except on NixOS, whose system must have it."

  validation {
    condition     = var.user == null || can(regex("^[a-z_][a-z0-9_-]{0,31}$", var.user))
    error_message = "The name of an account has up to 32 lower-case letters, digits, - and _, and begins with no digit."
  }
}

variable "metadata" {
  type        = bool
  default     = null
  description = "false keeps the service from the metadata service, and so from the credentials of the hosts' role. Otherwise it can use them."

  validation {
    condition     = var.metadata != false || (var.user != null && var.user != "root")
    error_message = "metadata = false needs a user other than root: the firewall rule matches that user."
  }
}

variable "settings" {
  type        = string
  default     = ""
  description = "More lines of TOML for [service.NAME], such as `instances = 2`. Any program on the hosts can read them: no secrets."
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags of all resources."
}
