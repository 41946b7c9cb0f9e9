variable "name" {
  type        = string
  default     = "builder"
  description = "Name of the instance and its resources, and the runner's label for `runs-on`. Changing it replaces the instance and its security group; the bucket and the role keep their names."

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}[a-z0-9]$", var.name))
    error_message = "The name has 2 to 32 lower-case letters, digits and hyphens, begins with a letter and does not end with a hyphen."
  }
}

variable "vpc_id" {
  type        = string
  description = "ID of the instance's VPC."

  validation {
    condition     = startswith(var.vpc_id, "vpc-")
    error_message = "The id of a VPC begins with vpc-."
  }
}

variable "subnet_id" {
  type        = string
  description = "Subnet for the instance. It needs a route to the internet."

  validation {
    condition     = startswith(var.subnet_id, "subnet-")
    error_message = "The id of a subnet begins with subnet-."
  }
}

variable "runner" {
  type        = bool
  default     = true
  nullable    = false
  description = "Set to false to create the cache without the instance. The role and the security group exist either way, so a fleet that admits them needs no change when you add the runner."
}

variable "organisation" {
  type        = string
  default     = null
  description = "GitHub organisation that the runner serves; required with a runner. Every workflow on it can sign and publish releases and systems, so use private repositories only."

  validation {
    condition     = !var.runner || can(regex("^[A-Za-z0-9-]+$", var.organisation))
    error_message = "Give the organisation's name alone, such as acme, without https://github.com/."
  }
}

variable "repository" {
  type        = string
  default     = null
  description = "Limits the runner to this repository of the organisation. By default it joins the organisation's default runner group."

  validation {
    condition     = var.repository == null || can(regex("^[A-Za-z0-9_.-]+$", var.repository))
    error_message = "Give the repository's name alone, such as shop, without the organisation."
  }
}

variable "token_secret" {
  type        = string
  default     = "/builder/github-token"
  description = "Parameter Store name of a fine-grained access token that can register the runner; see README.md."

  validation {
    condition     = can(regex("^/[A-Za-z0-9_./-]+$", var.token_secret))
    error_message = "A parameter of the Parameter Store looks like /builder/github-token, a secret of the Secrets Manager like /aws/reference/secretsmanager/NAME."
  }
}

variable "signing_key_secret" {
  type        = string
  default     = "/builder/signing-key"
  description = "Parameter Store name of the release signing key, from `nix key generate-secret`."

  validation {
    condition     = can(regex("^/[A-Za-z0-9_./-]+$", var.signing_key_secret))
    error_message = "A parameter of the Parameter Store looks like /builder/signing-key, a secret of the Secrets Manager like /aws/reference/secretsmanager/NAME."
  }
}

variable "public_key" {
  type        = string
  description = "Public half of the signing key, from `nix key convert-secret-to-public`. Hosts that trust only a new key cannot fetch a system or release that the old one signed."

  validation {
    condition     = can(regex("^[^:\\s]+:[A-Za-z0-9+/]{43}=$", var.public_key))
    error_message = "A public key looks like NAME:BASE64, with 44 characters behind the colon. Never give the secret one, which is twice as long."
  }
}

variable "kms_key_arns" {
  type        = list(string)
  default     = []
  description = "Customer-managed KMS keys that encrypt the two secrets."
}

variable "channel" {
  type        = string
  default     = "web/stable"
  description = "Key of the bucket object that names the release to deploy."

  validation {
    condition     = can(regex("^[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*$", var.channel))
    error_message = "The channel's name looks like web/stable."
  }
}

variable "reader_account_ids" {
  type        = list(string)
  default     = []
  description = "Other AWS accounts whose hosts may read the cache, channel and public key. A removed account loses access at once."

  validation {
    condition     = alltrue([for account in var.reader_account_ids : can(regex("^[0-9]{12}$", account))])
    error_message = "An account's id has 12 digits."
  }
}

variable "force_destroy" {
  type        = bool
  default     = false
  description = "Lets `terraform destroy` delete the bucket with all releases."
}

variable "find_fleets" {
  type        = bool
  default     = false
  description = "Allows ec2:DescribeInstances, so that jobs can find a fleet's agents with `ec2:NAME`."
}

variable "cli_source" {
  type        = string
  default     = null
  description = "Public URL of a tarball of Deployinator's sources. The instance builds the CLI from it, and puts it on the runner's PATH. Needs 16 GB of memory."

  validation {
    condition     = var.cli_source == null || can(regex("^https://[A-Za-z0-9._~:/?&=%+@-]+$", var.cli_source))
    error_message = "The sources' URL looks like https://github.com/OWNER/deployinator/archive/COMMIT.tar.gz."
  }
}

variable "instance_type" {
  type        = string
  default     = "t3.large"
  description = "EC2 instance type, with the same architecture as the fleet. Nix needs at least 4 GB of memory. Building Deployinator with AWS support, as for a fleet's system, takes 9 GB: choose 16 GB for that, such as m6i.xlarge."
}

variable "disk_gb" {
  type        = number
  default     = 100
  description = "Size of the disk in GB. It stores build results."

  validation {
    condition     = var.disk_gb >= 20
    error_message = "A builder's disk has 20 GB or more."
  }
}

variable "nixos_release" {
  type        = string
  default     = "26"
  description = "Prefix of the image's NixOS version; a year alone selects its latest release that has images. It applies when the instance is created or replaced."
}

variable "nixos_folder" {
  type        = string
  default     = null
  description = "Directory that contains builder.nix. Defaults to `nixos` in this repository."
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags for all resources."
}
