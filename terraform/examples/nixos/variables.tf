variable "region" {
  type        = string
  default     = "eu-west-1"
  description = "AWS region. A fleet cannot move, so destroy it before you change this."

  validation {
    condition     = can(regex("^[a-z]+(-[a-z]+)+-[0-9]+$", var.region))
    error_message = "A region looks like eu-west-1."
  }
}

variable "name" {
  type        = string
  default     = "shop"
  description = "Name of the cluster and its resources. Choose it before the first apply, and use it in the workflows too. A later change destroys the hosts and the load balancer."
}

variable "size" {
  type        = number
  default     = 3
  description = "Number of hosts."
}

variable "organisation" {
  type        = string
  default     = null
  description = "GitHub organisation that has your private repository. Setting it creates the builder."
}

variable "repository" {
  type        = string
  default     = null
  description = "Name of that repository, to keep the organisation's other repositories off the runner."
}

variable "public_key" {
  type        = string
  description = "Public half of the key that signs releases."
}

variable "admin" {
  type        = string
  description = "ARN of the admin user or role, as printed by `aws sts get-caller-identity`."

  validation {
    condition     = !endswith(var.admin, ":root")
    error_message = "The account's root user cannot be the admin. Create an IAM user or role with administrator access, sign in as that, and give its ARN."
  }
}

variable "operator_cidrs" {
  type        = list(string)
  description = "Public address ranges from which engineers reach the agents, such as [\"203.0.113.7/32\"]."
}
