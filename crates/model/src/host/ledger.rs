//! The host machine's persistent state, which survives agent restarts and reboots. It contains no
//! observations.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Batches, ChangeStep, Phase, ReportId, Sides, change::RevertPath};
use crate::{
    Fence, Incarnation, Policy, Release, ReleaseId, Revision,
    fleet::{COMPLETED_KEPT, DataReceipt, Order, PhaseKind, Report, ServiceAssignment},
};

/// The number of migrations to remember, in case the cluster loses them in a recovery.
const MIGRATIONS_KEPT: usize = 64;

/// The persistent state of one service on one host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The last release that passed its soak. It is started after a reboot.
    pub serving: Option<Release>,
    /// Earlier releases, oldest first, as far back as `rollback` can go.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub served_before: VecDeque<ReleaseId>,
    /// The service was restarted outside a change and is not in service yet. It joins the balancer
    /// without a grant.
    pub returning: bool,
    /// The policy from the latest assignment.
    pub policy: Policy,
    /// The fence of the newest grant that was begun or declined.
    pub fence: Option<Fence>,
    /// The change in progress.
    pub change: Option<Change>,
    /// `None` while side B is not in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sides: Option<Sides>,
    /// The last migration granted to this host.
    pub migration: Option<MigrationEntry>,
    /// Earlier migration grants, oldest first and one for each release. Used for cluster recovery.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub migrated_before: VecDeque<(Fence, Release)>,
    /// Written when this host last became the service's data host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_receipt: Option<DataReceipt>,
    /// Reports that the fleet has not answered yet, in order.
    pub reports: VecDeque<PendingReport>,
    pub last_report: ReportId,
}

impl Ledger {
    /// The newest cluster incarnation whose grants this host has acted on.
    #[must_use]
    pub fn newest_incarnation(&self) -> Option<Incarnation> {
        let change = self.change.as_ref().map(|change| change.fence);
        let migration = self.migration.as_ref().map(|entry| entry.fence);
        [self.fence, change, migration].into_iter().flatten().max().map(|fence| fence.incarnation)
    }

    /// The release that may be started after a reboot if the ledger is not writable. `None` during
    /// a change or a drain.
    #[must_use]
    pub fn last_served(&self) -> Option<&Release> {
        self.serving.as_ref().filter(|_| self.change.is_none())
    }

    /// Whether no process of the service can be serving, so that any of its settings may change.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_down = |change: &Change| change.order.replaces() && change.phase == Phase::Parked;
        self.other().is_none() && self.change.as_ref().map_or(self.serving.is_none(), is_down)
    }

    /// The release that serves, or that the change in progress is putting in service.
    #[must_use]
    pub fn front_release(&self) -> Option<&Release> {
        match &self.change {
            None => self.serving.as_ref(),
            Some(Change { phase: Phase::Updating { .. } | Phase::Parked, goal, from, .. }) => {
                goal.as_ref().or(from.as_ref())
            }
            Some(change) => change.from.as_ref().or(change.goal.as_ref()),
        }
    }

    /// The releases that this host serves, or is changing between.
    pub fn releases(&self) -> impl Iterator<Item = &Release> {
        self.serving
            .iter()
            .chain(self.change.iter().flat_map(|change| [&change.from, &change.goal]).flatten())
    }

    /// Replaces the release in service, and remembers the old one.
    pub(super) fn serve(&mut self, release: Option<Release>) {
        let Some(before) = std::mem::replace(&mut self.serving, release) else { return };
        self.served_before.retain(|id| *id != before.id);
        self.served_before.push_back(before.id);
        if self.served_before.len() > COMPLETED_KEPT {
            self.served_before.pop_front();
        }
    }

    /// The releases that this host has served, serves, or is changing to.
    pub fn release_history(&self) -> impl Iterator<Item = &ReleaseId> {
        self.served_before.iter().chain(self.releases().map(|release| &release.id))
    }

    /// Records a new migration, and moves the previous one to `migrated_before`.
    pub(super) fn record_migration(&mut self, entry: MigrationEntry) {
        if let Some(mut before) = self.migration.replace(entry) {
            // The whole list must fit in the host's enrolment.
            before.release.retain_jobs(|_| false);
            self.migrated_before.push_back((before.fence, before.release));
        }
        let current = self.migration.as_ref().map(|entry| &entry.release.id);
        let mut seen: BTreeSet<_> = current.cloned().into_iter().collect();
        let newest = self
            .migrated_before
            .drain(..)
            .rev()
            .filter(|(_, release)| seen.insert(release.id.clone()));
        let mut kept: VecDeque<_> = newest.take(MIGRATIONS_KEPT - 1).collect();
        kept.make_contiguous().reverse();
        self.migrated_before = kept;
    }

    /// The fence and release of the last migration granted to this host.
    #[must_use]
    pub fn migrated(&self) -> Option<(Fence, Release)> {
        self.migration.as_ref().map(|entry| (entry.fence, entry.release.clone()))
    }
}

