//! The stored form of a service, which is flat. The order of its fields is part of the format.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ApplicationName, Fence, HostId, JobName, Policy, Release, ReleaseId, Revision, RolloutId,
    fleet::{
        Adoption, ChannelState, Contract, DataHost, Database, Job, JobLinks, MigrationLock,
        Migrations, Operator, Quarantine, Removal, Retreat, Rollout, Secrets, Service, Submission,
        Trail, database::state::DatabaseState, jobs::state::Jobs, presence::Presence,
        releases::Releases, rollout::state::Rollouts, upgrade_lock::state::Overlaps,
    },
};

/// A [`Service`] as snapshots and backups store it. Its parts document the fields.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct StoredService {
    pub changed: Revision,
    pub policy: Policy,
    pub rollouts: BTreeMap<RolloutId, Arc<Rollout>>,
    pub active: Option<RolloutId>,
    pub next: Option<RolloutId>,
    pub completed: Vec<Release>,
    pub quarantine: BTreeMap<ReleaseId, Quarantine>,
    pub migrations: BTreeMap<ReleaseId, Arc<Migrations>>,
    pub migration_lock: Option<MigrationLock>,
    pub mixed: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub channels: BTreeMap<String, ChannelState>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<ReleaseId, Arc<Vec<Submission>>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub git_revs: BTreeMap<ReleaseId, String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub overlapped: BTreeSet<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stops_first: Option<RolloutId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Operator>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub database: Database,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub contract: Option<Contract>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub allowed_level: u32,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub retreats: BTreeMap<ReleaseId, Retreat>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub ahead: BTreeSet<ReleaseId>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_restored: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub secrets: Secrets,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Arc<Adoption>>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_removed: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_owner: Option<ApplicationName>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<HostId, Removal>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<JobName, Arc<Job>>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unreported_job_hosts: BTreeSet<HostId>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub trail: Trail,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub owned_since: Option<RolloutId>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub folder_lists: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub unsettled: BTreeSet<ReleaseId>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub broken: BTreeSet<ReleaseId>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub database_since: Option<Fence>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub former_owner: Option<ApplicationName>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub kept: Option<Arc<crate::fleet::Summary>>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub removed_adoption: Option<Fence>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub job_links: BTreeMap<JobName, JobLinks>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub data_host: Option<DataHost>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub data_receipt: Option<crate::fleet::DataReceipt>,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub old_pushes: Arc<BTreeMap<ReleaseId, crate::fleet::PushRecord>>,
}

/// Maps each private field of a part to its field in [`StoredService`].
macro_rules! stored_as {
    ($part:ident { $($field:ident: $stored:ident),+ $(,)? }) => {
        impl $part {
            pub(in crate::fleet) fn load(stored: &mut $crate::fleet::StoredService) -> Self {
                Self { $($field: std::mem::take(&mut stored.$stored)),+ }
            }

            pub(in crate::fleet) fn store(self, stored: &mut $crate::fleet::StoredService) {
                $(stored.$stored = self.$field;)+
            }
        }
    };
}
pub(in crate::fleet) use stored_as;

impl From<StoredService> for Service {
    fn from(mut stored: StoredService) -> Self {
        Self {
            rollouts: Rollouts::load(&mut stored),
            releases: Releases::load(&mut stored),
            database: DatabaseState::load(&mut stored),
            jobs: Jobs::load(&mut stored),
            presence: Presence::load(&mut stored),
            overlaps: Overlaps::load(&mut stored),
            changed: stored.changed,
            policy: stored.policy,
            trail: stored.trail,
            data_host: stored.data_host,
            data_receipt: stored.data_receipt,
            secrets: stored.secrets,
            adoption: stored.adoption,
            allowed_level: stored.allowed_level,
        }
    }
}

impl From<Service> for StoredService {
    fn from(service: Service) -> Self {
        let Service { changed, policy, secrets, adoption, trail, allowed_level, .. } = service;
        let mut stored =
            Self { changed, policy, secrets, adoption, trail, allowed_level, ..Self::default() };
        stored.data_host = service.data_host;
        stored.data_receipt = service.data_receipt;
        service.rollouts.store(&mut stored);
        service.releases.store(&mut stored);
        service.database.store(&mut stored);
        service.jobs.store(&mut stored);
        service.presence.store(&mut stored);
        service.overlaps.store(&mut stored);
        stored
    }
}

#[cfg(test)]
impl Service {
    /// Sets up a state that would take a test many commands.
    pub(crate) fn edit(&mut self, edit: impl FnOnce(&mut StoredService)) {
        let mut stored = std::mem::take(self).into();
        edit(&mut stored);
        *self = stored.into();
    }
}
