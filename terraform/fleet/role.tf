# A test compares the statements with the policy in docs/guide/aws.md, which is made from the agent's code.

data "aws_region" "current" {}

data "aws_caller_identity" "current" {}

locals {
  target_group_arns = distinct(flatten([for service in values(var.services) : service.target_group_arns]))

  # Only s3:// needs the role.
  channels   = [for url in concat(values(var.services)[*].channel, var.system_releases[*].channel) : url if url != null]
  first_boot = var.nixos == null ? var.package.url : var.nixos.system
  s3_objects = [
    for url in concat([local.first_boot], local.channels) : split("?", trimprefix(url, "s3://"))[0] if startswith(url, "s3://")
  ]
  objects = distinct(concat(local.s3_objects, var.readable_objects))
  # Without this on the bucket, Nix cannot tell a path that is missing in a cache from one that is forbidden.
  cache_buckets = var.nixos == null ? [] : distinct([
    for url in var.nixos.substituters : split("?", split("/", trimprefix(url, "s3://"))[0])[0] if startswith(url, "s3://")
  ])

  # Provider 5 has only `id`, which 6.47 deprecates. The splat keeps Terraform from checking both against the provider's schema.
  region = try(one(data.aws_region.current[*].region), one(data.aws_region.current[*].id))
  here   = "${local.region}:${data.aws_caller_identity.current.account_id}"
  # Without the key that one value has in a secret's JSON.
  secrets = distinct([for secret in flatten([for service in values(var.services) : service.secrets]) : split("#", secret)[0]])
  # Parameter Store reads these from Secrets Manager with the caller's permissions.
  reference = "ssm:/aws/reference/secretsmanager/"
  secret_names = distinct(concat(
    [for name in local.secrets : trimprefix(name, "secretsmanager:") if startswith(name, "secretsmanager:")],
    [for name in local.secrets : split(":", trimprefix(name, local.reference))[0] if startswith(name, local.reference)],
  ))

  statements = {
    FindTheFleet = {
      Action   = ["ec2:DescribeInstances"]
      Resource = ["*"]
    }
    LookAtTargetGroups = {
      Action = [
        "elasticloadbalancing:DescribeTargetGroups",
        "elasticloadbalancing:DescribeTargetGroupAttributes",
        "elasticloadbalancing:DescribeLoadBalancers",
        "elasticloadbalancing:DescribeTargetHealth",
      ]
      Resource = length(local.target_group_arns) > 0 ? ["*"] : []
    }
    AdmitAndDrain = {
      Action = [
        "elasticloadbalancing:RegisterTargets",
        "elasticloadbalancing:DeregisterTargets",
      ]
      Resource = local.target_group_arns
    }
    LookAtTheScalingGroup = {
      Action = [
        "autoscaling:DescribeAutoScalingGroups",
        "autoscaling:DescribeLifecycleHooks",
      ]
      Resource = ["*"]
    }
    ReadAlarms = {
      Action = ["cloudwatch:DescribeAlarms"]
      # CloudWatch returns composite alarms only with this scope.
      Resource = anytrue(var.alarms[*].cloudwatch) ? ["*"] : []
    }
    DelayTermination = {
      Action = [
        "autoscaling:RecordLifecycleActionHeartbeat",
        "autoscaling:CompleteLifecycleAction",
      ]
      # Written out, because the group is made after the policy.
      Resource = ["arn:*:autoscaling:${local.here}:autoScalingGroup:*:autoScalingGroupName/${var.name}"]
    }
    ReadTheChannel = {
      Action   = ["s3:GetObject"]
      Resource = [for object in local.objects : "arn:*:s3:::${object}"]
    }
    ReadParameters = {
      Action = ["ssm:GetParameter"]
      Resource = concat(
        [for name in local.secrets : "arn:*:ssm:${local.here}:parameter${split(":", name)[1]}" if startswith(name, "ssm:")],
        [for arn in local.secrets : arn if can(regex("^arn:[^:]*:ssm:", arn))],
      )
    }
    ReadSecrets = {
      Action = ["secretsmanager:GetSecretValue"]
      # AWS adds six characters to the name.
      Resource = concat(
        [for name in local.secret_names : "arn:*:secretsmanager:${local.here}:secret:${name}-??????"],
        [for arn in local.secrets : arn if can(regex("^arn:[^:]*:secretsmanager:", arn))],
      )
    }
    Decrypt = {
      Action   = ["kms:Decrypt"]
      Resource = var.kms_key_arns
    }
  }

  cache_statements = {
    ReadTheCache = {
      Action   = ["s3:GetObject"]
      Resource = [for bucket in local.cache_buckets : "arn:*:s3:::${bucket}/*"]
    }
    ListTheCache = {
      Action   = ["s3:ListBucket"]
      Resource = [for bucket in local.cache_buckets : "arn:*:s3:::${bucket}"]
    }
  }
}

resource "aws_iam_role" "host" {
  name_prefix = "${var.name}-"
  description = "Hosts of the cluster ${var.name}"
  tags        = var.tags

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "ec2.amazonaws.com" }
    }]
  })
}

resource "aws_iam_role_policy" "host" {
  name = "deployinator"
  role = aws_iam_role.host.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      for name, statement in merge(local.statements, local.cache_statements) :
      merge({ Sid = name, Effect = "Allow" }, statement) if length(statement.Resource) > 0
    ]
  })
}

resource "aws_iam_role_policy_attachment" "more" {
  count = length(var.policy_arns)

  role       = aws_iam_role.host.name
  policy_arn = var.policy_arns[count.index]
}

resource "aws_iam_instance_profile" "host" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.host.name
  tags        = var.tags
}
