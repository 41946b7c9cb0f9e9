//! Immutable, content-addressed releases.

use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{Fence, definition::Definition, ids::InvalidId};

const UPLOAD_SCHEME: &str = "upload://";

/// A release's id, derived from its content. It is used as a file name in the state directory, so
/// it cannot contain a path separator.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ReleaseId(Arc<str>);

impl ReleaseId {
    /// The start of a directory's id.
    pub const DIRECTORY_PREFIX: &str = "dir-";
    /// The start of a container image's id.
    pub const IMAGE_PREFIX: &str = "img-";

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    #[must_use]
    pub fn is_image(&self) -> bool {
        self.0.starts_with(Self::IMAGE_PREFIX)
    }

    /// The source that a push names after it has uploaded this release.
    #[must_use]
    pub fn upload_source(&self) -> String {
        format!("{UPLOAD_SCHEME}{self}")
    }

    /// The inverse of [`Self::upload_source`].
    #[must_use]
    pub fn from_upload_source(source: &str) -> Option<Self> {
        source.strip_prefix(UPLOAD_SCHEME)?.parse().ok()
    }
}

impl TryFrom<String> for ReleaseId {
    type Error = InvalidId;
    fn try_from(value: String) -> Result<Self, InvalidId> {
        let is_valid = !value.is_empty()
            && value.len() <= 255
            && !value.starts_with('.')
            && value.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.+?=".contains(&b));
        if is_valid {
            return Ok(Self(value.into()));
        }
        Err(InvalidId {
            kind: "release",
            value,
            problem: "must be 1 to 255 letters, digits or -_.+?=, no leading dot",
        })
    }
}

impl std::str::FromStr for ReleaseId {
    type Err = InvalidId;
    fn from_str(value: &str) -> Result<Self, InvalidId> {
        Self::try_from(value.to_owned())
    }
}

impl From<ReleaseId> for String {
    fn from(id: ReleaseId) -> Self {
        id.as_str().to_owned()
    }
}

impl fmt::Display for ReleaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// The progress of staging a release. Unknown values are 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct StageProgress {
    /// The number of parts, such as store paths, fetched so far.
    pub paths_done: u64,
    /// The total number of parts to fetch.
    pub paths: u64,
    /// The number of bytes fetched so far.
    pub bytes_done: u64,
    /// The total number of bytes to fetch.
    pub bytes: u64,
}

/// The description of a release that a push submits and hosts stage.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Release {
    pub id: ReleaseId,
    /// The location to fetch from: a directory, a store path, an archive URL or `upload://ID`.
    /// Only the store interprets it.
    pub source: String,
    /// Whether the release has a migration: `bin/migrate`, or `migrate` in its
    /// `deployinator.toml`.
    pub migrates: bool,
    /// Present if the release's `deployinator.toml` has any table that Deployinator reads, even if
    /// it has no `[schema]`; all fields are then zero. Its presence marks a release whose
    /// tables older agents would ignore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<Schema>,
    /// Present if its `deployinator.toml` defines services, and for every image. Needs fleet level
    /// 4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definition: Option<Arc<Definition>>,
    /// The version of the service's secrets that it runs with. The fleet sets this when it begins
    /// a rollout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<Fence>,
}

/// The schema versions that a release uses and is compatible with.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Schema {
    /// The schema generation that the release declares.
    pub generation: u32,
    /// The oldest generation that still works after `bin/migrate`.
    pub tolerates: u32,
    /// Whether the release has `bin/contract`, after which no older generation works.
    pub contracts: bool,
    #[serde(default, skip_serializing_if = "ContractDigest::is_unknown")]
    pub contract_digest: ContractDigest,
}

/// A digest of the script `bin/contract`, used only for warnings. All values compare as equal,
/// because older agents omit the digest, and their copy of a [`Release`] must still equal the
/// original.
#[derive(Debug, Clone, Copy, Eq, Default, Serialize, Deserialize)]
pub struct ContractDigest(pub Option<u32>);

impl ContractDigest {
    fn is_unknown(&self) -> bool {
        self.0.is_none()
    }
}

impl PartialEq for ContractDigest {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl PartialOrd for ContractDigest {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ContractDigest {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

impl Hash for ContractDigest {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Release {
    #[must_use]
    pub fn with_secrets(&self, secrets: Option<Fence>) -> Self {
        Self { secrets, ..self.clone() }
    }

    /// Whether the two are equal, apart from their secrets.
    #[must_use]
    pub fn has_same_code(&self, other: &Self) -> bool {
        self.id == other.id && self.with_secrets(other.secrets) == *other
    }

    /// The schema generation; 0 without `[schema]`.
    #[must_use]
    pub fn generation(&self) -> u32 {
        self.schema.unwrap_or_default().generation
    }

    /// The oldest generation that still works after its migration.
    #[must_use]
    pub fn tolerates(&self) -> u32 {
        self.schema.unwrap_or_default().tolerates
    }

    #[must_use]
    pub fn has_contract(&self) -> bool {
        self.schema.unwrap_or_default().contracts
    }

    /// Whether the two releases are known to have different scripts as `bin/contract`.
    pub(crate) fn has_other_contract(&self, other: &Self) -> bool {
        let digest = |release: &Self| release.schema?.contract_digest.0;
        digest(self).zip(digest(other)).is_some_and(|(own, other)| own != other)
    }

    /// Whether the release was uploaded, and so exists only on the fleet's hosts.
    #[must_use]
    pub fn is_uploaded(&self) -> bool {
        self.source.starts_with(UPLOAD_SCHEME)
    }
}
