//! What the host machine remembers over restarts of the agent and of the host. Observations are no part of it.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{Batches, Phase, ReportId, Sides, Step, change::WayBack};
use crate::{
    Fence, Incarnation, Policy, Release, ReleaseId, Revision,
    fleet::{COMPLETED_KEPT, Order, PhaseKind, Report, ServiceAssignment},
};

/// Releases whose migration is remembered, for the case that the cluster forgets it in a recovery.
const MIGRATIONS_KEPT: usize = 64;

/// The durable memory of one service on one host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Ledger {
    /// The release last in soaked service: what is started after a reboot.
    pub serving: Option<Release>,
    /// Those before it, oldest first, as far back as `rollback` goes.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub served_before: VecDeque<ReleaseId>,
    /// It was started again outside a change, and has not been in service since: it is joined without asking.
    pub returning: bool,
    /// How to wait, as the fleet said last.
    pub policy: Policy,
    /// The newest grant that was begun.
    pub fence: Option<Fence>,
    /// The change under way.
    pub change: Option<Change>,
    /// Which side serves and what is left on the other; none while side B is not in use.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sides: Option<Sides>,
    /// The last migration granted to this host.
    pub migration: Option<MigrationNote>,
    /// The grants of migrations before that, oldest first: one for each release, and no more than are needed after a recovery.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub migrated_before: VecDeque<(Fence, Release)>,
    /// Reports that the fleet has not answered yet, in order.
    pub reports: VecDeque<Unanswered>,
    /// The last report's name.
    pub last_report: ReportId,
}

impl Ledger {
    /// The newest incarnation that this host has obeyed here.
    #[must_use]
    pub fn obeyed(&self) -> Option<Incarnation> {
        let change = self.change.as_ref().map(|change| change.fence);
        let migration = self.migration.as_ref().map(|note| note.fence);
        [self.fence, change, migration].into_iter().flatten().max().map(|fence| fence.incarnation)
    }

    /// The release that may be started after a reboot when nothing can be recorded: the one that served, unless a change or a drain is under way.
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

    /// Replaces the release in service, and remembers the old one.
    pub(super) fn serve(&mut self, release: Option<Release>) {
        let Some(before) = std::mem::replace(&mut self.serving, release) else { return };
        self.served_before.retain(|id| *id != before.id);
        self.served_before.push_back(before.id);
        if COMPLETED_KEPT < self.served_before.len() {
            self.served_before.pop_front();
        }
    }

    /// The releases that this host has served, serves, or is changing to.
    pub fn ran(&self) -> impl Iterator<Item = &ReleaseId> {
        let changing = self.change.iter().flat_map(|change| [&change.from, &change.goal]).flatten();
        self.served_before.iter().chain(self.serving.iter().chain(changing).map(|release| &release.id))
    }

    /// Puts a new migration in the place of the one noted, which is remembered.
    pub(super) fn note(&mut self, note: MigrationNote) {
        if let Some(before) = self.migration.replace(note) {
            self.migrated_before.push_back((before.fence, before.release));
        }
        let now = self.migration.as_ref().map(|note| &note.release.id);
        let mut seen: BTreeSet<_> = now.cloned().into_iter().collect();
        let newest =
            self.migrated_before.drain(..).rev().filter(|(_, release)| seen.insert(release.id.clone()));
        let mut kept: VecDeque<_> = newest.take(MIGRATIONS_KEPT - 1).collect();
        kept.make_contiguous().reverse();
        self.migrated_before = kept;
    }

    /// The last migration that was granted to this host, for the fleet.
    #[must_use]
    pub fn migrated(&self) -> Option<(Fence, Release)> {
        self.migration.as_ref().map(|note| (note.fence, note.release.clone()))
    }
}

/// A change under way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// Its grant.
    pub fence: Fence,
    /// The release to end with; none: nothing is to run.
    pub goal: Option<Release>,
    /// What the host had.
    pub from: Option<Release>,
    /// Whether `from` may be started again.
    pub fallback: bool,
    /// Stay out once stopped, until told otherwise.
    pub park: bool,
    /// How far it is.
    pub phase: Phase,
    /// How long the present wait had lasted when this was written.
    pub elapsed: Duration,
    /// How long it will have lasted when the drain is over at the latest, by the balancer's account.
    #[serde(default, rename = "drained_by", skip_serializing_if = "Option::is_none")]
    pub drain_limit: Option<Duration>,
    /// The phase that was reported last.
    pub told: PhaseKind,
    /// How often the host was frozen in the present wait.
    #[serde(default)]
    pub frozen: Freezes,
    /// The order of its steps.
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// The grant of a process that joins again without a start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejoins: Option<Fence>,
    /// It is done only when the new release has outlived the old process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
    /// Its progress through the instances; none if they change together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batches: Option<Batches>,
    /// It suspends the service for a system change, and is not reported to the fleet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub for_system: bool,
}

