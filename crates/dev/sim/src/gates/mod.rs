//! `--gates` adds gated policies, windows, alarms, operators and checks to the service and system
//! simulations.
//!
//! They use separate random streams, so a seed without `--gates` keeps its scenario.

mod checks;
mod operators;
mod policies;
mod sources;

use std::collections::BTreeSet;

use model::{
    HostId, ReleaseId, Revision, ServiceName,
    planner::{GateWait, Sightings},
};

use self::checks::Record;
pub(crate) use self::{
    operators::{Action, is_manual, operator},
    policies::add_gates,
    sources::Sources,
};
use crate::{
    Coverage, SimTime,
    clock::Clock,
    coverage::{EXCEPTIONS, Group, Names, labels},
};

/// The state of gates in one run.
#[derive(Default)]
pub(crate) struct Gates {
    pub(crate) sources: Sources,
    pub(crate) coverage: Coverage,
    /// The releases that each host has really served.
    pub(crate) served: BTreeSet<(ServiceName, HostId, ReleaseId)>,
    record: Record,
    /// The record when the log was last copied.
    copy: Record,
}

/// The moment at which a leader plans. Windows and alarms are checked as of then, because a plan
/// may be committed much later.
#[derive(Clone, Copy, Default)]
pub(crate) struct PlanTime {
    pub(crate) term: u64,
    pub(crate) at: SimTime,
    /// The last entry that the leader knew.
    pub(crate) revision: Revision,
}

/// A leader that has just planned.
pub(crate) struct Planning<'a> {
    pub(crate) moment: PlanTime,
    pub(crate) clock: Clock,
    pub(crate) sightings: &'a Sightings,
}

impl Gates {
    fn hit_rare(&mut self, name: &'static str) {
        self.coverage.hit(Group::Rare, name);
    }

    fn hit(&mut self, name: &'static str) {
        self.coverage.hit(Group::Gate, name);
    }
}

labels! {
    fn wait_label(GateWait), WAITS:
    GateWait::Frozen { .. } => "hold: frozen",
    GateWait::Approval { has: 0, .. } => "hold: no approval",
    GateWait::Approval { .. } => "hold: too few approvals",
    GateWait::Closed { .. } | GateWait::ContractWindow { .. } => "hold: closed window",
    GateWait::Unreadable { .. } => "hold: unreadable window",
    GateWait::Firing { then: None, .. } => "hold: old alarm",
    GateWait::Firing { .. } => "hold: new alarm",
    GateWait::Unknown { .. } => "hold: unknown alarm",
    GateWait::Watching { .. } => "hold: watching an alarm",
}

/// With at least this many seeds, a coverage gap is a failure.
pub(crate) const MIN_SEEDS: u64 = 500;

/// The required coverage, in both simulations.
pub(crate) const NAMES: Names = &[
    (Group::Gate, WAITS),
    (
        Group::Gate,
        &["passed start", "passed wave", "passed done", "gated downtime", "gated rollback"],
    ),
    (Group::Gate, &["approved", "overridden", "not allowed", "quarantined by a person"]),
    (Group::Gate, &["alarm halts", "alarm rolls back", "new host at a gate"]),
    (Group::Gate, &["plain rollback", "rollback to", "rollback from", "rollback with quarantine"]),
    (Group::Gate, &["repeated rollback", "rollback as a push"]),
    (Group::Gate, &["approver banned", "gates change in a rollout"]),
    (Group::Rare, &["joint rollback", "system rollback", "contract waits for a window"]),
    (Group::Rare, &["alarm during a pause", "inherited alarm", "rolled-back release at a gate"]),
    (Group::Exception, EXCEPTIONS),
];
