//! A service's secrets (fleet level 4): their versions, and the hosts that may have them.
//!
//! Each [`Release`] in a rollout names the version that it runs with. So a host's way back, its ledger and a rollback
//! include the secrets, and a host with another version is not on its target.

mod change;
mod grants;
mod rollback;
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
    secrets::{Assigned, Entries, Entry, Version},
};

/// New values by name. `None` removes a secret.
pub type Edits = BTreeMap<String, Option<Entry>>;

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Secrets {
    /// The version of the last completed release.
    pub current: Option<Fence>,
    /// The current version, and those of open rollouts.
    pub versions: Vec<Arc<Version>>,
    /// The newest version so far.
    pub latest: Option<Fence>,
    /// The changes that the next push of a new release applies.
    pub staged: Edits,
    pub granted: BTreeSet<HostId>,
    /// Every host that declares the service is granted.
    pub all_hosts: bool,
    /// A version that a host runs with, but that a recovery has lost. Older versions may lack secrets.
    pub forgotten: Option<Fence>,
}

/// Why a host cannot start a release with its secrets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum MissingSecrets {
    #[error("waits for a grant of the secrets")]
    Grant,
    #[error("is fetching the secrets")]
    Fetching,
    #[error("cannot get the secrets: {0}")]
    Trouble(String),
    #[error("would get outdated secrets, because the cluster was recovered without their last changes")]
    Outdated,
}

impl Secrets {
    #[must_use]
    pub fn is_granted(&self, host: &HostId) -> bool {
        self.all_hosts || self.granted.contains(host)
    }

    /// Whether any secret was ever set or staged.
    #[must_use]
    pub fn is_used(&self) -> bool {
        self.latest.is_some() || !self.staged.is_empty()
    }

    #[must_use]
    pub fn is_outdated(&self) -> bool {
        self.current < self.forgotten
    }

    /// The secrets of a version in use.
    #[must_use]
    pub fn entries(&self, version: Option<Fence>) -> Entries {
        let found = self.versions.iter().find(|known| Some(known.id) == version);
        found.map(|known| known.entries.clone()).unwrap_or_default()
    }

    /// The changes from the current version to this one.
    #[must_use]
    pub fn edits_of(&self, version: Option<Fence>) -> Edits {
        let (old, new) = (self.entries(self.current), self.entries(version));
        let changed = old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name));
        changed.map(|name| (name.clone(), new.get(name).cloned())).collect()
    }

    #[must_use]
    pub fn assigned(&self, host: &HostId, here: &HostService) -> Assigned {
        let staged = self.staged.iter().filter_map(|(name, entry)| Some((name.clone(), entry.clone()?)));
        Assigned {
            is_granted: self.is_granted(host),
            current: self.current,
            versions: self.versions.clone(),
            staged: staged.collect(),
            held: here.secrets.clone(),
        }
    }

    /// Whether the host has reported all values.
    #[must_use]
    pub fn is_complete_on(&self, host: &HostId, here: &HostService) -> bool {
        self.is_granted(host)
            && self.versions.iter().all(|version| here.secrets.versions.contains(&version.id))
            && self.staged.values().flatten().all(|entry| here.secrets.staged.contains(&entry.batch))
    }

    /// P23: fails unless the host has all secrets that the release runs with.
    pub(crate) fn check(
        &self,
        host: &HostId,
        here: &HostService,
        release: &Release,
    ) -> Result<(), MissingSecrets> {
        match release.secrets {
            version if version < self.forgotten => Err(MissingSecrets::Outdated),
            Some(version) if !here.secrets.versions.contains(&version) => Err(match &here.secrets.trouble {
                _ if !self.is_granted(host) => MissingSecrets::Grant,
                Some(trouble) => MissingSecrets::Trouble(trouble.clone()),
                None => MissingSecrets::Fetching,
            }),
            _ => Ok(()),
        }
    }
}

impl Rollout {
    /// Whether it restarts the service with other secrets. Unlike a plain restart, it can be rolled back.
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
