mock_provider "aws" {
  source = "./tests/aws"
}

variables {
  name       = "prod"
  vpc_id     = "vpc-0123456789abcdef0"
  subnet_ids = ["subnet-0123456789abcdef0", "subnet-0123456789abcdef1"]
  people     = { ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" } }
  package = {
    url    = "https://releases.example.org/deployinator.deb"
    sha256 = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"
  }

  launch_hook = {}
}

run "no_ca_by_default" {
  assert {
    condition     = !strcontains(output.userdata, "admin-ca")
    error_message = "Without admin_ca, the userdata does not mention it."
  }

  assert {
    condition     = output.tls == "aws:prod/${aws_iam_role.host.arn}"
    error_message = "CI checks agents by the cluster and the hosts' role."
  }
}

run "by_aws_token_and_certificate" {
  variables {
    admin_ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci = {
        role     = "deployer"
        services = ["web"]
        oidc     = { issuer = "https://token.actions.githubusercontent.com", claims = { repository_id = 123, workflow = "Ann's \"release\"" } }
      }
      rescue = { role = "admin" }
    }
  }

  assert {
    condition     = endswith(output.config, file("tests/people.toml"))
    error_message = "The people are not those of tests/people.toml:\n${output.config}"
  }

  assert {
    condition     = strcontains(output.config, "tls = \"aws\"\nca = \"/etc/deployinator/admin-ca.crt\"")
    error_message = "The configuration names the CA's file."
  }

  assert {
    condition     = strcontains(output.userdata, "'${trimspace(var.admin_ca)}' | put \"$DESTDIR/etc/deployinator/admin-ca.crt\"")
    error_message = "The userdata writes the CA's file."
  }
}

run "a_certificate_needs_a_ca" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer" }
    }
  }

  expect_failures = [var.people]
}

run "aws_or_oidc" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", aws = "arn:aws:iam::123456789012:role/CI", oidc = { issuer = "https://token.actions.githubusercontent.com", claims = { repository_id = 1 } } }
    }
  }

  expect_failures = [var.people]
}

run "services_are_not_empty" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", aws = "arn:aws:iam::123456789012:role/CI", services = [] }
    }
  }

  expect_failures = [var.people]
}

run "github_needs_the_repository_id" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", oidc = { issuer = "https://token.actions.githubusercontent.com", claims = { actor_id = 1 } } }
    }
  }

  expect_failures = [var.people]
}

run "sub_is_refused" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", oidc = { issuer = "https://token.actions.githubusercontent.com", claims = { repository_id = 1, sub = "a" } } }
    }
  }

  expect_failures = [var.people]
}

run "two_names_do_not_tie" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      api = { role = "deployer", oidc = { issuer = "https://gitlab.com", claims = { project_id = 1, ref = "main" } } }
      web = { role = "deployer", oidc = { issuer = "https://gitlab.com", claims = { project_id = 1, environment = "prod" } } }
    }
  }

  expect_failures = [var.people]
}

run "an_issuer_has_https" {
  command = plan

  variables {
    people = {
      ann = { role = "admin", aws = "arn:aws:iam::123456789012:role/Admin" }
      ci  = { role = "deployer", oidc = { issuer = "http://ci.example.org", claims = { job_id = 1 } } }
    }
  }

  expect_failures = [var.people]
}

run "a_key_stays_out_of_userdata" {
  command = plan

  variables {
    admin_ca = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"
  }

  expect_failures = [var.admin_ca]
}

run "open_by_default" {
  assert {
    condition     = !strcontains(output.userdata, "[access]") && !strcontains(output.userdata, "useradd")
    error_message = "Without the new variables the userdata has nothing of them, so that no host is replaced."
  }
}

run "closed" {
  variables {
    unlisted = "none"
    services = { web = { config = "[service.web]", port = 8080, user = "web", metadata = false } }
  }

  assert {
    condition     = alltrue([for text in ["[access]\nunlisted = \"none\"\n", "for user in web;", "persist install_nft"] : strcontains(output.userdata, text)])
    error_message = "Unlisted callers get nothing, and hosts get the service's account and nft."
  }
}
