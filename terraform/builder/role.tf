data "aws_caller_identity" "current" {}

locals {
  secrets = [var.token_secret, var.signing_key_secret]
  here    = "${local.region}:${data.aws_caller_identity.current.account_id}"
  # The Parameter Store hands these on in the role's name.
  manager = "/aws/reference/secretsmanager/"

  statements = {
    ReadTheSecrets = {
      Action   = ["ssm:GetParameter"]
      Resource = [for name in local.secrets : "arn:*:ssm:${local.here}:parameter${name}"]
    }
    ReadTheSecretsManager = {
      Action   = ["secretsmanager:GetSecretValue"]
      Resource = [for name in local.secrets : "arn:*:secretsmanager:${local.here}:secret:${trimprefix(name, local.manager)}-??????" if startswith(name, local.manager)]
    }
    DecryptTheSecrets = {
      Action   = ["kms:Decrypt"]
      Resource = var.kms_key_arns
    }
    FindReleases = {
      Action   = ["s3:ListBucket", "s3:GetBucketLocation"]
      Resource = [aws_s3_bucket.releases.arn]
    }
    FindFleets = {
      Action   = ["ec2:DescribeInstances"]
      Resource = var.find_fleets ? ["*"] : []
    }
    Publish = {
      Action   = ["s3:GetObject", "s3:PutObject", "s3:AbortMultipartUpload"]
      Resource = ["${aws_s3_bucket.releases.arn}/*"]
    }
  }
}

resource "aws_iam_role" "builder" {
  name_prefix = "${var.name}-"
  tags        = var.tags

  assume_role_policy = jsonencode({
    Version = "2012-10-17"
    Statement = [{
      Effect    = "Allow"
      Action    = "sts:AssumeRole"
      Principal = { Service = "ec2.amazonaws.com" }
    }]
  })

  lifecycle {
    # A new name would replace the role, and running hosts admit only the old one as a deployer.
    ignore_changes = [name_prefix]
  }
}

resource "aws_iam_role_policy" "builder" {
  name = "publish"
  role = aws_iam_role.builder.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      for name, statement in local.statements :
      merge({ Sid = name, Effect = "Allow" }, statement) if length(statement.Resource) > 0
    ]
  })
}

resource "aws_iam_instance_profile" "builder" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.builder.name
  tags        = var.tags
}
