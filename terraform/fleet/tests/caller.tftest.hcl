mock_provider "aws" {
  source = "./tests/aws"

  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-west-1:123456789012:targetgroup/web/0123456789abcdef" }
  }
}

run "no_warning_fails_a_users_test" {
  module {
    source = "./tests/caller"
  }

  assert {
    condition     = output.group == "prod"
    error_message = "The user's configuration applies."
  }
}