impl Change {
    /// Whether it rests for a maintenance that is over, as an assignment of this revision says: its slot was taken from it, nobody
    /// wants it out any more, and no other grant says what to do instead.
    pub(super) fn rests_for_nothing(&self, revision: Revision, assigned: &ServiceAssignment) -> bool {
        let newer = self.fence.revision <= revision;
        self.phase == Phase::Parked
            && newer
            && assigned.change.is_none()
            && !assigned.parked
            && !self.for_system
    }

    /// Whether the host could not go back.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        matches!(self.phase, Phase::Stuck { .. })
    }

    /// The grant under which the process runs that it is about.
    pub(super) fn under(&self) -> Fence {
        self.rejoins.unwrap_or(self.fence)
    }

    /// The fence that its processes must run under. None in a rollback in batches, where untouched instances keep an older one.
    pub(super) fn required_fence(&self) -> Option<Fence> {
        (self.batches.is_none() || self.phase.is_going()).then(|| self.under())
    }

    /// Whether a process may join that is still draining.
    pub(super) fn may_rejoin(&self) -> bool {
        self.rejoins.is_some() || self.batches.is_some() && !self.phase.is_going()
    }

    /// Begins the wait of another phase.
    pub(super) fn enter(&mut self, phase: Phase) {
        (self.phase, self.elapsed) = (phase, Duration::ZERO);
        (self.drain_limit, self.frozen) = (None, Freezes::default());
    }

    /// The fleet's word for a phase of it. To clear the empty side is part of starting there.
    pub(super) fn kind_of(&self, phase: &Phase) -> PhaseKind {
        phase.kind().max(self.order.first())
    }

    /// Whether it lost a new process after joining and drains again, with no old release to restart. An abort would then leave
    /// the other new processes running.
    pub(super) fn must_finish_drain(&self, way_back: WayBack) -> bool {
        matches!(self.phase, Phase::Going { step } if step < Step::Stopping)
            && matches!(self.told, PhaseKind::Joining | PhaseKind::Soaking)
            && self.order.replaces()
            && !way_back.restores()
    }
}

/// How often a host was frozen, and for how long in all.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Freezes {
    /// How often.
    pub times: u32,
    /// How long in all.
    pub length: Duration,
}

/// What was done about a migration grant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MigrationNote {
    /// The grant.
    pub fence: Fence,
    /// The release.
    pub release: Release,
    /// How far it is.
    pub state: MigrationProgress,
    /// How long it had been so when this was written.
    pub elapsed: Duration,
    /// How often the host was frozen while it ran.
    #[serde(default)]
    pub frozen: Freezes,
}

/// How far a migration is, as this host reported it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationProgress {
    /// It may have been started; only the supervisor's record says so.
    Called,
    /// It was seen to be started.
    Started,
    /// Its deadline passed, and it is being stopped.
    Overdue,
    /// Its end was reported.
    Ended,
}

/// A report that waits for its answer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Unanswered {
    /// Its name.
    pub id: ReportId,
    /// What happened.
    pub report: Report,
}

/// A ledger as it lies on disk: tagged with its version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "version", rename_all = "snake_case")]
pub enum Stored {
    /// The first format.
    V1(Box<Ledger>),
    /// The same while side B is in use. An agent that knows one side only would start a second copy, so it must refuse the file.
    V2(Box<Ledger>),
    /// The same during a change in batches. An agent that knows no batches would stop instances that have not drained.
    V3(Box<Ledger>),
}

impl From<Ledger> for Stored {
    fn from(ledger: Ledger) -> Self {
        let overlaps = ledger.change.as_ref().is_some_and(|change| !change.order.replaces());
        if ledger.change.as_ref().is_some_and(|change| change.batches.is_some()) {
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
            Stored::V1(ledger) | Stored::V2(ledger) | Stored::V3(ledger) => *ledger,
        }
    }
}
