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
  default     = "hello"
  description = "Name of the cluster and its resources. A later change destroys the hosts, the load balancer and the bucket."
}

variable "package" {
  type        = string
  description = "Path of the package from `cargo xtask package`."

  validation {
    condition     = fileexists(var.package) && can(regex("\\.(deb|tar\\.gz)$", var.package))
    error_message = "There is no such package: give the path of a .deb or .tar.gz in target/package, which `cargo xtask package` makes."
  }
}

variable "release" {
  type        = string
  description = "Path of the first release, an archive from `deployinator pack`."

  validation {
    condition     = fileexists(var.release) && can(regex("-[0-9a-f]{64}\\.tar\\.zst$", var.release))
    error_message = "There is no such release: give the path that `deployinator pack DIR` prints, which ends in -SHA256.tar.zst. After the first apply any release will do: the channel names what runs."
  }
}

variable "admin" {
  type        = string
  description = "ARN of the admin user or role, as printed by `aws sts get-caller-identity`."

  validation {
    condition     = !endswith(var.admin, ":root")
    error_message = "The account's root user cannot be the admin. Create an IAM user or role with administrator access, sign in as that, and give its ARN."
  }
}