/// A change in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    pub fence: Fence,
    /// The new release. `None` stops the service.
    pub goal: Option<Release>,
    /// The old release, according to the grant.
    pub from: Option<Release>,
    /// Whether `from` may be started again.
    pub fallback: bool,
    /// Stay stopped until the host is admitted again.
    pub park: bool,
    pub phase: Phase,
    /// The time spent in the current step, as of the last checkpoint.
    pub elapsed: Duration,
    /// The value of `elapsed` by which the drain will be over, according to the balancer.
    #[serde(default, rename = "drained_by", skip_serializing_if = "Option::is_none")]
    pub drain_limit: Option<Duration>,
    /// The last phase reported to the fleet.
    #[serde(rename = "told")]
    pub reported_phase: PhaseKind,
    /// The host's stalls during the current step.
    #[serde(default)]
    #[serde(rename = "frozen")]
    pub stalls: Stalls,
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// The fence of a running process that rejoins the balancer without a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejoins: Option<Fence>,
    /// The change completes only after the new release has outlived the old process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
    /// `None` if all instances change together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batches: Option<Batches>,
    /// The change is not reported to the fleet: it suspends the service for a system change, or
    /// stops a copy whose data has moved away.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_system: bool,
}

impl Change {
    /// Whether the host is still parked although its slot was force-released, the maintenance has
    /// ended, and it has no new grant. Always false for an assignment that predates the change.
    pub(super) fn is_parked_without_grant(
        &self,
        revision: Revision,
        assigned: &ServiceAssignment,
    ) -> bool {
        self.phase == Phase::Parked
            && assigned.has_reached(revision, self.fence)
            && assigned.change.is_none()
            && !assigned.parked
            && !self.for_system
    }

    /// Whether the rollback has failed or is not allowed.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        matches!(self.phase, Phase::Stuck { .. })
    }

    /// The fence of the process that the change is putting in service.
    pub(super) fn process_fence(&self) -> Fence {
        self.rejoins.unwrap_or(self.fence)
    }

    /// The fence that the processes must run under. `None` in a batched rollback, where untouched
    /// instances keep an older one.
    pub(super) fn required_fence(&self) -> Option<Fence> {
        (self.batches.is_none() || self.phase.is_updating()).then(|| self.process_fence())
    }

    /// Whether the change may register a target that is still draining.
    pub(super) fn may_rejoin(&self) -> bool {
        self.rejoins.is_some() || (self.batches.is_some() && !self.phase.is_updating())
    }

    /// Enters `phase`, and resets the per-step fields.
    pub(super) fn enter(&mut self, phase: Phase) {
        (self.phase, self.elapsed) = (phase, Duration::ZERO);
        (self.drain_limit, self.stalls) = (None, Stalls::default());
    }

    /// The phase as reported to the fleet. In an overlap, clearing the empty side counts as
    /// starting.
    pub(super) fn kind_of(&self, phase: &Phase) -> PhaseKind {
        phase.kind().max(self.order.first())
    }

    /// Whether the current drain may not be aborted. This is the case if a process of the new
    /// release was lost after the host had joined, and there is no old release to restart. An
    /// abort would leave the new release's remaining processes running.
    pub(super) fn must_finish_drain(&self, revert_path: RevertPath) -> bool {
        matches!(self.phase, Phase::Updating { step } if step < ChangeStep::Stopping)
            && matches!(self.reported_phase, PhaseKind::Joining | PhaseKind::Soaking)
            && self.order.replaces()
            && !revert_path.restores()
    }
}

/// The number and total duration of a host's stalls: periods in which the agent did not run, as in
/// a paused VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stalls {
    pub times: u32,
    pub length: Duration,
}

/// This host's progress on a migration grant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MigrationEntry {
    pub fence: Fence,
    pub release: Release,
    pub state: MigrationProgress,
    /// The time spent in `state`, as of the last checkpoint.
    pub elapsed: Duration,
    /// The host's stalls during the migration.
    #[serde(default)]
    #[serde(rename = "frozen")]
    pub stalls: Stalls,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationProgress {
    /// The migration may have started. Only the supervisor's record can confirm that.
    Called,
    /// The start is confirmed.
    Started,
    /// The migration has timed out and is being stopped.
    Overdue,
    /// The result was reported, or the grant was withdrawn.
    Ended,
}

/// A report that the fleet has not acknowledged yet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PendingReport {
    pub id: ReportId,
    pub report: Report,
}

/// The versioned on-disk format of the ledger.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
pub enum Stored {
    /// The first format.
    V1(Box<Ledger>),
    /// Written while side B is in use. An agent without support for sides would start a second
    /// copy, so it must reject the file.
    V2(Box<Ledger>),
    /// Written during a batched change. An agent without support for batches would stop instances
    /// that have not drained.
    V3(Box<Ledger>),
    /// Written while a release has secrets. An older agent would start it without them.
    V4(Box<Ledger>),
}

impl From<Ledger> for Stored {
    fn from(ledger: Ledger) -> Self {
        let overlaps = ledger.change.as_ref().is_some_and(|change| !change.order.replaces());
        if ledger.releases().any(|release| release.secrets.is_some()) {
            Self::V4(Box::new(ledger))
        } else if ledger.change.as_ref().is_some_and(|change| change.batches.is_some()) {
            Self::V3(Box::new(ledger))
        } else if overlaps || ledger.sides.is_some() {
            Self::V2(Box::new(ledger))
        } else {
            Self::V1(Box::new(ledger))
        }
    }
}

impl From<Stored> for Ledger {
    fn from(stored: Stored) -> Self {
        match stored {
            Stored::V1(ledger) | Stored::V2(ledger) | Stored::V3(ledger) | Stored::V4(ledger) => {
                *ledger
            }
        }
    }
}
