//! What one host is to do: its own view of the fleet, and nothing else.

mod derive;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    Fence, Policy, Release, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{Availability, Operator, Order, Overlap, PhaseKind, Task},
    signature::Signature,
    system::SystemAssignment,
};

/// What one host is to do.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Assignment {
    /// The revision it was made from. A host refuses one that is older than the newest it has seen.
    pub revision: Revision,
    /// Whether the fleet knows the host; otherwise it enrols (again).
    pub enrolled: bool,
    /// The run of its agent that enrolled it last; empty where who tells this does not know. If it is not the present run, the word of another one came
    /// late and took its place: the host enrols again.
    #[serde(default)]
    pub introduced_by: String,
    /// The state directory that it is for: another one under the same name is another host, and not meant.
    #[serde(default)]
    pub state: Option<String>,
    /// Releases of its services that have completed and did not fail later: of those that need not be kept they go last. An older agent that
    /// tells this knows of none.
    #[serde(default)]
    pub completed: BTreeSet<ReleaseId>,
    /// Releases to copy from other hosts in the background, so that they outlive those hosts. No rollout waits for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spares: Vec<(ServiceName, Release)>,
    /// The services for which the fleet has not recorded a `before_migrate` of this host. Empty below fleet level 3, where it cannot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_backup: BTreeSet<ServiceName>,
    /// The schema floors of its services, where above 0.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub floors: BTreeMap<ServiceName, u32>,
    /// The fleet level, from level 3 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub level: u32,
    /// Present if the fleet has recorded that the host takes system releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemAssignment>,
    /// One for each service that it declares, including `@system`.
    pub services: BTreeMap<ServiceName, ServiceAssignment>,
}

/// What one host is to do for one service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceAssignment {
    /// Releases to have staged.
    pub stage: Vec<Release>,
    /// Releases that must not be collected, whichever of the host's services needs them: they share one store.
    pub keep: BTreeSet<ReleaseId>,
    /// The migration to run, if this host has the lock for it.
    pub migrate: Option<MigrationGrant>,
    /// The change to make, if this host has a slot.
    pub change: Option<ChangeGrant>,
    /// A system change holds the service's slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held_by_system: bool,
    /// The release that the fleet believes in soaked service here.
    pub current: Option<Release>,
    /// An operator wants it out of service for maintenance, with a slot or while it waits for one.
    #[serde(default)]
    pub parked: bool,
    /// Who does. An older agent that tells this does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked_by: Option<Operator>,
    /// Who has taken the host out of the sum of those that may be out. An older agent does not say.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded_by: Option<Operator>,
    /// What the fleet believes of its availability.
    pub availability: Availability,
    /// Releases that the fleet believes staged here.
    pub staged: BTreeSet<ReleaseId>,
    /// How to wait.
    pub policy: Policy,
    /// Signatures of the releases that are still to be staged here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<ReleaseId, Vec<Signature>>,
    /// What the fleet believes of the host's two sides; none below the level at which it can be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
}

/// The right to run a release's migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationGrant {
    /// Number of the grant.
    pub fence: Fence,
    /// The release.
    pub release: Release,
    /// Whether this host has reported that it was started.
    pub started: bool,
    /// The program to run.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub step: TaskStep,
}

/// A program to run under the migration lock, and its circumstances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TaskStep {
    /// The program.
    pub task: Task,
    /// Whether this host's `before_migrate` has just succeeded. A host that has one runs no migration or contract otherwise.
    pub backed_up: bool,
    /// For a backup: whether the program after it will raise the floor.
    pub raises_floor: bool,
}

