//! Where a secret of a service is kept, outside of the fleet.

use std::{fmt, str::FromStr};

use async_trait::async_trait;

use crate::Fault;

/// Reads secrets from where they are stored.
#[async_trait]
pub trait SecretSource: Send + Sync + 'static {
    /// The whole current value. The caller picks a JSON key out of it.
    async fn read(&self, secret: &Secret) -> Result<String, Fault>;
}

/// A secret's address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
    /// What keeps it.
    pub keeper: Keeper,
    /// Its name there, or its whole ARN.
    pub id: String,
    /// Its region, where the ARN says it.
    pub region: Option<String>,
}

impl Secret {
    /// All of it, where this is one value of its JSON.
    #[must_use]
    pub fn whole(&self) -> Self {
        let keeper = match self.keeper {
            Keeper::ParameterStore => Keeper::ParameterStore,
            Keeper::SecretsManager { .. } => Keeper::SecretsManager { key: None },
        };
        Self { keeper, ..self.clone() }
    }
}

/// What keeps secrets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Keeper {
    /// The Parameter Store of AWS Systems Manager.
    ParameterStore,
    /// AWS Secrets Manager.
    SecretsManager {
        /// Which value of the secret's JSON is wanted; none: the secret as it is.
        key: Option<String>,
    },
}

/// Why something is no address of a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be ssm:/NAME of Parameter Store, secretsmanager:NAME, or the ARN of either; #KEY after a secret takes one value of its JSON"
)]
pub struct NoSecret;

impl FromStr for Secret {
    type Err = NoSecret;

    fn from_str(text: &str) -> Result<Self, NoSecret> {
        let (address, key) = match text.split_once('#') {
            Some((_, key)) if key.is_empty() || key.contains(char::is_whitespace) => return Err(NoSecret),
            Some((address, key)) => (address, Some(key.to_owned())),
            None => (text, None),
        };
        // Letters and marks that names and versions of both may have.
        let fits = |c: char| c.is_ascii_alphanumeric() || "/_+=.@-:".contains(c);
        let (word, name) = address.split_once(':').ok_or(NoSecret)?;
        if name.is_empty() || !name.chars().all(fits) {
            return Err(NoSecret);
        }
        let (word, id, region) = if word == "arn" {
            // arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE
            let mut parts = name.splitn(5, ':').skip(1);
            let (Some(service), Some(region), Some(_), Some(_)) =
                (parts.next(), parts.next(), parts.next(), parts.next())
            else {
                return Err(NoSecret);
            };
            (service, address, Some(region).filter(|region| !region.is_empty()).map(str::to_owned))
        } else {
            (word, name, None)
        };
        let keeper = match (word, key) {
            ("ssm", None) => Keeper::ParameterStore,
            ("secretsmanager", key) => Keeper::SecretsManager { key },
            _ => return Err(NoSecret),
        };
        Ok(Self { keeper, id: id.to_owned(), region })
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, key) = match &self.keeper {
            Keeper::ParameterStore => ("ssm:", None),
            Keeper::SecretsManager { key } => ("secretsmanager:", key.as_deref()),
        };
        let word = if self.id.starts_with("arn:") { "" } else { word };
        write!(f, "{word}{}", self.id)?;
        key.map_or(Ok(()), |key| write!(f, "#{key}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_what_keeps_the_secret_and_is_written_as_it_was_read() {
        let key = |key: &str| Keeper::SecretsManager { key: Some(key.into()) };
        let table = [
            ("ssm:/prod/web/database", Keeper::ParameterStore, None),
            ("ssm:database:3", Keeper::ParameterStore, None),
            ("secretsmanager:prod/web", Keeper::SecretsManager { key: None }, None),
            ("secretsmanager:prod/web#password", key("password"), None),
            ("arn:aws:ssm:eu-west-1:123456789012:parameter/web", Keeper::ParameterStore, Some("eu-west-1")),
            (
                "arn:aws-cn:secretsmanager:cn-north-1:123456789012:secret:web-AbCdEf#user",
                key("user"),
                Some("cn-north-1"),
            ),
        ];
        for (text, keeper, region) in table {
            let read: Secret = text.parse().expect(text);
            assert_eq!((&read.keeper, read.region.as_deref()), (&keeper, region), "{text}");
            assert_eq!(read.to_string(), text);
        }
    }

    #[test]
    fn what_is_no_address_of_a_secret_is_refused() {
        let wrong = [
            "",
            "hunter2",
            "ssm:",
            "ssm:/web#key",
            "ssm:/a b",
            "secretsmanager:web#",
            "secretsmanager:web#a key",
            "vault:web",
            "arn:aws:s3:::bucket/key",
            "arn:aws:ssm:eu-west-1",
        ];
        for text in wrong {
            assert_eq!(text.parse::<Secret>(), Err(NoSecret), "{text}");
        }
    }
}
