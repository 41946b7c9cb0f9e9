//! The addresses of a service's secrets, and the external stores that they are read from.

use std::{fmt, str::FromStr};

use async_trait::async_trait;

use crate::Fault;

/// Reads secrets from where they are stored.
#[async_trait]
pub trait SecretSource: Send + Sync + 'static {
    /// The whole current value. The caller picks a JSON key out of it.
    ///
    /// A read waits for the store's rate limit and for the backoff after a throttled read. The call
    /// itself has a timeout.
    async fn read(&self, secret: &Secret) -> Result<String, Fault>;
}

/// A secret's address.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret {
    /// The service that stores the secret.
    pub provider: Provider,
    /// The secret's name at the provider, or its full ARN.
    pub id: String,
    /// The region, if the ARN has one.
    pub region: Option<String>,
}

impl Secret {
    /// The address of the whole secret, without a JSON key.
    #[must_use]
    pub fn without_key(&self) -> Self {
        let provider = match self.provider {
            Provider::ParameterStore => Provider::ParameterStore,
            Provider::SecretsManager { .. } => Provider::SecretsManager { key: None },
        };
        Self { provider, ..self.clone() }
    }
}

/// A service that stores secrets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Provider {
    /// The Parameter Store of AWS Systems Manager.
    ParameterStore,
    /// AWS Secrets Manager.
    SecretsManager {
        /// The key to select from the secret's JSON. `None` selects the whole secret.
        key: Option<String>,
    },
}

/// A string that is not a valid secret address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "must be ssm:/NAME (Parameter Store), secretsmanager:NAME, or the ARN of either; append #KEY to select one JSON value of a Secrets Manager secret"
)]
pub struct InvalidSecret;

impl FromStr for Secret {
    type Err = InvalidSecret;

    fn from_str(text: &str) -> Result<Self, InvalidSecret> {
        let (address, key) = match text.split_once('#') {
            Some((_, key)) if key.is_empty() || key.contains(char::is_whitespace) => {
                return Err(InvalidSecret);
            }
            Some((address, key)) => (address, Some(key.to_owned())),
            None => (text, None),
        };
        // The characters that both providers allow in names and versions.
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "/_+=.@-:".contains(c);
        let (scheme, name) = address.split_once(':').ok_or(InvalidSecret)?;
        if name.is_empty() || !name.chars().all(is_valid) {
            return Err(InvalidSecret);
        }
        let (scheme, id, region) = if scheme == "arn" {
            // arn:PARTITION:SERVICE:REGION:ACCOUNT:RESOURCE
            let mut parts = name.splitn(5, ':').skip(1);
            let (Some(service), Some(region), Some(_), Some(_)) =
                (parts.next(), parts.next(), parts.next(), parts.next())
            else {
                return Err(InvalidSecret);
            };
            (service, address, Some(region).filter(|region| !region.is_empty()).map(str::to_owned))
        } else {
            (scheme, name, None)
        };
        let provider = match (scheme, key) {
            ("ssm", None) => Provider::ParameterStore,
            ("secretsmanager", key) => Provider::SecretsManager { key },
            _ => return Err(InvalidSecret),
        };
        Ok(Self { provider, id: id.to_owned(), region })
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (scheme, key) = match &self.provider {
            Provider::ParameterStore => ("ssm:", None),
            Provider::SecretsManager { key } => ("secretsmanager:", key.as_deref()),
        };
        let scheme = if self.id.starts_with("arn:") { "" } else { scheme };
        write!(f, "{scheme}{}", self.id)?;
        key.map_or(Ok(()), |key| write!(f, "#{key}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_addresses_round_trip() {
        let key = |key: &str| Provider::SecretsManager { key: Some(key.into()) };
        let table = [
            ("ssm:/prod/web/database", Provider::ParameterStore, None),
            ("ssm:database:3", Provider::ParameterStore, None),
            ("secretsmanager:prod/web", Provider::SecretsManager { key: None }, None),
            ("secretsmanager:prod/web#password", key("password"), None),
            (
                "arn:aws:ssm:eu-west-1:123456789012:parameter/web",
                Provider::ParameterStore,
                Some("eu-west-1"),
            ),
            (
                "arn:aws-cn:secretsmanager:cn-north-1:123456789012:secret:web-AbCdEf#user",
                key("user"),
                Some("cn-north-1"),
            ),
        ];
        for (text, provider, region) in table {
            let parsed: Secret = text.parse().expect(text);
            assert_eq!((&parsed.provider, parsed.region.as_deref()), (&provider, region), "{text}");
            assert_eq!(parsed.to_string(), text);
        }
    }

    #[test]
    fn invalid_secret_address_is_rejected() {
        let invalid = [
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
        for text in invalid {
            assert_eq!(text.parse::<Secret>(), Err(InvalidSecret), "{text}");
        }
    }
}
