//! The part of a service's state that each of its hosts saves, so that a new cluster can adopt it
//! if the log is lost.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, HostId, Incarnation, JobName, Policy, Release, ReleaseId, Revision, ServiceName,
    fleet::{
        Assignment, ChannelState, DataHost, DataReceipt, Edits, Fleet, Floor, Freeze, JobLinks,
        MigrationState, Milestone, Operator, Service, since,
    },
    host::{Ledger, Phase},
    policy::MigratePer,
    secrets::{BatchId, Version},
    system,
};

/// The facts about a service that a host cannot derive from its ledger.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub incarnation: Incarnation,
    pub policy: Policy,
    /// The rollback target, if any, and the last completed release.
    pub completed: Vec<Release>,
    /// The targets of open rollouts.
    pub targets: Vec<Release>,
    /// The first of those rollouts is paused or halted.
    pub is_stalled: bool,
    pub floor: Floor,
    /// The highest generation whose `bin/contract` has succeeded.
    pub contracted: u32,
    pub partners: Vec<ServiceName>,
    /// The releases whose migration a database restore has undone.
    pub undone: BTreeSet<ReleaseId>,
    /// The releases that need a migration which a database restore has undone.
    pub ahead: BTreeSet<ReleaseId>,
    pub secrets: Option<Fence>,
    pub staged_secrets: Edits,
    pub channels: BTreeMap<String, ChannelState>,
    pub is_stopped: bool,
    /// The git revisions of `completed` and `targets`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub git_revs: BTreeMap<ReleaseId, String>,
    #[serde(skip_serializing_if = "crate::is_default")]
    pub safeguards: Safeguards,
}

/// The part of a [`Summary`] that is empty below fleet level 6.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Safeguards {
    /// The fleet level.
    pub level: u32,
    /// The end of the service's trail.
    pub milestone: Option<Milestone>,
    pub freeze: Option<Freeze>,
    /// The quarantined releases, with the start of each reason.
    pub quarantine: BTreeMap<ReleaseId, String>,
    /// The releases whose migration may be running.
    pub unsettled: BTreeSet<ReleaseId>,
    /// The targets whose migration has succeeded.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub migrated: BTreeSet<ReleaseId>,
    /// Where each release in use migrates, if the policy has changed since its first grant.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub migrate_per: BTreeMap<ReleaseId, MigratePer>,
    /// The releases that a migration may have broken.
    pub broken: BTreeSet<ReleaseId>,
    /// When the service left the database of its former application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_since: Option<Fence>,
    pub job_links: BTreeMap<JobName, JobLinks>,
    /// The hosts from which an operator has revoked the secrets.
    pub revoked: BTreeSet<HostId>,
    /// Every value that `persistent` has had in a completed release, as TOML.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub folder_lists: BTreeSet<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_host: Option<DataHost>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_receipt: Option<DataReceipt>,
    /// The release of a contract that has started and not succeeded, unless it is the last
    /// completed one. Recorded from fleet level 8 on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_contract: Option<Release>,
}

/// A summary as a host saves it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Checkpoint {
    pub revision: Revision,
    pub summary: Summary,
    /// The names of the secrets. Their values stay on the hosts.
    pub versions: Vec<Arc<Version>>,
    /// An operator has drained this host.
    pub is_drained: bool,
    /// That drain is for a data transfer. Recorded from fleet level 7 on.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub is_transfer: bool,
    /// The checkpoint was reconstructed from the host's ledger, because an older agent saved no
    /// checkpoint.
    pub is_partial: bool,
}

/// The state of one service that a host has kept from an earlier cluster.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Holdings {
    pub checkpoint: Checkpoint,
    pub running: Option<Release>,
    /// The host is still starting `running`, and has no release to go back to.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub is_starting: bool,
    /// The releases that the host was allowed to start, which proves that their migrations
    /// succeeded (P3).
    pub started: BTreeSet<ReleaseId>,
    /// The host's migration grants.
    pub migrations: Vec<(Fence, Release)>,
    pub is_parked: bool,
    /// Why the host is stuck, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck_reason: Option<String>,
    /// The batches of secrets of which the host has values.
    pub batches: BTreeSet<BatchId>,
}

impl Fleet {
    /// The summary that the hosts of one of this fleet's services save.
    pub(in crate::fleet) fn summary(&self, service: &Service) -> Summary {
        let mut summary = service.summary(self.incarnation);
        if self.level < since::DISK_COMPARISON {
            return Summary { safeguards: Safeguards::default(), ..summary };
        }

        summary.safeguards.level = self.level;
        if self.level >= since::STARTED_CONTRACTS {
            let started =
                service.contract().filter(|contract| contract.state != MigrationState::Never);
            let last = service.last_completed().map(|release| &release.id);
            summary.safeguards.started_contract = started
                .map(|contract| &contract.release)
                .filter(|release| Some(&release.id) != last)
                .cloned();
        }
        self.freeze.checkpoint(&mut summary);
        // No host vouches for the owner of a removed partner, so an adoption must not link it.
        summary.partners.retain(|name| {
            self.services.get(name).is_some_and(|partner| partner.former_owner().is_none())
        });
        summary
    }
}