/// The right to be out of service, once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGrant {
    /// Number of the grant.
    pub fence: Fence,
    /// The rollout it is for.
    pub rollout: Option<RolloutId>,
    /// The release wanted; none takes the service away.
    pub to: Option<Release>,
    /// What to go back to when it fails; none leaves the service down.
    pub from: Option<Release>,
    /// Whether `from` may be started again: not when it is quarantined.
    pub fallback: bool,
    /// Leave service and stay out until told otherwise.
    pub park: bool,
    /// Go back now, if something was changed already.
    pub revert: bool,
    /// The phase that the fleet was told last.
    pub phase: PhaseKind,
    /// The order of its steps.
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// The service has not yet run twice at this port: the change is done only when the new release has outlived the old process.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
}

impl Assignment {
    /// Whether the release is below the service's schema floor. A drained host can still have such a release.
    #[must_use]
    pub fn is_below_floor(&self, service: &ServiceName, release: &Release) -> bool {
        self.floors.get(service).is_some_and(|floor| release.generation() < *floor)
    }

    /// Whether the release may run by the floor. `None` for an idle service without a leader, whose floor may have risen.
    #[must_use]
    pub fn meets_floor(&self, service: &ServiceName, release: &Release, is_idle: bool) -> Option<bool> {
        (self.enrolled || !is_idle).then(|| !self.is_below_floor(service, release))
    }

    /// Whether the host has to say again who it is, whose agent's run `by` did so in the entry of `since`: the fleet does not know it, or goes by
    /// what an earlier run said, whose word has come late. What is older than `since` says nothing about it.
    #[must_use]
    pub fn asks_who(&self, by: &str, since: Revision) -> bool {
        let late = !self.introduced_by.is_empty() && self.introduced_by != by;
        since <= self.revision && (!self.enrolled || late)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::{
        Step,
        tests::{Lab, h, id, web},
    };
    use super::*;

    fn of(lab: &Lab) -> (BTreeSet<ReleaseId>, BTreeSet<ReleaseId>) {
        let assignment = lab.fleet.assignment(&h(1));
        (assignment.services[&web()].keep.clone(), assignment.completed)
    }

    #[test]
    fn a_step_of_one_host_concerns_no_other() {
        let mut lab = Lab::serving(3);
        lab.staged("b");
        lab.wave(&[1, 2, 3]);
        let before = lab.fleet.clone();
        lab.grant(2).unwrap();
        lab.begins(2);
        lab.enrol(4);
        assert_eq!(lab.fleet.reassigned_since(&before), [&h(2), &h(4)].into());
    }

    #[test]
    fn the_last_two_that_completed_are_kept_whatever_failed_since() {
        let mut lab = Lab::serving(1);
        lab.completes("b");
        lab.completes("c");
        for bad in ["x", "y"] {
            lab.staged(bad);
            lab.wave(&[1]);
            lab.grant(1).unwrap();
            lab.begins(1);
            assert_eq!(of(&lab).0, [id("b"), id("c"), id(bad)].into(), "while {bad} is rolled out");
            lab.fails(1);
            lab.reverts(1);
            let rollout = lab.active();
            lab.step(Step::Complete { rollout }).unwrap();
        }
        let (keep, completed) = of(&lab);
        assert!(keep.is_superset(&[id("b"), id("c")].into()) && !keep.contains(&id("x")), "{keep:?}");
        assert_eq!(completed, [id("a"), id("b"), id("c")].into(), "what failed goes before them");
    }

    #[test]
    fn what_one_service_collects_is_never_what_another_one_needs() {
        let mut lab = Lab::serving(1);
        let api: ServiceName = "api".parse().unwrap();
        let mut fleet = lab.fleet.clone();
        let service = fleet.services[&web()].clone();
        fleet.services.insert(api.clone(), service);
        let host = Arc::make_mut(fleet.hosts.get_mut(&h(1)).unwrap());
        host.services.insert(api.clone(), host.services[&web()].clone());
        lab.fleet = fleet;
        for name in ["b", "c", "d"] {
            lab.completes(name);
        }
        let keep = &lab.fleet.assignment(&h(1)).services[&web()].keep;
        assert!(keep.contains(&id("a")), "api runs it: {keep:?}");
        assert!(!keep.contains(&id("b")), "nobody does: {keep:?}");
    }
}
