//! Parses and matches the ARNs of IAM users and roles.

use std::{fmt, str::FromStr};

/// IAM Identity Center names a role with this prefix, the permission set's name, `_` and a random
/// suffix.
const SSO_ROLE_PREFIX: &str = "AWSReservedSSO_";

/// An IAM user or role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    partition: String,
    account: String,
    is_role: bool,
    name: String,
}

impl Principal {
    /// Whether the identity matches. Paths are ignored: session ARNs omit them, and names are
    /// unique in an account.
    #[must_use]
    pub fn matches(&self, partition: &str, account: &str, is_role: bool, name: &str) -> bool {
        let is_random_suffix =
            |rest: &str| !rest.is_empty() && rest.bytes().all(|byte| byte.is_ascii_hexdigit());
        let name_matches = match self.name.strip_suffix("_*") {
            Some(set) => name
                .strip_prefix(set)
                .and_then(|rest| rest.strip_prefix('_'))
                .is_some_and(is_random_suffix),
            None => self.name == name,
        };
        self.partition == partition
            && self.account == account
            && self.is_role == is_role
            && name_matches
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partition, account, is_role, name } = self;
        write!(
            f,
            "arn:{partition}:iam::{account}:{}/{name}",
            if *is_role { "role" } else { "user" }
        )
    }
}

impl FromStr for Principal {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str =
            "must be the ARN of a role or a user, such as arn:aws:iam::123456789012:role/Deploy";
        let parts: Vec<&str> = text.splitn(6, ':').collect();
        let ["arn", partition, service, "", account, resource] = parts[..] else {
            return Err(EXPECTED.into());
        };
        let is_account = account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
        let (kind, path) = resource
            .split_once('/')
            .filter(|_| is_account && !partition.is_empty())
            .ok_or(EXPECTED)?;
        let (kind, name) = match (service, kind) {
            ("iam", "role" | "user") => (kind, path.rsplit('/').next()),
            // The form that `aws sts get-caller-identity` prints. The session name is
            // caller-chosen, so ignore it.
            ("sts", "assumed-role") => ("role", path.split('/').next()),
            _ => return Err(EXPECTED.into()),
        };
        let name = name.filter(|name| !name.is_empty()).ok_or(EXPECTED)?;
        let is_sso_pattern = name.starts_with(SSO_ROLE_PREFIX)
            && name.matches('*').count() == 1
            && name.ends_with("_*");
        if name.contains('*') && !is_sso_pattern {
            return Err(format!("may contain `*` only as the suffix of {SSO_ROLE_PREFIX}NAME_*"));
        }
        let partition = partition.to_owned();
        let account = account.to_owned();
        Ok(Self { partition, account, is_role: kind == "role", name: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn roles_and_permission_sets_match_by_name() {
        let matches = |text: &str, account: &str, is_role, name: &str| {
            text.parse::<Principal>().unwrap().matches("aws", account, is_role, name)
        };
        let deploy = "arn:aws:iam::123456789012:role/ops/Deploy";
        assert!(matches(deploy, "123456789012", true, "Deploy"));
        assert!(
            !matches(deploy, "999999999999", true, "Deploy"),
            "the same name in another account"
        );
        assert!(!matches(deploy, "123456789012", false, "Deploy"), "a user of that name");
        assert!(!matches(deploy, "123456789012", true, "Deploy2"));
        assert!(matches(
            "arn:aws:sts::123456789012:assumed-role/Deploy/ann",
            "123456789012",
            true,
            "Deploy"
        ));
        let admins =
            "arn:aws:iam::123456789012:role/aws-reserved/sso.amazonaws.com/AWSReservedSSO_Admin_*";
        assert!(matches(admins, "123456789012", true, "AWSReservedSSO_Admin_0123456789abcdef"));
        for other in [
            "AWSReservedSSO_Admin_Junior_0123456789abcdef",
            "AWSReservedSSO_Admin_",
            "AWSReservedSSO_Admin",
        ] {
            assert!(!matches(admins, "123456789012", true, other), "{other}");
        }
    }

    #[test]
    fn principal_must_be_role_or_user() {
        for text in [
            "Deploy",
            "arn:aws:iam::123456789012:root",
            "arn:aws:iam::12345:role/Deploy",
            "arn:aws:sts::123456789012:federated-user/ann",
            "arn:aws:iam::123456789012:role/",
            "arn:aws:iam::123456789012:role/*",
            "arn:aws:iam::123456789012:role/Dep*",
            "arn:aws:iam::123456789012:role/AWSReservedSSO_*_*",
        ] {
            assert!(text.parse::<Principal>().is_err(), "{text}");
        }
    }
}
