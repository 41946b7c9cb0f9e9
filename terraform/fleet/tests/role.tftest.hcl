# The policy in the guide is made from the agent's code, and a test of that code keeps it so. This one keeps the role's in step with the guide.

mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }

  launch_hook = {}
}

run "allows_what_the_guide_says" {
  variables {
    package      = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }
    kms_key_arns = ["arn:*:kms:REGION:ACCOUNT:key/ID"]
    alarms       = { cloudwatch = true }
    services = {
      web = {
        config            = ""
        port              = 8080
        target_group_arns = ["arn:*:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/*"]
        channel           = "s3://BUCKET/KEY"
        secrets           = ["ssm:/NAME", "secretsmanager:NAME#password", "secretsmanager:NAME#user"]
      }
    }
  }

  override_data {
    target = data.aws_region.current
    values = { id = "REGION", region = "REGION" }
  }

  override_data {
    target = data.aws_caller_identity.current
    values = { account_id = "ACCOUNT" }
  }

  assert {
    condition = {
      for statement in jsondecode(aws_iam_role_policy.host.policy).Statement : statement.Sid => {
        actions   = sort(statement.Action)
        resources = [for resource in statement.Resource : replace(resource, "/prod", "/NAME")]
      }
      } == {
      for statement in jsondecode(regex("(?s)```json\n(.*?)```", file("../../docs/guide/aws.md"))[0]).Statement : statement.Sid => {
        actions   = sort(statement.Action)
        resources = [statement.Resource]
      }
    }
    error_message = "The role's policy in role.tf is not the one of docs/guide/aws.md: ${aws_iam_role_policy.host.policy}"
  }
}

run "secrets_by_their_arns" {
  variables {
    package = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }
    services = {
      web = {
        config  = ""
        port    = 8080
        secrets = ["arn:aws:ssm:eu-west-1:1:parameter/a", "arn:aws:secretsmanager:eu-west-1:1:secret:b-123456#key"]
      }
    }
  }

  assert {
    condition = {
      for statement in jsondecode(aws_iam_role_policy.host.policy).Statement : statement.Sid => statement.Resource if startswith(statement.Sid, "Read")
      } == {
      ReadParameters = ["arn:aws:ssm:eu-west-1:1:parameter/a"]
      ReadSecrets    = ["arn:aws:secretsmanager:eu-west-1:1:secret:b-123456"]
    }
    error_message = "The role may read both: ${aws_iam_role_policy.host.policy}"
  }
}

run "a_secret_through_parameter_store" {
  variables {
    package  = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }
    services = { web = { config = "", port = 8080, secrets = ["ssm:/aws/reference/secretsmanager/prod/web#key", "ssm:/plain"] } }
  }

  override_data {
    target = data.aws_region.current
    values = { id = "eu-west-1", region = "eu-west-1" }
  }

  override_data {
    target = data.aws_caller_identity.current
    values = { account_id = "1" }
  }

  assert {
    condition = {
      for statement in jsondecode(aws_iam_role_policy.host.policy).Statement : statement.Sid => statement.Resource if startswith(statement.Sid, "Read")
      } == {
      ReadParameters = ["arn:*:ssm:eu-west-1:1:parameter/aws/reference/secretsmanager/prod/web", "arn:*:ssm:eu-west-1:1:parameter/plain"]
      ReadSecrets    = ["arn:*:secretsmanager:eu-west-1:1:secret:prod/web-??????"]
    }
    error_message = "The role may read the parameter and the secret behind it: ${aws_iam_role_policy.host.policy}"
  }
}

run "leaves_out_what_is_not_used" {
  variables {
    package = { url = "https://releases.example.org/deployinator.deb", sha256 = sha256("") }
  }

  assert {
    condition = [for statement in jsondecode(aws_iam_role_policy.host.policy).Statement : statement.Sid] == [
      "DelayTermination", "FindTheFleet", "LookAtTheScalingGroup",
    ]
    error_message = "A fleet without a service needs no target groups and no objects: ${aws_iam_role_policy.host.policy}"
  }
}
