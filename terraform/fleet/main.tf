locals {
  cluster_tag = "deployinator:cluster"
  agent_port  = 7100
  # What the agent looks for in a hook's name.
  hook = "deployinator"

  is_arm       = contains(data.aws_ec2_instance_type.host.supported_architectures, "arm64")
  architecture = local.is_arm ? "arm64" : "x86_64"

  release     = try(var.nixos.release, "")
  november    = "nixos/${local.release}.11.*"
  nixos_owner = "427812963091"

  # The makers' own accounts.
  debian = { owner = "136693071363", name = "debian-13-${local.is_arm ? "arm64" : "amd64"}-*" }
  nixos  = { owner = local.nixos_owner, name = length(flatten(data.aws_ami_ids.november[*].ids)) > 0 ? local.november : "nixos/${local.release}*" }
  image  = var.nixos == null ? local.debian : local.nixos
}

data "aws_ec2_instance_type" "host" {
  instance_type = var.instance_type
}

# A year has two releases, YY.05 and YY.11. Both get new images each week, so the newest image may be of the older one.
data "aws_ami_ids" "november" {
  count = var.nixos == null ? 0 : 1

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

# Also asked about an image that is given, for the name of its root disk.
data "aws_ami" "host" {
  owners             = var.ami_id == null ? [local.image.owner] : null
  most_recent        = var.ami_id == null
  include_deprecated = var.ami_id != null

  filter {
    name   = var.ami_id == null ? "name" : "image-id"
    values = [var.ami_id == null ? local.image.name : var.ami_id]
  }

  filter {
    name   = "architecture"
    values = [local.architecture]
  }
}

resource "aws_launch_template" "host" {
  name_prefix            = "${var.name}-"
  image_id               = data.aws_ami.host.id
  instance_type          = var.instance_type
  key_name               = var.key_name
  user_data              = local.userdata_base64
  vpc_security_group_ids = [aws_security_group.host.id]
  update_default_version = true
  tags                   = var.tags

  iam_instance_profile {
    arn = aws_iam_instance_profile.host.arn
  }

  metadata_options {
    http_endpoint               = "enabled"
    http_tokens                 = "required"
    http_put_response_hop_limit = var.metadata_hop_limit
  }

  block_device_mappings {
    device_name = data.aws_ami.host.root_device_name

    ebs {
      volume_size = var.disk_gb
      volume_type = "gp3"
      encrypted   = true
    }
  }

  dynamic "tag_specifications" {
    for_each = ["instance", "volume"]

    content {
      resource_type = tag_specifications.value
      tags          = merge({ Name = var.name }, var.tags)
    }
  }

  lifecycle {
    precondition {
      # Base64 has 4 characters for 3 bytes.
      condition     = length(local.userdata_base64) * 3 / 4 <= 16384
      error_message = "The userdata is above 16 KB, the most that EC2 takes. Move long settings of the services into their releases, or put them on the hosts as /etc/deployinator/*.toml in an image of your own (ami_id)."
    }

    precondition {
      condition     = local.bootstrap_expect > var.size / 2 && local.bootstrap_expect <= var.size
      error_message = "With a size of ${var.size}, bootstrap_expect is from ${floor(var.size / 2) + 1} to ${var.size}: with fewer, two clusters could form, and with more, none does. Leave it out to have it follow the size."
    }
  }
}

resource "aws_autoscaling_group" "fleet" {
  name                = var.name
  vpc_zone_identifier = var.subnet_ids
  min_size            = var.size
  desired_capacity    = var.size
  # Room for a new host before an old one goes.
  max_size = var.size + 1
  # With ELB, the group could replace a host that is out of service during its change.
  health_check_type = "EC2"
  # It could terminate several hosts that vote, just to have as many in each zone.
  suspended_processes = ["AZRebalance"]
  # An apply does not wait for the first boot.
  wait_for_capacity_timeout = "0"
  # Without it, an instance refresh waits for the health check's grace period after each host.
  default_instance_warmup = try(var.launch_hook.warmup_seconds, null)

  # The group has no target groups: agents register their hosts once a release runs there, and drain them before they go.

  launch_template {
    id      = aws_launch_template.host.id
    version = aws_launch_template.host.latest_version
  }

  # The agent keeps the instance until it has drained. Without an agent, it is terminated after this time.
  initial_lifecycle_hook {
    name                 = local.hook
    lifecycle_transition = "autoscaling:EC2_INSTANCE_TERMINATING"
    heartbeat_timeout    = 300
    default_result       = "CONTINUE"
  }

  instance_maintenance_policy {
    min_healthy_percentage = 100
    # At most one more host, up to a size of 100, whichever way AWS rounds: 134 % of 3 could be 5.
    max_healthy_percentage = 100 + max(1, floor(100 / var.size))
  }

  dynamic "tag" {
    for_each = merge(var.tags, { (local.cluster_tag) = var.name })

    content {
      key                 = tag.key
      value               = tag.value
      propagate_at_launch = true
    }
  }

  # The agents' first calls are allowed then, and when all of this is destroyed, their last ones.
  depends_on = [
    aws_iam_role_policy.host,
    aws_iam_role_policy_attachment.more,
    aws_vpc_security_group_egress_rule.all,
    aws_vpc_security_group_ingress_rule.agents,
    aws_vpc_security_group_ingress_rule.witnesses,
  ]
}

# Not an initial_lifecycle_hook, because changing those replaces the group. The group's very first instances may therefore start without it.
resource "aws_autoscaling_lifecycle_hook" "launch" {
  count = var.launch_hook == null ? 0 : 1

  name                   = "${local.hook}-launch"
  autoscaling_group_name = aws_autoscaling_group.fleet.name
  lifecycle_transition   = "autoscaling:EC2_INSTANCE_LAUNCHING"
  # The agent sends no heartbeats, so this limits the whole first boot.
  heartbeat_timeout = var.launch_hook.timeout_seconds
  default_result    = "ABANDON"
}

# Exists only in Terraform's state, to show its text in the plan. A `check` block would fail the tests of this module's users.
resource "terraform_data" "launch_hook_warning" {
  count = var.launch_hook == null ? 1 : 0

  input = "Warning: ${var.name} has no launch hook, so an instance refresh can replace every working host with one that serves nothing. Set launch_hook = {}, once new hosts get an agent of 0.5.0 or later."
}

resource "terraform_data" "single_host_warning" {
  count = var.size == 1 ? 1 : 0

  input = "Warning: ${var.name} has one host. If it is lost, its replacement starts without the fleet's secrets, policies and history. Set size = 3, or keep copies of the secrets and run `deployinator cluster backup` daily."
}
