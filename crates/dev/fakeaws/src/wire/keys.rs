//! Access keys that are made on demand.

use serde::{Deserialize, Serialize};

/// An access key to make: of a user, or of a session of a role that somebody assumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NewKey {
    /// The number of its account; when left out, the account that everything else is in. Keys of others can ask STS, and
    /// nothing else.
    pub account: Option<String>,
    /// The role that is assumed; when left out, it is the key of a user.
    pub role: Option<String>,
    /// The name of the user or of the session. Whoever assumes a role chooses it: it can be the id of an instance.
    pub name: String,
}

impl NewKey {
    /// Of a user.
    #[must_use]
    pub fn user(name: &str) -> Self {
        Self { name: name.to_owned(), ..Self::default() }
    }

    /// Of a session with this name.
    #[must_use]
    pub fn session(role: &str, name: &str) -> Self {
        Self { role: Some(role.to_owned()), ..Self::user(name) }
    }

    /// The same in another account.
    #[must_use]
    pub fn of_account(self, account: &str) -> Self {
        Self { account: Some(account.to_owned()), ..self }
    }
}

/// An access key, as clients of AWS are given it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// What names it: `AWS_ACCESS_KEY_ID`.
    pub id: String,
    /// What requests are signed with: `AWS_SECRET_ACCESS_KEY`.
    pub secret: String,
    /// What goes with each request of a session: `AWS_SESSION_TOKEN`. Users have none.
    pub token: Option<String>,
}