impl Assignment {
    /// The checkpoint of each service. There are none below fleet level 5.
    pub fn checkpoints(&self) -> impl Iterator<Item = (&ServiceName, Checkpoint)> {
        self.summaries.iter().map(|(name, summary)| {
            let versions =
                self.secrets.get(name).map(|secrets| secrets.versions.clone()).unwrap_or_default();
            let parked_by = self.services.get(name).and_then(|it| it.parked_by.as_ref());
            let is_transfer = parked_by.is_some_and(|by| {
                [Operator::DATA_TRANSFER, Operator::LOST_TRANSFER].contains(&by.name.as_str())
            });
            (
                name,
                Checkpoint {
                    revision: self.revision,
                    summary: summary.clone(),
                    versions,
                    is_drained: parked_by.is_some(),
                    is_transfer: is_transfer && self.level >= since::LOST_TRANSFERS,
                    is_partial: false,
                },
            )
        })
    }
}

impl Checkpoint {
    /// The fleet level that a cluster needs to adopt all of this checkpoint.
    pub fn level(&self) -> u32 {
        self.summary.safeguards.level.max(since::ADOPTION)
    }

    /// The author of the saved drain, in a cluster at `level` that `by` recovers.
    pub(in crate::fleet) fn drained_by(&self, by: &Operator, level: u32) -> Operator {
        if self.is_transfer && level >= since::LOST_TRANSFERS {
            Operator::new(Operator::LOST_TRANSFER, "the cluster was recovered meanwhile")
        } else {
            by.clone()
        }
    }

    /// The checkpoint's place in the history of all clusters.
    #[must_use]
    pub fn position(&self) -> Fence {
        Fence { incarnation: self.summary.incarnation, revision: self.revision }
    }

    /// Whether this checkpoint is newer than `saved`, and differs from it.
    #[must_use]
    pub fn replaces(&self, saved: &Self) -> bool {
        self.position() > saved.position()
            && Self { revision: saved.revision, ..self.clone() } != *saved
    }

    fn partial(fence: Option<Fence>, running: Option<&Release>, policy: Policy) -> Self {
        let summary = Summary {
            incarnation: fence.map(|fence| fence.incarnation).unwrap_or_default(),
            partners: policy.schema_of.iter().cloned().collect(),
            policy,
            completed: running.into_iter().cloned().collect(),
            secrets: running.and_then(|release| release.secrets),
            ..Summary::default()
        };
        let revision = fence.map(|fence| fence.revision).unwrap_or_default();
        Self { revision, summary, is_partial: true, ..Self::default() }
    }
}

impl Holdings {
    /// The holdings of a service, without its secrets.
    #[must_use]
    pub fn of_service(ledger: &Ledger, saved: Option<Checkpoint>) -> Self {
        // During a change, the older schema counts, so that no contract breaks it (P14).
        // Some instances may still run the goal of a change that is reverting or stuck.
        let goal = ledger.change.iter().flat_map(|change| &change.goal);
        let releases = ledger.serving.iter().chain(ledger.front_release()).chain(goal);
        let running = releases.min_by_key(|it| it.generation());
        let change = ledger.change.as_ref().filter(|change| !change.for_system);
        // The fleet has decided that this drained host must not return with its old release.
        let is_withdrawn = change.is_some_and(|it| it.phase == Phase::Parked && it.goal.is_none());
        let level = saved.as_ref().map_or(0, |saved| saved.summary.safeguards.level);
        Self {
            is_starting: level >= since::ADOPTED_STARTS
                && ledger.serving.is_none()
                && running.is_some(),
            checkpoint: saved.unwrap_or_else(|| {
                Checkpoint::partial(ledger.fence, running, ledger.policy.clone())
            }),
            running: if is_withdrawn { None } else { running.cloned() },
            started: ledger.release_history().cloned().collect(),
            migrations: ledger.migrated_before.iter().cloned().chain(ledger.migrated()).collect(),
            is_parked: change.is_some_and(|change| change.park || change.phase == Phase::Parked),
            stuck_reason: change.and_then(|change| match &change.phase {
                Phase::Stuck { failure, .. } => Some(failure.reason.clone()),
                _ => None,
            }),
            batches: BTreeSet::new(),
        }
    }

    /// The holdings of `@system`.
    #[must_use]
    pub fn of_system(ledger: &system::ledger::Ledger, saved: Option<Checkpoint>) -> Self {
        let partial =
            || Checkpoint::partial(ledger.fence(), ledger.current.as_ref(), Policy::default());
        Self {
            checkpoint: saved.unwrap_or_else(partial),
            running: ledger.current.clone(),
            ..Self::default()
        }
    }

    /// Whether the service has had neither a grant nor secrets on this host, and has no data host.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.running.is_none()
            && self.started.is_empty()
            && self.migrations.is_empty()
            && !self.is_parked
            && self.batches.is_empty()
            && self.checkpoint.summary.safeguards.data_host.is_none()
    }
}
