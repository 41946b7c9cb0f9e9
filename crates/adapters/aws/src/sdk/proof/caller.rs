//! Parses the identity that STS returns, and matches it against an instance.

use std::fmt;

use model::HostId;
use serde::Deserialize;

use super::Refusal;

/// The identity that signed a proof.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    /// The partition in the ARN, such as `aws` or `aws-cn`.
    pub partition: String,
    /// The 12-digit account id.
    pub account: String,
    pub principal: Principal,
}

/// An IAM user or role. Names can be reused after deletion; ids cannot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// An assumed-role session.
    Role {
        /// The role's name, without its path.
        name: String,
        /// The role's id: `AROA…`.
        id: String,
        /// The session name. EC2 sets it to the instance id, but **any other principal that can
        /// assume the role can choose it**.
        session: String,
    },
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

/// The reason why a caller is not the expected instance.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityMismatch {
    /// The caller is in another account.
    #[error("it is in account {theirs}, but this host is in {ours}")]
    Account { theirs: String, ours: String },
    /// The caller does not have this host's role.
    #[error(
        "it is {theirs}, and this host has {ours}; a role that was deleted and recreated is a different role"
    )]
    Role { theirs: String, ours: String },
    /// The session name is not an instance id, so EC2 did not create the session.
    #[error("its session is named {0:?}, but an instance's session is named after its instance id")]
    Session(String),
    /// The caller is another instance.
    #[error("it is {theirs}, and not {expected}")]
    Instance { theirs: String, expected: HostId },
}

impl Caller {
    /// Whether this is a session of the role with this id.
    #[must_use]
    pub fn has_role(&self, role: &str) -> bool {
        matches!(&self.principal, Principal::Role { id, .. } if id == role)
    }

    /// Checks that the caller has the account and role of the verifier (`own`), and a session named
    /// `expected`.
    ///
    /// **This alone is not enough to admit a host.** Any principal that can assume the role can
    /// name its session after any instance. The verifier must also check with
    /// `DescribeInstances` that the instance is running and has the fleet's tags, that the
    /// connection comes from its address, and that no other key was admitted for it. The role's
    /// trust policy must allow only `ec2.amazonaws.com`.
    ///
    /// # Errors
    /// The identity does not match.
    pub fn check_instance(&self, expected: &HostId, own: &Self) -> Result<(), IdentityMismatch> {
        if (&self.partition, &self.account) != (&own.partition, &own.account) {
            let account = |caller: &Self| format!("{} in {}", caller.account, caller.partition);
            return Err(IdentityMismatch::Account { theirs: account(self), ours: account(own) });
        }
        let session = match (&self.principal, &own.principal) {
            (Principal::Role { id, session, .. }, Principal::Role { id: ours, .. })
                if id == ours =>
            {
                session
            }
            (theirs, ours) => {
                return Err(IdentityMismatch::Role {
                    theirs: theirs.to_string(),
                    ours: ours.to_string(),
                });
            }
        };
        if !is_instance(session) {
            return Err(IdentityMismatch::Session(session.clone()));
        }
        if session != expected.as_str() {
            return Err(IdentityMismatch::Instance {
                theirs: session.clone(),
                expected: expected.clone(),
            });
        }
        Ok(())
    }

    /// Parses an STS response. Returns `None` if it is malformed, and an error if the caller is
    /// neither a user nor a role.
    pub(super) fn read(body: &[u8], partition: &str) -> Option<Result<Self, Refusal>> {
        let Envelope { response: Response { result, metadata } } =
            serde_json::from_slice(body).ok()?;
        tracing::debug!(request = metadata.request_id, "STS says who signed a proof");
        let CallerIdentity { account, arn, user_id } = result;
        let is_account = account.len() == 12 && account.bytes().all(|byte| byte.is_ascii_digit());
        let (service, resource) =
            arn.strip_prefix(&format!("arn:{partition}:"))?.split_once("::")?;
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
    let (id, id_session) = user_id.split_once(':')?;
    let is_valid = is_name(name) && is_name(session) && session == id_session && is_id(id, "AROA");
    is_valid.then(|| Principal::Role { name: name.into(), id: id.into(), session: session.into() })
}

fn user(path: &str, id: &str) -> Option<Principal> {
    let name = path.rsplit('/').next()?;
    (is_name(name) && is_id(id, "AIDA"))
        .then(|| Principal::User { name: name.into(), id: id.into() })
}

/// Whether `text` is a valid IAM name.
fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    (1..=64).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn is_id(text: &str, kind: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
    text.starts_with(kind) && (16..=128).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Matches `^i-[0-9a-f]{8,17}$`. Stricter than [`crate::is_instance_id`], because session names are
/// untrusted.
fn is_instance(session: &str) -> bool {
    let is_allowed = |rest: &str| {
        (8..=17).contains(&rest.len())
            && rest.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    session.strip_prefix("i-").is_some_and(is_allowed)
}

// Missing and duplicate fields are errors. Unknown fields are ignored, because AWS adds them
// without a new API version.

#[derive(Deserialize)]
struct Envelope {
    #[serde(rename = "GetCallerIdentityResponse")]
    response: Response,
}

#[derive(Deserialize)]
struct Response {
    #[serde(rename = "GetCallerIdentityResult")]
    result: CallerIdentity,
    #[serde(rename = "ResponseMetadata")]
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CallerIdentity {
    account: String,
    arn: String,
    user_id: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    request_id: String,
}
