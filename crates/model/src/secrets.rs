//! The fleet's record of secrets: their names, and the changes that set them. Values never enter
//! the model.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{Fence, ids::InvalidId, time::WallTime};

/// The maximum number of secrets of one service.
pub const MAX_SECRETS: usize = 200;
pub const MAX_NAME_BYTES: usize = 128;
/// The limit on the total size of the names in one change. They are part of a signed call, which
/// must fit in a header.
pub const MAX_NAMES_BYTES: usize = 8 << 10;
pub const MAX_VALUE_BYTES: usize = 64 << 10;
/// The limit on the total size of a service's values, chosen so that they fit in an environment
/// file even when quoted.
pub const MAX_TOTAL_BYTES: usize = 480 << 10;

const RESERVED: [&str; 4] = ["PORT", "NOTIFY_SOCKET", "LISTEN_FDS", "LISTEN_PID"];
const LISTED_NAMES: usize = 10;

/// Whether Deployinator sets this variable itself.
#[must_use]
pub fn is_reserved(name: &str) -> bool {
    RESERVED.contains(&name) || name.starts_with("DEPLOYINATOR_")
}

/// Validates a secret's name.
///
/// # Errors
/// The name is malformed or reserved. The message does not quote a malformed name, which may be a
/// misplaced value.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.len() <= MAX_NAME_BYTES
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if !is_name {
        return Err(format!(
            "a name must have 1 to {MAX_NAME_BYTES} letters, digits or `_`, and not start with a digit"
        ));
    }
    if is_reserved(name) {
        return Err(format!("{name} is set by Deployinator itself"));
    }
    Ok(())
}

/// Validates a secret's value.
///
/// # Errors
/// The value contains a NUL byte or is too large. The message never includes the value.
pub fn check_value(name: &str, value: &str) -> Result<(), String> {
    if value.contains('\0') {
        return Err(format!("the value of {name} contains a NUL byte, which no variable can hold"));
    }
    if value.len() > MAX_VALUE_BYTES {
        return Err(format!("the value of {name} is larger than {} KiB", MAX_VALUE_BYTES >> 10));
    }
    Ok(())
}

/// Joins names for a message, and shortens a long list.
pub fn list(names: impl IntoIterator<Item = impl fmt::Display>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.to_string()).collect();
    match names.split_at_checked(LISTED_NAMES) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

/// The random id of a batch: the values that one command has set. A batch id and a secret's name
/// identify a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct BatchId(Arc<str>);

impl From<u128> for BatchId {
    fn from(random: u128) -> Self {
        Self(format!("{random:032x}").into())
    }
}

impl TryFrom<String> for BatchId {
    type Error = InvalidId;
    fn try_from(value: String) -> Result<Self, InvalidId> {
        if value.len() == 32 && value.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(value.into()));
        }
        Err(InvalidId { kind: "batch", value, problem: "must be 32 hexadecimal digits" })
    }
}

impl FromStr for BatchId {
    type Err = InvalidId;
    fn from_str(value: &str) -> Result<Self, InvalidId> {
        Self::try_from(value.to_owned())
    }
}

impl From<BatchId> for String {
    fn from(id: BatchId) -> Self {
        id.0.to_string()
    }
}

/// The origin of a secret's value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub batch: BatchId,
    pub by: String,
    pub at: WallTime,
}

/// Secrets by name.
pub type Entries = BTreeMap<String, Entry>;

/// All secrets with which a process starts. A version never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// The fence of the log entry that created it.
    pub id: Fence,
    pub entries: Entries,
}

/// The secrets that a host has on disk.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StoredSecrets {
    /// The assigned versions that are complete.
    pub versions: BTreeSet<Fence>,
    /// The staged batches that are complete.
    pub staged: BTreeSet<BatchId>,
    /// Why the host could not get the other assigned secrets.
    #[serde(rename = "trouble")]
    pub fetch_error: Option<String>,
}

/// The secrets that a host must have for one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct AssignedSecrets {
    pub is_granted: bool,
    /// An operator has revoked the grant. Recorded from fleet level 6 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_revoked: bool,
    pub current: Option<Fence>,
    pub versions: Vec<Arc<Version>>,
    pub staged: Entries,
    /// The secrets that this host has on disk, according to the fleet.
    #[serde(rename = "held")]
    pub stored: StoredSecrets,
}

impl AssignedSecrets {
    /// The batch and name of each value. Empty without a grant.
    #[must_use]
    pub fn values(&self) -> BTreeSet<(&BatchId, &String)> {
        let entries = self.versions.iter().flat_map(|version| &version.entries).chain(&self.staged);
        entries.filter(|_| self.is_granted).map(|(name, entry)| (&entry.batch, name)).collect()
    }
}
