//! Checks promises P19 (gates) and P20 (alarms). The checks keep their own record of approvals,
//! overrides, rollbacks and the freeze, and never read the fleet's.

mod alarms;
mod holds;
mod lineage;
mod passing;
mod recovery;
mod requests;
mod waves;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{Event, Fleet, Rollout, Service},
    planner::{Hold, Plan, WindowReading},
    policy::{FREEZE, Gate, GatePoint},
};

use super::{Gates, PlanTime, Planning, sources::window_at};
use crate::{
    SimTime,
    invariants::{AppliedEntry, Verdict},
};

/// The history that the checks need.
#[derive(Clone, Default)]
pub(super) struct Record {
    is_frozen: bool,
    banned: BTreeSet<String>,
    histories: BTreeMap<ServiceName, lineage::ReleaseHistory>,
    rollouts: BTreeMap<(ServiceName, RolloutId), RolloutRecord>,
    /// The proposer and sequence of each request, to ignore duplicates.
    requests: BTreeSet<(String, u64)>,
    /// The holds whose remedies have been tried, with their rollout's number of waves.
    checked_holds: BTreeSet<(Hold, u32)>,
}

#[derive(Clone, Default)]
struct RolloutRecord {
    /// By gate: each approver, and whether that is an authenticated person other than the pusher.
    approvers: BTreeMap<String, BTreeMap<Option<String>, bool>>,
    overridden: BTreeSet<String>,
    /// The people whose pushes have joined this rollout.
    pushers: BTreeSet<String>,
    has_started: bool,
    /// The wave gates apply to the rollout's current wave, and no host of that wave has begun yet.
    awaits_wave: bool,
    /// When the rollout's latest wave finished soaking.
    soaked_at: SimTime,
    /// The alarms that must stop the rollout when they fire.
    armed_alarms: BTreeSet<String>,
    /// The rollouts that this rollout has superseded, directly or indirectly.
    predecessors: Vec<RolloutId>,
    /// The release that a person wants quarantined once this rollback has completed.
    pending_quarantine: Option<ReleaseId>,
}

impl Record {
    fn rollout(&self, rollout: &Rollout) -> &RolloutRecord {
        &self.rollouts[&(rollout.service.clone(), rollout.id)]
    }

    fn entry(&mut self, service: &ServiceName, id: RolloutId) -> &mut RolloutRecord {
        self.rollouts.entry((service.clone(), id)).or_default()
    }

    fn is_frozen_for(&self, rollout: &Rollout) -> bool {
        self.is_frozen && !self.rollout(rollout).overridden.contains(FREEZE)
    }
}

impl RolloutRecord {
    fn approvals(&self, gate: &Gate) -> usize {
        let approvers = self.approvers.get(&gate.name).into_iter().flat_map(BTreeMap::values);
        approvers.filter(|is_independent| **is_independent || gate.self_approval).count()
    }
}

impl Gates {
    /// Checks a log entry that was decided at `moment`, and applied at `at`.
    pub(crate) fn on_entry(
        &mut self,
        applied: &AppliedEntry<'_>,
        moment: PlanTime,
        at: SimTime,
    ) -> Verdict {
        // Each check also updates the record, even if another's violation is excused.
        let verdicts = [
            self.check_request(applied),
            self.check_quarantines(applied),
            self.check_gates_passed(applied, moment, at),
            self.check_release_history(applied),
        ];
        verdicts.into_iter().collect()
    }

    /// Checks a plan for the latest state of the fleet.
    pub(crate) fn check_plan(
        &mut self,
        fleet: &Fleet,
        planning: &Planning<'_>,
        plan: &Plan,
    ) -> Verdict {
        waves::check(fleet, planning, plan)?;
        self.check_holds(fleet, planning, plan)?;
        if !plan.mutations.is_empty() {
            return Ok(());
        }
        self.check_unused_grants(fleet, planning.moment)?;
        self.check_no_alarm_is_ignored(fleet, planning.moment)
    }
}

fn require(condition: bool, promise: &'static str, text: impl FnOnce() -> String) -> Verdict {
    if condition { Ok(()) } else { Err((promise, text())) }
}

/// The events of the latest entry, in order.
fn new_events(fleet: &Fleet) -> Vec<&Event> {
    let latest = fleet.events.iter().rev().take_while(|event| event.revision == fleet.revision);
    let mut events: Vec<&Event> = latest.map(|event| -> &Event { event }).collect();
    events.reverse();
    events
}

/// The rollout, and those of other services that belong to the same push or the same downtime.
fn linked_rollouts<'a>(
    fleet: &'a Fleet,
    rollout: &'a Rollout,
) -> impl Iterator<Item = &'a Rollout> {
    // Each service has its own secrets, so the targets of one release can differ in their version.
    let release = |rollout: &'a Rollout| rollout.target.as_ref().map(|target| &target.id);
    let others = fleet.services.values().filter_map(Service::active).filter(move |it| {
        // A joint push stops nothing while it is queued in one of its services.
        let is_queued = it.joint.iter().any(|name| fleet.services[name].next_id() == Some(it.id));
        let shares_downtime = it.downtime.requested
            && rollout.downtime.requested
            && release(it) == release(rollout)
            && fleet.services[&rollout.service].database().partners.contains(&it.service)
            && !is_queued;
        it.service != rollout.service
            && (shares_downtime || it.id == rollout.id && rollout.joint.contains(&it.service))
    });
    others.chain([rollout])
}

fn is_down(fleet: &Fleet, rollout: &Rollout) -> bool {
    linked_rollouts(fleet, rollout).any(|it| fleet.services[&it.service].is_down())
}

fn is_closed(gate: &Gate, moment: PlanTime) -> bool {
    gate.window
        .as_ref()
        .is_some_and(|window| !matches!(window_at(window, moment.at), WindowReading::Open { .. }))
}

/// Finds a start gate whose closed window blocks the service's scheduled `bin/contract`, among all
/// services that share its database. Services that have changed since the plan are ignored.
fn closed_contract_gate<'a>(
    fleet: &'a Fleet,
    name: &ServiceName,
    moment: PlanTime,
) -> Option<&'a Gate> {
    let service = &fleet.services[name];
    service.contract().filter(|contract| !contract.requested)?;
    let sharing =
        service.database().partners.iter().map(|partner| &fleet.services[partner]).chain([service]);
    let mut gates = sharing
        .filter(|service| service.changed <= moment.revision)
        .flat_map(|service| &service.policy.gates);
    gates.find(|gate| gate.at == GatePoint::Start && is_closed(gate, moment))
}
