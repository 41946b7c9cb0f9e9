variable "name" {
  type        = string
  description = "Name of the cluster and its Auto Scaling group. Must be unique in the region. Changing it destroys all hosts at once, with the fleet's state and secrets."

  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,30}[a-z0-9]$", var.name))
    error_message = "A cluster's name has 2 to 32 lower-case letters, digits and hyphens, begins with a letter and does not end with a hyphen."
  }
}

variable "vpc_id" {
  type        = string
  description = "ID of the hosts' VPC. A serving fleet cannot move: changing it replaces the hosts' security group at once."

  validation {
    condition     = startswith(var.vpc_id, "vpc-")
    error_message = "The id of a VPC begins with vpc-."
  }
}

variable "subnet_ids" {
  type        = list(string)
  description = "Subnets for the hosts, ideally in three zones. They need a route to the internet or to your caches."

  validation {
    condition     = length(var.subnet_ids) > 0
    error_message = "Name at least one subnet; in three zones, the fleet outlives the loss of one."
  }
}

variable "people" {
  type = map(object({
    role     = string
    services = optional(list(string))
    aws      = optional(string)
    oidc     = optional(object({ issuer = string, claims = map(string) }))
  }))
  description = "Users and CI jobs, each with a role (viewer, deployer, operator, admin) for all or some services. System releases need an admin, or `@system` in `services`. Each authenticates with `aws` (a user or role ARN, as printed by `aws sts get-caller-identity`), with `oidc` (a CI token), or, if neither is set, with a certificate from `admin_ca`. Running hosts keep the old list until they are replaced."

  validation {
    condition     = anytrue([for person in var.people : person.role == "admin" && person.services == null])
    error_message = "Name at least one admin without services, or nobody can step in: { ann = { role = \"admin\", aws = \"arn:aws:iam::123456789012:role/Admin\" } }"
  }

  validation {
    condition = alltrue([for name, person in var.people :
      can(regex("^[A-Za-z0-9_-]+$", name)) && contains(["viewer", "deployer", "operator", "admin"], person.role) &&
      (person.aws == null || can(regex("^arn:[a-z-]+:(iam::[0-9]{12}:(role|user)|sts::[0-9]{12}:assumed-role)/[^\"]+$", person.aws)))
    ])
    error_message = "A name has letters, digits, - and _; a role is viewer, deployer, operator or admin; aws is the ARN of a role or a user, not of the account's root user: sign in as an IAM user or role."
  }

  validation {
    condition     = alltrue([for person in var.people : person.aws == null || person.oidc == null])
    error_message = "Give a person either aws or oidc, not both."
  }

  validation {
    condition     = var.admin_ca != null || alltrue([for person in var.people : person.aws != null || person.oidc != null])
    error_message = "A person with neither aws nor oidc needs a certificate: set admin_ca, or give one of the two."
  }

  validation {
    condition     = alltrue([for person in var.people : length(person.services) > 0 if person.services != null])
    error_message = "Name at least one service in a person's services, or leave the list out for all of them."
  }

  validation {
    condition = alltrue([for oidc in values(var.people)[*].oidc :
      startswith(oidc.issuer, "https://") && !contains(keys(oidc.claims), "sub") &&
      alltrue([for value in oidc.claims : value != null && value != ""]) &&
      anytrue([for claim in keys(oidc.claims) : can(regex(lookup({
        "https://token.actions.githubusercontent.com" = "^repository_id$"
        "https://gitlab.com"                          = "^project_id$"
      }, oidc.issuer, "_id$"), claim))]) if oidc != null
    ])
    error_message = "An issuer begins with https://. Its claims include an id (GitHub: repository_id, GitLab: project_id, others: a name that ends in _id), no empty value, and no sub."
  }

  validation {
    condition = alltrue(flatten([for name, one in var.people : [for other, two in var.people :
      one.oidc.issuer != two.oidc.issuer || length(one.oidc.claims) != length(two.oidc.claims) ||
      anytrue([for claim, value in one.oidc.claims : lookup(two.oidc.claims, claim, value) != value])
      if name != other && one.oidc != null && two.oidc != null
    ]]))
    error_message = "A token could fit two names with as many claims. Tell them apart by one more claim, or make them one name."
  }
}

variable "unlisted" {
  type        = string
  default     = null
  description = "Role of callers who are not in `people`: none or viewer. By default, every role and user in the account is a viewer and can read logs."

  validation {
    condition     = contains(["viewer", "none"], coalesce(var.unlisted, "viewer"))
    error_message = "The role of unlisted callers is viewer or none."
  }
}

