# System releases: the [system] table of the configuration, and SSH between the hosts.

variable "system_releases" {
  type = object({
    channel          = optional(string)
    unsigned_channel = optional(bool)
    signatures       = optional(object({ people = number, allowed_signers = string }))
    sources          = optional(list(string))
    ssh              = optional(list(object({ user = string, key = string })))
    ssh_port         = optional(number)
    witnesses        = optional(number)
    drain            = optional(string)
    deadlines        = optional(map(string), {})
  })
  default     = null
  description = "Enables releases of the whole host; `{}` selects the defaults. The attributes are keys of [system] in docs/configuration.md, except that `channel` is a URL and `allowed_signers` is the contents of the signers file. A NixOS system must also set services.deployinator.settings.system. A new `ssh_port` closes the old one at once."

  validation {
    condition     = alltrue([for it in var.system_releases[*] : can(regex("^(s3|https)://[^/]+/.+$", it.channel)) if it.channel != null])
    error_message = "The system's channel looks like s3://BUCKET/KEY or https://HOST/PATH."
  }

  validation {
    # A NixOS system can bring its own signers.
    condition     = var.nixos != null || alltrue([for it in var.system_releases[*] : it.channel == null || it.signatures != null || it.unsigned_channel == true])
    error_message = "Anyone who can write to the system's channel would have root on every host. Set signatures, or unsigned_channel = true."
  }

  validation {
    condition = alltrue([for it in var.system_releases[*].signatures :
      contains(range(1, 9), it.people) && strcontains(it.allowed_signers, " AAAA") && !strcontains(it.allowed_signers, "PRIVATE KEY") if it != null
    ])
    error_message = "Signatures need 1 to 8 people, and their public keys, as in allowed_signers = file(\"allowed_signers\")."
  }

  validation {
    condition = alltrue(flatten([for logins in var.system_releases[*].ssh :
      [for login in logins : can(regex("^(ssh|ecdsa|sk)-\\S+ AAAA", login.key))] if logins != null
    ]))
    error_message = "An SSH key is a public key, such as \"ssh-ed25519 AAAA...\". Never give a private key: userdata is not secret."
  }

  validation {
    condition = alltrue([for it in var.system_releases[*] :
      contains([0, 1], coalesce(it.witnesses, 1)) && contains(["always", "when_needed"], coalesce(it.drain, "always")) &&
      1 <= coalesce(it.ssh_port, 22) && coalesce(it.ssh_port, 22) <= 65535 &&
      length(setsubtract(keys(it.deadlines), ["activate", "confirm", "boot"])) == 0
    ])
    error_message = "Set witnesses to 0 or 1, drain to always or when_needed, and ssh_port to 1 to 65535. The deadlines are activate, confirm and boot."
  }
}

locals {
  system_signers      = try(var.system_releases.signatures.allowed_signers, null)
  system_signers_file = "/etc/deployinator/system-signers"

  # Only the given keys are written, because they override those of a NixOS system.
  system = [for it in var.system_releases[*] : concat(
    ["[system]"],
    [for key, value in {
      # The NixOS module sets it. A system that was not built for releases, and so cannot resume the guard, fails the agent's check.
      kind             = var.nixos == null ? "script" : null
      "channel.url"    = it.channel
      unsigned_channel = it.unsigned_channel
      sources          = it.sources
      ssh_port         = it.ssh_port
      witnesses        = it.witnesses
      drain            = it.drain
    } : "${key} = ${jsonencode(value)}" if value != null],
    [for name, value in it.deadlines : "deadlines.${name} = ${jsonencode(value)}"],
    it.ssh == null ? [] : [
      "ssh = [${join(", ", [for login in it.ssh : "{ user = ${jsonencode(login.user)}, key = ${jsonencode(trimspace(login.key))} }"])}]",
    ],
    it.signatures == null ? [] : [
      "signatures.people = ${it.signatures.people}",
      "signatures.signers = \"${local.system_signers_file}\" # ${sha256(local.system_signers)}",
    ],
  )]

  # The NixOS module has default logins.
  witness_ssh_ports = [for it in var.system_releases[*] : coalesce(it.ssh_port, 22) if(it.ssh == null ? var.nixos != null : length(it.ssh) > 0)]
}

resource "aws_vpc_security_group_ingress_rule" "witnesses" {
  count = length(local.witness_ssh_ports)

  security_group_id            = aws_security_group.host.id
  referenced_security_group_id = aws_security_group.host.id
  description                  = "SSH, from the witnesses of a system release"
  ip_protocol                  = "tcp"
  from_port                    = local.witness_ssh_ports[count.index]
  to_port                      = local.witness_ssh_ports[count.index]
}
