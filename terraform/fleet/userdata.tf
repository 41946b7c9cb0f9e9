# What a host gets at its first boot. It can be read by each program on the host that reaches the metadata service, so it has no secrets.

locals {
  bootstrap_expect = coalesce(var.bootstrap_expect, floor(var.size / 2) + 1)

  # JSON's text and lists are TOML's, too.
  store = try(var.nixos.store, "directory") == "directory" ? ["kind = \"directory\""] : concat(
    ["kind = \"nix\""],
    [for key, values in {
      substituters        = var.nixos.substituters
      trusted_public_keys = var.nixos.trusted_public_keys
    } : "${key} = ${jsonencode(values)}" if length(values) > 0],
  )

  admin_ca_file = "/etc/deployinator/admin-ca.crt"

  # The scripts run again only for another configuration; the digest makes a new CA count as one.
  transport = concat(
    ["tls = \"aws\""],
    var.admin_ca == null ? [] : ["ca = \"${local.admin_ca_file}\" # ${sha256(var.admin_ca)}"],
  )

  access = var.unlisted == null ? [] : ["[access]\nunlisted = \"${var.unlisted}\"\n"]

  users     = distinct(compact([for service in var.services : service.user]))
  needs_nft = anytrue([for service in var.services : service.metadata == false])

  people = [for name, person in var.people : concat(
    ["[people.${name}]", "role = \"${person.role}\""],
    person.services == null ? [] : ["services = ${jsonencode(person.services)}"],
    person.aws == null ? [] : ["aws = \"${person.aws}\""],
    person.oidc == null ? [] : [
      "oidc.issuer = ${jsonencode(person.oidc.issuer)}",
      "oidc.claims = { ${join(", ", [for claim, value in person.oidc.claims : "${jsonencode(claim)} = ${jsonencode(value)}"])} }",
    ],
  )]

  # The same on every host: name, address and zone are the instance's own.
  config = join("\n", concat([<<-EOT
    [agent]
    listen = "0.0.0.0:${local.agent_port}"

    [cluster]
    name = "${var.name}"
    bootstrap_expect = ${local.bootstrap_expect}

    [transport]
    ${join("\n", local.transport)}

    [inventory]
    kind = "ec2"
    tags = { "${local.cluster_tag}" = "${var.name}" }

    [store]
    ${join("\n", local.store)}
    EOT
  ], local.access, local.metrics, local.alarms, [for lines in concat(local.people, local.system) : "${join("\n", lines)}\n"], [for service in var.services : "${trimspace(service.config)}\n"]))

  files = { for file, text in merge({
    (local.admin_ca_file)       = var.admin_ca
    (local.system_signers_file) = local.system_signers
  }, values(var.services)[*].files...) : file => trimspace(text) if text != null }

  common = join("", [
    file("${path.module}/userdata/common.sh"),
    try(var.nixos.reboot_for_kernel, false) ? file("${path.module}/userdata/kernel.sh") : "",
    length(local.files) == 0 ? "" : templatefile("${path.module}/userdata/files.sh.tftpl", { files = local.files }),
    length(var.packages) == 0 ? "" : templatefile("${path.module}/userdata/packages.sh.tftpl", { packages = join(" ", var.packages) }),
    var.nixos != null || length(local.users) == 0 ? "" : templatefile("${path.module}/userdata/accounts.sh.tftpl", {
      users     = join(" ", local.users)
      needs_nft = local.needs_nft
    }),
  ])

  # The scripts end the text with a line break of their own.
  userdata = var.nixos == null ? templatefile("${path.module}/userdata/package.sh.tftpl", {
    common         = local.common
    config         = chomp(local.config)
    package_url    = var.package.url
    package_sha256 = var.package.sha256
    }) : templatefile("${path.module}/userdata/nixos.sh.tftpl", {
    common              = local.common
    config              = chomp(local.config)
    system              = var.nixos.system
    substituters        = var.nixos.substituters
    trusted_public_keys = var.nixos.trusted_public_keys
  })

  # cloud-init unpacks gzip, but not every NixOS image does. EC2 takes 16 KB, and Base64 has 4 characters for 3 bytes.
  is_plain        = var.nixos != null && length(base64encode(local.userdata)) * 3 / 4 <= 16384
  userdata_base64 = local.is_plain ? base64encode(local.userdata) : base64gzip(local.userdata)
}
