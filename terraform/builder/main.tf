data "aws_region" "current" {}

data "aws_ec2_instance_type" "builder" {
  instance_type = var.instance_type
}

locals {
  # The makers' own account.
  nixos_owner  = "427812963091"
  architecture = contains(data.aws_ec2_instance_type.builder.supported_architectures, "arm64") ? "arm64" : "x86_64"
  november     = "nixos/${var.nixos_release}.11.*"
}

# A year has two releases, YY.05 and YY.11. Both get new images each week, so the newest image may be of the older one.
data "aws_ami_ids" "november" {
  owners = [local.nixos_owner]

  filter {
    name   = "name"
    values = [local.november]
  }

  filter {
    name   = "architecture"
    values = [local.architecture]
  }
}

data "aws_ami" "nixos" {
  owners      = [local.nixos_owner]
  most_recent = true

  filter {
    name   = "name"
    values = [length(data.aws_ami_ids.november.ids) > 0 ? local.november : "nixos/${var.nixos_release}*"]
  }

  filter {
    name   = "architecture"
    values = [local.architecture]
  }
}

locals {
  nixos_folder = coalesce(var.nixos_folder, "${path.module}/../../nixos")
  # Copied to the instance, so that it needs no access to the repository.
  files = { for name in ["builder.nix", "publish.sh"] : name => try(file("${local.nixos_folder}/${name}"), "") }

  # Provider 5 has only `id`, which 6.47 deprecates. The splat keeps Terraform from checking both against the provider's schema.
  region = try(one(data.aws_region.current[*].region), one(data.aws_region.current[*].id))

  cache   = "s3://${aws_s3_bucket.releases.id}?region=${local.region}"
  channel = "s3://${aws_s3_bucket.releases.id}/${var.channel}"

  # A new key here would replace every existing builder.
  settings = {
    organisation       = join("/", compact([var.organisation, var.repository]))
    token_secret       = var.token_secret
    signing_key_secret = var.signing_key_secret
    cache              = local.cache
    channel            = local.channel
    label              = var.name
    region             = local.region
    public_key         = var.public_key
    cli_source         = var.cli_source
    # Unique even where two builders have the same name, and the same for an instance that replaces this one.
    runner_name = aws_s3_bucket.releases.id
  }
  userdata = templatefile("${path.module}/userdata.sh.tftpl", merge(local.settings, { files = local.files, disk_gb = var.disk_gb }))

  # Not every NixOS image unpacks gzip. EC2 takes 16 KB, and Base64 has 4 characters for 3 bytes.
  is_plain = length(base64encode(local.userdata)) * 3 / 4 <= 16384
}

resource "aws_security_group" "builder" {
  name_prefix = "${var.name}-"
  description = "GitHub Actions runner: asks for work by itself, and admits nothing"
  vpc_id      = var.vpc_id
  tags        = merge({ Name = var.name }, var.tags)

  lifecycle {
    create_before_destroy = true
  }
}

resource "aws_vpc_security_group_egress_rule" "all" {
  security_group_id = aws_security_group.builder.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

# New settings replace the instance. A new version of this module's scripts does not, because that would cost the Nix store and any running job.
resource "terraform_data" "settings" {
  triggers_replace = [local.settings, var.nixos_folder == null ? null : sha256(jsonencode(local.files))]
}

moved {
  from = aws_instance.builder
  to   = aws_instance.builder[0]
}

resource "aws_instance" "builder" {
  count = var.runner ? 1 : 0

  ami                         = data.aws_ami.nixos.id
  instance_type               = var.instance_type
  subnet_id                   = var.subnet_id
  vpc_security_group_ids      = [aws_security_group.builder.id]
  iam_instance_profile        = aws_iam_instance_profile.builder.name
  user_data_base64            = local.is_plain ? base64encode(local.userdata) : base64gzip(local.userdata)
  user_data_replace_on_change = true
  tags                        = merge({ Name = var.name }, var.tags)

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = 1
  }

  root_block_device {
    volume_size = var.disk_gb
    volume_type = "gp3"
    encrypted   = true
  }

  lifecycle {
    # A new image each week is no reason for a new instance.
    ignore_changes       = [ami, user_data_base64]
    replace_triggered_by = [terraform_data.settings]

    precondition {
      condition     = var.cli_source == null || data.aws_ec2_instance_type.builder.memory_size >= 12 * 1024
      error_message = "Building the CLI takes 9 GB of memory, which ${var.instance_type} cannot spare. Choose a type with 16 GB, such as m6i.xlarge."
    }

    precondition {
      condition     = alltrue([for text in values(local.files) : text != ""])
      error_message = "There is no builder.nix in ${local.nixos_folder}: use this module from within Deployinator's repository, or name its folder nixos in nixos_folder."
    }
  }

  # It publishes as soon as it runs.
  depends_on = [aws_iam_role_policy.builder, aws_vpc_security_group_egress_rule.all]
}
