//! A service's secrets (fleet level 4): their versions, and the hosts that may have them.
//!
//! Each [`Release`] in a rollout names the version of the secrets that it runs with. A host's
//! revert, its ledger and a rollback therefore cover the secrets too, and a host that runs the
//! right code with another version needs an update.

mod change;
mod grants;
mod rollback;
mod survival;
mod versions;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

pub use self::{change::SecretsChange, grants::SecretsGrant, rollback::RolloutSecrets};
use crate::{
    Fence, HostId, Release,
    fleet::{HostService, Rollout, RolloutKind},
    secrets::{AssignedSecrets, Entries, Entry, Version},
};

/// New values by name. `None` removes a secret.
pub type Edits = BTreeMap<String, Option<Entry>>;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Secrets {
    /// The version of the last completed release.
    current: Option<Fence>,
    /// The current version, and those of open rollouts.
    versions: Vec<Arc<Version>>,
    /// The newest version so far.
    latest: Option<Fence>,
    /// The changes that the next push of a new release applies.
    staged: Edits,
    granted: BTreeSet<HostId>,
    /// Every host that declares the service may have the secrets, even if it is not in `granted`.
    all_hosts: bool,
    /// The newest version that a host runs with, but that was lost when the cluster was recovered.
    /// Versions older than this one may lack secrets.
    #[serde(rename = "forgotten")]
    lost_version: Option<Fence>,
    /// The hosts whose grant an operator has revoked. Recorded from fleet level 6 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    revoked: BTreeSet<HostId>,
}

/// Why a host cannot start a release with its secrets.
#[derive(
    Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error,
)]
#[serde(rename_all = "snake_case")]
pub enum MissingSecrets {
    #[error("waits for a grant of the secrets")]
    Grant,
    #[error("is fetching the secrets")]
    Fetching,
    #[error("cannot get the secrets: {0}")]
    #[serde(rename = "trouble")]
    FetchFailed(String),
    #[error(
        "would get outdated secrets, because the cluster was recovered without their last changes"
    )]
    Outdated,
}

impl Secrets {
    pub fn current(&self) -> Option<Fence> {
        self.current
    }

    pub fn versions(&self) -> &[Arc<Version>] {
        &self.versions
    }

    pub fn staged(&self) -> &Edits {
        &self.staged
    }

    pub fn granted(&self) -> &BTreeSet<HostId> {
        &self.granted
    }

    pub fn is_granted_to_all(&self) -> bool {
        self.all_hosts
    }

    #[must_use]
    pub fn is_granted(&self, host: &HostId) -> bool {
        self.all_hosts || self.granted.contains(host)
    }

    pub fn is_revoked(&self, host: &HostId) -> bool {
        self.revoked.contains(host)
    }

    /// Whether any secret was ever set or staged.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.latest.is_some() || !self.staged.is_empty()
    }

    /// The names of the secrets of the current release, and of open rollouts.
    #[must_use]
    pub fn names_in_use(&self) -> BTreeSet<&String> {
        self.versions.iter().flat_map(|version| version.entries.keys()).collect()
    }

    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.current < self.lost_version
    }

    /// The secrets of a version in use.
    #[must_use]
    pub fn entries(&self, version: Option<Fence>) -> Entries {
        let found = self.versions.iter().find(|known| Some(known.id) == version);
        found.map(|known| known.entries.clone()).unwrap_or_default()
    }

    /// The changes that turn the current version into `version`.
    #[must_use]
    pub fn edits_of(&self, version: Option<Fence>) -> Edits {
        let old = self.entries(self.current);
        let new = self.entries(version);
        let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        changed.map(|name| (name.clone(), new.get(name).cloned())).collect()
    }

    #[must_use]
    pub fn assigned(&self, host: &HostId, host_service: &HostService) -> AssignedSecrets {
        let staged =
            self.staged.iter().filter_map(|(name, entry)| Some((name.clone(), entry.clone()?)));
        AssignedSecrets {
            is_granted: self.is_granted(host),
            is_revoked: self.is_revoked(host),
            current: self.current,
            versions: self.versions.clone(),
            staged: staged.collect(),
            stored: host_service.secrets.clone(),
        }
    }

    /// Whether the host has a grant, and has reported that it stores every version in use and every
    /// staged value.
    #[must_use]
    pub fn is_complete_on(&self, host: &HostId, host_service: &HostService) -> bool {
        self.is_granted(host)
            && self
                .versions
                .iter()
                .all(|version| host_service.secrets.versions.contains(&version.id))
            && self
                .staged
                .values()
                .flatten()
                .all(|entry| host_service.secrets.staged.contains(&entry.batch))
    }

    /// P23: fails unless the host has all secrets that the release runs with.
    pub fn check(
        &self,
        host: &HostId,
        host_service: &HostService,
        release: &Release,
    ) -> Result<(), MissingSecrets> {
        match release.secrets {
            version if version < self.lost_version => Err(MissingSecrets::Outdated),
            Some(version) if !host_service.secrets.versions.contains(&version) => {
                Err(match &host_service.secrets.fetch_error {
                    _ if self.lost_version == Some(version) => MissingSecrets::Outdated,
                    _ if !self.is_granted(host) => MissingSecrets::Grant,
                    Some(error) => MissingSecrets::FetchFailed(error.clone()),
                    None => MissingSecrets::Fetching,
                })
            }
            _ => Ok(()),
        }
    }
}

impl Rollout {
    /// Whether this rollout restarts the service with different secrets. Unlike a plain restart, it
    /// can be rolled back.
    #[must_use]
    pub fn changes_secrets(&self) -> bool {
        self.kind == RolloutKind::Restart
            && self
                .target
                .as_ref()
                .zip(self.before.as_ref())
                .is_some_and(|(new, old)| new.secrets != old.secrets)
    }
}
