# The [alarms] table of the configuration. The permission for CloudWatch is in role.tf.

variable "alarms" {
  type = object({
    cloudwatch = optional(bool, false)
    allow      = optional(list(string), [])
  })
  default     = null
  description = "The sources that a policy's alarms may use: CloudWatch, which adds its permission to the role, and URL prefixes. Needs agents of 0.3.0 or later. Running hosts lose the permission at once if you turn CloudWatch off."

  validation {
    condition     = alltrue([for url in flatten(var.alarms[*].allow) : can(regex("^https?://[^/?#*@\\s]+(/[^?#*\\s]*)?$", url))])
    error_message = "Each entry of alarms.allow must be an http:// or https:// URL without a user, query or wildcard."
  }
}

locals {
  alarms = [for alarms in var.alarms[*] : "[alarms]\ncloudwatch = ${alarms.cloudwatch}\nallow = ${jsonencode(alarms.allow)}\n"]
}
