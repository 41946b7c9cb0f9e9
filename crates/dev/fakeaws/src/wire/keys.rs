//! Access keys created through the control API.

use serde::{Deserialize, Serialize};

/// The parameters of a key for a user or a role session.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NewKey {
    /// The account id, by default the server's. Keys of other accounts can only call STS.
    pub account: Option<String>,
    /// The assumed role. `None` creates a user key.
    pub role: Option<String>,
    /// The user or session name. As on AWS, a session can have any name, even an instance id.
    pub name: String,
}

impl NewKey {
    /// A user key.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// A key for a role session with this name.
    #[must_use]
    pub fn session(role: &str, name: &str) -> Self {
        Self { role: Some(role.to_owned()), ..Self::user(name) }
    }

    /// Sets the account.
    #[must_use]
    pub fn in_account(self, account: &str) -> Self {
        Self { account: Some(account.to_owned()), ..self }
    }
}

/// Credentials for an AWS client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// `AWS_SECRET_ACCESS_KEY`.
    pub secret: String,
    /// `AWS_SESSION_TOKEN`. User keys have none.
    pub token: Option<String>,
}
