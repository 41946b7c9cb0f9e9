//! TLS keys that no CA has signed, and their owners.

use std::{collections::BTreeMap, fmt, net::IpAddr, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{HostId, ids::InvalidId, time::WallTime};

/// How long a user's key stays valid. This outlasts an STS outage of several hours, while a lost
/// laptop's key expires by the next day.
pub const USER_KEY_TTL_MS: u64 = 12 * 60 * 60 * 1000;

/// The SHA-256 of a public key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct KeyId(pub [u8; 32]);

impl fmt::Display for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for KeyId {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let invalid = || InvalidId {
            kind: "key",
            value: text.into(),
            problem: "must be 64 hexadecimal digits",
        };
        if text.len() != 64 || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).map_err(|_| invalid())?;
        }
        Ok(Self(bytes))
    }
}

impl TryFrom<String> for KeyId {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

impl From<KeyId> for String {
    fn from(key: KeyId) -> Self {
        key.to_string()
    }
}

/// The verified owner of a key. Each host derives names and roles from this with its own
/// configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Owner {
    /// The agent of a host.
    Host {
        host: HostId,
        /// The only source address from which the key is accepted.
        address: IpAddr,
    },
    /// An AWS IAM role or user.
    Aws {
        /// The partition in the ARN, such as `aws`.
        partition: String,
        /// The account id.
        account: String,
        /// False for a user.
        is_role: bool,
        /// The role or user name, without its path.
        name: String,
        /// For the audit trail only: the caller chooses it.
        session: String,
        /// Whether the hosts are in the same account.
        is_local: bool,
    },
    /// A CI job with an OIDC token.
    Token {
        issuer: String,
        /// The claims used for role mapping and the audit trail.
        claims: BTreeMap<String, String>,
    },
}

impl Owner {
    /// The host, if the owner is an agent.
    #[must_use]
    pub fn host(&self) -> Option<&HostId> {
        if let Self::Host { host, .. } = self { Some(host) } else { None }
    }

    /// Identifies the host, IAM principal or token issuer. All keys that one caller can register
    /// have the same origin.
    #[must_use]
    pub fn origin(&self) -> (&str, &str) {
        match self {
            Self::Host { host, .. } => ("", host.as_str()),
            Self::Aws { account, name, .. } => (account, name),
            Self::Token { issuer, .. } => (issuer, ""),
        }
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Host { host, address } => write!(f, "host {host} at {address}"),
            Self::Aws { partition, account, is_role: true, name, session, .. } => {
                write!(f, "arn:{partition}:sts::{account}:assumed-role/{name}/{session}")
            }
            Self::Aws { partition, account, name, .. } => {
                write!(f, "arn:{partition}:iam::{account}:user/{name}")
            }
            Self::Token { issuer, claims } => {
                write!(f, "a token of {issuer}")?;
                claims.iter().try_for_each(|(name, value)| write!(f, ", {name} = {value:?}"))
            }
        }
    }
}

/// The result of verifying a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verified {
    pub owner: Owner,
    /// The time of verification.
    pub at: WallTime,
}

impl Verified {
    /// Whether the verification is still valid. Host keys never expire.
    #[must_use]
    pub fn is_valid(&self, now: WallTime) -> bool {
        self.owner.host().is_some() || self.is_recent(now)
    }

    pub(crate) fn is_recent(&self, now: WallTime) -> bool {
        now.0 < self.at.0.saturating_add(USER_KEY_TTL_MS)
    }
}
