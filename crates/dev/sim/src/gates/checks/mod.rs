//! Checks promises P19 (gates) and P20 (alarms). The checks keep their own record of approvals, overrides, rollbacks
//! and the freeze, and never read the fleet's.

mod alarms;
mod holds;
mod lineage;
mod passing;
mod requests;
mod waves;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{Event, Fleet, Rollout, Service},
    planner::{Hold, Plan, WindowReading},
    policy::{FREEZE, Gate, GatePoint},
};

use super::{Gates, Moment, Planning, sources::window_at};
use crate::{
    SimTime,
    invariants::{Applied, Verdict},
};

/// The history that the checks need.
#[derive(Default)]
pub(super) struct Record {
    is_frozen: bool,
    banned: BTreeSet<String>,
    lineages: BTreeMap<ServiceName, lineage::Lineage>,
    rollouts: BTreeMap<(ServiceName, RolloutId), RolloutRecord>,
    /// The proposer and sequence of each request, to ignore duplicates.
    requests: BTreeSet<(String, u64)>,
    /// The holds whose remedies have been tried, with their rollout's number of waves.
    tried: BTreeSet<(Hold, u32)>,
}

#[derive(Default)]
struct RolloutRecord {
    /// By gate: each approver, and whether that is an authenticated person other than the pusher.
    approvers: BTreeMap<String, BTreeMap<Option<String>, bool>>,
    overridden: BTreeSet<String>,
    /// The people whose pushes have joined it.
    pushers: BTreeSet<String>,
    has_started: bool,
    /// No host has begun in its current wave, to which the wave gates apply.
    awaits_wave: bool,
    /// When its latest wave had soaked.
    soaked: SimTime,
    /// The alarms that must stop it when they fire.
    guards: BTreeSet<String>,
    /// The rollouts that it has taken over from, directly or not.
    predecessors: Vec<RolloutId>,
    /// The release that a person wants quarantined once this rollback has completed.
    quarantines: Option<ReleaseId>,
}

impl Record {
    fn of(&self, rollout: &Rollout) -> &RolloutRecord {
        &self.rollouts[&(rollout.service.clone(), rollout.id)]
    }

    fn entry(&mut self, service: &ServiceName, id: RolloutId) -> &mut RolloutRecord {
        self.rollouts.entry((service.clone(), id)).or_default()
    }

    fn freezes(&self, rollout: &Rollout) -> bool {
        self.is_frozen && !self.of(rollout).overridden.contains(FREEZE)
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
    pub(crate) fn on_entry(&mut self, applied: &Applied<'_>, moment: Moment, at: SimTime) -> Verdict {
        self.check_request(applied)?;
        self.check_quarantines(applied)?;
        self.check_passing(applied, moment, at)?;
        self.follow_lineage(applied)
    }

    /// Checks a plan for the latest state of the fleet.
    pub(crate) fn planned(&mut self, fleet: &Fleet, planning: &Planning<'_>, plan: &Plan) -> Verdict {
        waves::check(fleet, planning, plan)?;
        self.check_holds(fleet, planning, plan)?;
        if !plan.acts.is_empty() {
            return Ok(());
        }
        self.check_unused_grants(fleet, planning.moment)?;
        self.check_no_alarm_is_ignored(fleet, planning.moment)
    }
}

fn require(holds: bool, promise: &'static str, text: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err((promise, text())) }
}

/// The events of the latest entry, in order.
fn new_events(fleet: &Fleet) -> Vec<&Event> {
    let latest = fleet.events.iter().rev().take_while(|event| event.revision == fleet.revision);
    let mut events: Vec<&Event> = latest.map(|event| -> &Event { event }).collect();
    events.reverse();
    events
}

/// The rollout, and those of other services that belong to the same push or the same downtime.
fn linked_rollouts<'a>(fleet: &'a Fleet, rollout: &'a Rollout) -> impl Iterator<Item = &'a Rollout> {
    // Each service has its own secrets, so the targets of one release can differ in their version.
    let release = |rollout: &'a Rollout| rollout.target.as_ref().map(|target| &target.id);
    let others = fleet.services.values().filter_map(Service::active).filter(move |it| {
        let shares_downtime =
            it.downtime.requested && rollout.downtime.requested && release(it) == release(rollout);
        it.service != rollout.service
            && (shares_downtime || it.id == rollout.id && rollout.joint.contains(&it.service))
    });
    others.chain([rollout])
}

fn is_down(fleet: &Fleet, rollout: &Rollout) -> bool {
    linked_rollouts(fleet, rollout).any(|it| fleet.services[&it.service].is_down())
}

fn is_closed(gate: &Gate, moment: Moment) -> bool {
    gate.window
        .as_ref()
        .is_some_and(|window| !matches!(window_at(window, moment.at), WindowReading::Open { .. }))
}

/// A start gate on the service's database whose window holds a timed contract. Policies newer than the plan do not
/// count.
fn closed_contract_gate<'a>(fleet: &'a Fleet, name: &ServiceName, moment: Moment) -> Option<&'a Gate> {
    let service = &fleet.services[name];
    service.contract.as_ref().filter(|contract| !contract.requested)?;
    let sharing = service.database.partners.iter().map(|partner| &fleet.services[partner]).chain([service]);
    let mut gates = sharing
        .filter(|service| service.changed <= moment.revision)
        .flat_map(|service| &service.policy.gates);
    gates.find(|gate| gate.at == GatePoint::Start && is_closed(gate, moment))
}
