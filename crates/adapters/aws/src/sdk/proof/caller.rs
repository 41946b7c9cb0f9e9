//! Whom STS knows by a signature, and whether that is an instance.

use std::fmt;

use model::HostId;
use serde::Deserialize;

use super::Refusal;

/// Who signed a proof.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The part of AWS that the account is in, as ARNs name it: `aws`, `aws-cn`.
    pub partition: String,
    /// The number of the account.
    pub account: String,
    /// Who it is there.
    pub principal: Principal,
}

/// A user or a role. Names can be given again when their owner is deleted; ids cannot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A session of a role.
    Role {
        /// The role's name, without its path.
        name: String,
        /// The role's id: `AROA…`.
        id: String,
        /// The name of the session. EC2 gives it the instance's id; **anybody else who may assume the role chooses it**.
        session: String,
    },
    /// A user.
    User {
        /// The user's name, without its path.
        name: String,
        /// The user's id: `AIDA…`.
        id: String,
    },
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Role { name, id, .. } => write!(f, "role {name} ({id})"),
            Self::User { name, id } => write!(f, "user {name} ({id})"),
        }
    }
}

/// Why somebody is not the instance that is expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Stranger {
    /// Of another account, whatever the role is named.
    #[error("it is in account {theirs}, but this host is in {ours}")]
    Account {
        /// Its account.
        theirs: String,
        /// This host's.
        ours: String,
    },
    /// Not of this host's role.
    #[error(
        "it is {theirs}, and this host has {ours}; a role that was deleted and recreated is a different role"
    )]
    Role {
        /// Who it is.
        theirs: String,
        /// Who this host is.
        ours: String,
    },
    /// The role was not given to it by EC2.
    #[error("its session is named {0:?}, but an instance's session is named after its instance id")]
    Session(String),
    /// Another instance.
    #[error("it is {theirs}, and not {expected}")]
    Instance {
        /// Its id.
        theirs: String,
        /// The one that it should be.
        expected: HostId,
    },
}

impl Caller {
    /// Whether this is a session of the role with this id.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        matches!(&self.principal, Principal::Role { id, .. } if id == role)
    }

    /// Whether this can be the expected instance, by what the verifier itself is (`own`).
    ///
    /// **That is not enough to let it in.** Whoever may assume the role can name a session after any instance, and STS shows no difference. So the
    /// caller must still look with `DescribeInstances` whether the instance runs and has the fleet's tags, whether the connection comes from
    /// its address, and whether no other key was admitted for it. Operators must let `ec2.amazonaws.com` alone assume the role.
    ///
    /// # Errors
    /// It is somebody else.
    pub fn must_be(&self, expected: &HostId, own: &Self) -> Result<(), Stranger> {
        if (&self.partition, &self.account) != (&own.partition, &own.account) {
            let account = |of: &Self| format!("{} in {}", of.account, of.partition);
            return Err(Stranger::Account { theirs: account(self), ours: account(own) });
        }
        let session = match (&self.principal, &own.principal) {
            (Principal::Role { id, session, .. }, Principal::Role { id: ours, .. }) if id == ours => session,
            (theirs, ours) => {
                return Err(Stranger::Role { theirs: theirs.to_string(), ours: ours.to_string() });
            }
        };
        if !is_instance(session) {
            return Err(Stranger::Session(session.clone()));
        }
        if session != expected.as_str() {
            return Err(Stranger::Instance { theirs: session.clone(), expected: expected.clone() });
        }
        Ok(())
    }

    /// What STS answers, if that is one whole document of the form that it has. It can be of somebody who is neither a user nor a role.
    pub(super) fn read(answer: &[u8], partition: &str) -> Option<Result<Self, Refusal>> {
        let Answer { response: Response { result, metadata } } = serde_json::from_slice(answer).ok()?;
        tracing::debug!(request = metadata.request_id, "STS says who signed a proof");
        let Said { account, arn, user_id } = result;
        let is_account = account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
        let (service, resource) = arn.strip_prefix(&format!("arn:{partition}:"))?.split_once("::")?;
        let resource = resource.strip_prefix(&account)?.strip_prefix(':').filter(|_| is_account)?;
        let principal = match (service, resource.split_once('/')) {
            ("sts", Some(("assumed-role", names))) => role(names, &user_id)?,
            ("iam", Some(("user", path))) => user(path, &user_id)?,
            _ => return Some(Err(Refusal::Principal(arn))),
        };
        Some(Ok(Self { partition: partition.to_owned(), account, principal }))
    }
}

fn role(names: &str, user_id: &str) -> Option<Principal> {
    let (name, session) = names.split_once('/')?;
    let (id, again) = user_id.split_once(':')?;
    let is_whole = is_name(name) && is_name(session) && session == again && is_id(id, "AROA");
    is_whole.then(|| Principal::Role { name: name.into(), id: id.into(), session: session.into() })
}

fn user(path: &str, id: &str) -> Option<Principal> {
    let name = path.rsplit('/').next()?;
    (is_name(name) && is_id(id, "AIDA")).then(|| Principal::User { name: name.into(), id: id.into() })
}

/// As IAM takes names.
fn is_name(text: &str) -> bool {
    let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    (1..=64).contains(&text.len()) && text.bytes().all(is_fit)
}

fn is_id(text: &str, kind: &str) -> bool {
    let is_fit = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    text.starts_with(kind) && (16..=128).contains(&text.len()) && text.bytes().all(is_fit)
}

/// `^i-[0-9a-f]{8,17}$`: stricter than what names a host, as this is chosen by strangers.
fn is_instance(session: &str) -> bool {
    let is_fit = |rest: &str| {
        (8..=17).contains(&rest.len()) && rest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    session.strip_prefix("i-").is_some_and(is_fit)
}

// No field may be missing or doubled. Unknown ones are ignored: AWS adds fields without a new API version.

#[derive(Deserialize)]
struct Answer {
    #[serde(rename = "GetCallerIdentityResponse")]
    response: Response,
}

#[derive(Deserialize)]
struct Response {
    #[serde(rename = "GetCallerIdentityResult")]
    result: Said,
    #[serde(rename = "ResponseMetadata")]
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Said {
    account: String,
    arn: String,
    user_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    request_id: String,
}
