//! P19 and P20. The checks keep their own record of approvals, overrides and the freeze, and never read the fleet's.

mod alarms;
mod holds;
mod passing;
mod requests;
mod waves;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ReleaseId, RolloutId, ServiceName,
    fleet::{Event, Fleet, Rollout, RolloutKind, Service},
    planner::{Hold, Plan},
    policy::{FREEZE, Gate},
};

use super::{Gates, Moment, Planning};
use crate::{
    At,
    invariants::{Applied, Verdict},
};

/// The history that the checks need.
#[derive(Default)]
pub(super) struct Record {
    is_frozen: bool,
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
    has_started: bool,
    /// When its latest wave had soaked.
    soaked: At,
    /// A wave has begun under the present policy's alarms.
    is_watched: bool,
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
    pub(crate) fn applied(&mut self, applied: &Applied<'_>, moment: Moment, at: At) -> Verdict {
        self.check_request(applied)?;
        self.check_quarantines(applied)?;
        self.check_passing(applied, moment, at)
    }

    /// Checks a plan for the latest state of the fleet.
    pub(crate) fn planned(&mut self, fleet: &Fleet, planning: &Planning<'_>, plan: &Plan) -> Verdict {
        waves::check(fleet, planning, plan)?;
        self.check_holds(fleet, planning, plan)?;
        if plan.acts.is_empty() { self.check_no_alarm_is_ignored(fleet, planning.moment) } else { Ok(()) }
    }
}

fn require(holds: bool, promise: &'static str, text: impl FnOnce() -> String) -> Verdict {
    if holds { Ok(()) } else { Err((promise, text())) }
}

/// The events of the latest entry, in order.
fn new_events(fleet: &Fleet) -> Vec<&Event> {
    let mut events: Vec<&Event> = fleet
        .events
        .iter()
        .rev()
        .take_while(|it| it.revision == fleet.revision)
        .map(|it| -> &Event { it })
        .collect();
    events.reverse();
    events
}

/// Whether the rollout returns to a release that has completed before.
fn goes_back(service: &Service, rollout: &Rollout) -> bool {
    match rollout.kind {
        RolloutKind::Rollback | RolloutKind::RollbackOf { .. } => true,
        RolloutKind::Restart => false,
        RolloutKind::Push => {
            !rollout.downtime.requested
                && rollout.target.as_ref().is_some_and(|it| service.completed.contains(it))
        }
    }
}

/// The rollout, and those of other services that belong to the same push or the same downtime.
fn together<'a>(fleet: &'a Fleet, rollout: &'a Rollout) -> impl Iterator<Item = &'a Rollout> {
    let others = fleet.services.values().filter_map(Service::active).filter(|it| {
        let shares_downtime =
            it.downtime.requested && rollout.downtime.requested && it.target == rollout.target;
        it.service != rollout.service
            && (shares_downtime || it.id == rollout.id && rollout.joint.contains(&it.service))
    });
    others.chain([rollout])
}

fn is_down(fleet: &Fleet, rollout: &Rollout) -> bool {
    together(fleet, rollout).any(|it| fleet.services[&it.service].is_down())
}