variable "admin_ca" {
  type        = string
  default     = null
  description = "Contents of the ca.crt from `deployinator ca new CLUSTER`. Its certificates give users access without AWS."

  validation {
    condition     = var.admin_ca == null || can(regex("^(\\s*-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\\s]+-----END CERTIFICATE-----)+\\s*$", var.admin_ca))
    error_message = "Give certificates in PEM and nothing else, as file(\"ca/ca.crt\") does. Never give the key: userdata is not secret."
  }
}

variable "size" {
  type        = number
  default     = 3
  description = "Number of hosts. Lowering it drains and terminates hosts at once."

  validation {
    condition     = 1 <= var.size && var.size <= 10000 && floor(var.size) == var.size
    error_message = "The size is a whole number from 1 on; with 3 or more, the fleet outlives the loss of a host."
  }
}

variable "bootstrap_expect" {
  type        = number
  default     = null
  description = "Number of hosts needed to form a new cluster. Must be more than half of them; defaults to the smallest majority."
}

variable "instance_type" {
  type        = string
  default     = "t3.small"
  description = "EC2 instance type. It also selects the architecture, x86_64 or arm64."

  validation {
    condition     = can(regex("^[a-z0-9-]+\\.[a-z0-9-]+$", var.instance_type))
    error_message = "A type looks like t3.small, or t4g.small for arm64."
  }
}

variable "ami_id" {
  type        = string
  default     = null
  description = "AMI of the hosts. Defaults to the newest Debian 13 or NixOS image at apply time. NixOS deletes its images after 90 days, after which the group cannot launch hosts: apply more often, or use your own copy."
}

variable "disk_gb" {
  type        = number
  default     = 20
  description = "Size of the root disk in GB. It stores several releases."

  validation {
    condition     = var.disk_gb >= 8
    error_message = "The disk has 8 GB or more."
  }
}

variable "package" {
  type = object({
    url    = string
    sha256 = string
  })
  default     = null
  description = "For Debian, Ubuntu and Amazon Linux: URL and SHA-256 of the package from `cargo xtask package`."

  validation {
    condition     = (var.package == null) != (var.nixos == null)
    error_message = "Give either package, for Debian, Ubuntu and Amazon Linux, or nixos."
  }

  validation {
    condition     = var.package == null || can(regex("^(s3|https?)://[^?]+\\.(deb|tar\\.gz)(\\?|$)", var.package.url))
    error_message = "The package's address looks like s3://BUCKET/deployinator.deb or https://HOST/deployinator.tar.gz."
  }

  validation {
    condition     = var.package == null || can(regex("^[0-9a-f]{64}$", var.package.sha256))
    error_message = "The package's SHA-256 has 64 hexadecimal digits in lower case, as filesha256() and sha256sum write it."
  }
}

variable "packages" {
  type        = list(string)
  default     = []
  description = "For Debian, Ubuntu and Amazon Linux: packages of the distribution to install at the first boot. Container images need runc."

  validation {
    condition     = alltrue([for name in var.packages : can(regex("^[A-Za-z0-9][A-Za-z0-9+._-]*$", name))])
    error_message = "List one package name per element, such as [\"runc\", \"libpq5\"]."
  }

  validation {
    condition     = var.nixos == null || length(var.packages) == 0
    error_message = "On NixOS, packages belong to the system: set services.deployinator.extraPackages there."
  }
}

variable "nixos" {
  type = object({
    system              = string
    substituters        = optional(list(string), [])
    trusted_public_keys = optional(list(string), [])
    release             = optional(string, "26")
    store               = optional(string, "nix")
    reboot_for_kernel   = optional(bool, false)
  })
  default     = null
  description = "For NixOS: the store path of a prebuilt system, or the URL of an object that contains the path, with the caches that serve it and their keys. The first boot adds these two lists to Nix's own. For releases, a list that is not empty replaces Nix's own: include NixOS' cache and its key if releases need them. `release` is a prefix of the image's NixOS version; a year alone selects its latest release that has images. With `store = \"directory\"`, services take folders, archives and container images instead of store paths. With `reboot_for_kernel`, a new host reboots once before its agent starts, if the system's kernel differs from the image's. Running hosts lose access to a removed cache in S3 at once."

  validation {
    condition     = contains(["nix", "directory"], try(var.nixos.store, "nix"))
    error_message = "The store is nix, for store paths, or directory, for folders, archives and container images."
  }

  validation {
    condition     = var.nixos == null || can(regex("^(/nix/store/|s3://|https://)", var.nixos.system))
    error_message = "The system is a store path (/nix/store/…), or the s3:// or https:// address of an object that names one."
  }

  validation {
    condition     = var.nixos == null || alltrue([for key in try(var.nixos.trusted_public_keys, []) : can(regex("^[^:]+:[A-Za-z0-9+/=]+$", key))])
    error_message = "A public key looks like NAME:BASE64, as `nix key convert-secret-to-public` writes it."
  }
}

variable "services" {
  type = map(object({
    config             = string
    port               = optional(number)
    instances          = optional(number, 1)
    beside             = optional(number)
    target_group_arns  = optional(list(string), [])
    security_group_ids = optional(list(string), [])
    channel            = optional(string)
    secrets            = optional(list(string), [])
    user               = optional(string)
    metadata           = optional(bool)
    files              = optional(map(string), {})
  }))
  default     = {}
  description = "Services to run: a map from each name to the `fleet` output of its `service` module. Removing an entry closes its ports at once, and running hosts can no longer register or drain. Renaming a key deletes and recreates its rules, which can fail requests."

  validation {
    condition     = alltrue([for service in var.services : service.port != null || length(service.security_group_ids) == 0])
    error_message = "A service with security_group_ids needs the port to open to them."
  }
}

variable "readable_objects" {
  type        = list(string)
  default     = []
  description = "S3 objects that hosts may read in addition to their channels, such as release archives. Format: BUCKET/KEY, with * as a wildcard. Running hosts lose a removed one at once."

  validation {
    condition     = alltrue([for object in var.readable_objects : can(regex("^[^/:]+/.+$", object))])
    error_message = "Objects are named BUCKET/KEY, such as releases/web/*."
  }
}

variable "kms_key_arns" {
  type        = list(string)
  default     = []
  description = "Customer-managed KMS keys that encrypt channels, readable objects or secrets. Running hosts lose a removed one at once."
}

variable "policy_arns" {
  type        = list(string)
  default     = []
  description = "Additional policies for the hosts' role: those your services need, or AmazonSSMManagedInstanceCore for a shell on images with the SSM agent (NixOS, Ubuntu, Amazon Linux). Running hosts lose a removed one at once. Add and remove them only at the end of the list, because each later one is detached and attached again."
}

variable "operator_security_group_ids" {
  type        = list(string)
  default     = []
  description = "Security groups that may reach the agents' port. Callers still need a role: see `people`. A change acts at once."
}

variable "operator_cidrs" {
  type        = list(string)
  default     = []
  description = "Address ranges that may reach the agents' port, such as an office's or a VPN's. Callers still need a role: see `people`. A change acts at once."

  validation {
    condition     = alltrue([for range in var.operator_cidrs : try(cidrsubnet(range, 0, 0) == range, false)])
    error_message = "An address range looks like 203.0.113.0/24, or 203.0.113.7/32 for one address."
  }
}

variable "launch_hook" {
  type        = object({ timeout_seconds = optional(number, 900), warmup_seconds = optional(number) })
  default     = null
  description = "With `{}`, a new instance counts as healthy only once its services serve, and is terminated if that takes longer than `timeout_seconds`. An instance refresh then waits `warmup_seconds` after each host, or 300 without it. Without the hook, a refresh can replace every working host with one that serves nothing. Needs agents of 0.5.0 or later: with older ones, every new instance is terminated."

  validation {
    condition     = alltrue([for seconds in var.launch_hook[*].timeout_seconds : 30 <= seconds && seconds <= 7200 && floor(seconds) == seconds])
    error_message = "The launch hook's timeout is a whole number of seconds from 30 to 7200."
  }
}

variable "key_name" {
  type        = string
  default     = null
  description = "EC2 key pair for SSH. Open the SSH port yourself, in the group from the `security_group_id` output."
}

variable "metadata_hop_limit" {
  type        = number
  default     = 1
  description = "Hop limit for instance metadata responses. Use 2 if the agent runs in a container."

  validation {
    condition     = 1 <= var.metadata_hop_limit && var.metadata_hop_limit <= 64
    error_message = "The hop limit is 1 on the host itself, and 2 from within a container."
  }
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags for all resources, including instances and disks."
}
