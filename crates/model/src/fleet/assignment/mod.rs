//! A host's instructions: the only part of the replicated state that the host acts on.

mod assets;
mod data;
mod derive;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

pub use self::data::{AssignedData, LocalMigration};
use crate::{
    Fence, Incarnation, Policy, Release, ReleaseId, Revision, RolloutId, ServiceName,
    fleet::{
        AssignedJobs, AssignedRemoval, Availability, KeptData, Operator, Order, Overlap, PhaseKind,
        Summary, Task, Trail, since,
    },
    secrets,
    signature::Signature,
    system::SystemAssignment,
};

/// The instructions for one host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Assignment {
    /// The fleet revision of this assignment. A host rejects an assignment older than the newest
    /// it has seen.
    pub revision: Revision,
    /// Whether the host is enrolled. If not, it must enrol again.
    pub enrolled: bool,
    /// The agent process that last enrolled the host; empty if the sender does not know. If this
    /// is not the current process, a delayed enrolment has overwritten the current one, and
    /// the host enrols again.
    #[serde(default)]
    #[serde(rename = "introduced_by")]
    pub enrolled_by: String,
    /// The id of the host's state directory. The assignment does not apply to a host with the same
    /// name and another id.
    #[serde(default)]
    pub state: Option<String>,
    /// Completed releases of the host's services that are not quarantined. Garbage collection
    /// removes these last. Empty if sent by an older agent.
    #[serde(default)]
    pub completed: BTreeSet<ReleaseId>,
    /// Releases to copy from other hosts in the background, so that they outlive those hosts. No
    /// rollout waits for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spares: Vec<(ServiceName, Release)>,
    /// The services for which no `before_migrate` is recorded for this host. Always empty below
    /// fleet level 3.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub without_backup: BTreeSet<ServiceName>,
    /// The non-zero schema floors of the host's services.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub floors: BTreeMap<ServiceName, u32>,
    /// The fleet level, from level 3 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub level: u32,
    /// Present if the fleet has recorded that the host accepts system releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system: Option<SystemAssignment>,
    /// The secrets of the services that have any, or have grants.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secrets: BTreeMap<ServiceName, secrets::AssignedSecrets>,
    /// The state that the host saves in case the log is lost, from fleet level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub summaries: BTreeMap<ServiceName, Summary>,
    /// The milestones that the host's checkpoints may have, from fleet level 6 on.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub trails: BTreeMap<ServiceName, Trail>,
    /// The services for which the host's disk is recorded as ahead of the log.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub ahead: BTreeSet<ServiceName>,
    /// The services whose data is on another host.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub standby: BTreeSet<ServiceName>,
    /// Facts about the services whose data is on this host. Older agents omit this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub data: BTreeMap<ServiceName, AssignedData>,
    /// The removed services that the host is to delete.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub removals: BTreeMap<ServiceName, AssignedRemoval>,
    /// The records that the host saves if these removed services have left data or a database.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_data: BTreeMap<ServiceName, KeptData>,
    /// When each service that the host does not declare was last deployed, from fleet level 8 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub deployed_elsewhere: BTreeMap<ServiceName, crate::time::WallTime>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<ServiceName, AssignedJobs>,
    /// The services that the host has reported as out of service, other than for a change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub outages: BTreeMap<ServiceName, Outage>,
    /// The releases whose assets the service's other releases must not offer. Older agents omit this.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub withheld_assets: BTreeMap<ServiceName, BTreeSet<ReleaseId>>,
    /// One entry for each declared service, including `@system`.
    pub services: BTreeMap<ServiceName, ServiceAssignment>,
}

/// Decides whether a host whose probes time out leaves its balancer. Reports are applied in order,
/// so if all hosts time out at once, the last one never leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// Whether any other host is in service.
    pub others_serve: bool,
}

/// The instructions for one service on one host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceAssignment {
    /// Releases to stage.
    pub stage: Vec<Release>,
    /// Releases to protect from garbage collection. Covers all of the host's services, because
    /// they share one store.
    pub keep: BTreeSet<ReleaseId>,
    /// The migration to run, if this host has the lock for it.
    pub migrate: Option<MigrationGrant>,
    /// The change to make, if this host has a slot.
    pub change: Option<ChangeGrant>,
    /// A system change holds the service's slot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub held_by_system: bool,
    /// The host's current release, as recorded by the fleet.
    pub current: Option<Release>,
    /// An operator has drained the host or stopped the service, or the host stands by. The host may
    /// still be waiting for its slot.
    #[serde(default)]
    pub parked: bool,
    /// If the host is parked without a slot, it must not start `current` again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub bars_restart: bool,
    /// The operator who drained the host. Older agents omit this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parked_by: Option<Operator>,
    /// The operator who excluded the host. Older agents omit this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded_by: Option<Operator>,
    /// The host's availability, as recorded by the fleet.
    pub availability: Availability,
    /// The host's staged releases, as recorded by the fleet.
    pub staged: BTreeSet<ReleaseId>,
    /// The policy settings that apply to hosts, such as timeouts. `soak` and `settle` are those of
    /// the current change.
    pub policy: Policy,
    /// Signatures of the releases that are still to be staged here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub signatures: BTreeMap<ReleaseId, Vec<Signature>>,
    /// The host's overlap state, as recorded by the fleet. `None` if the fleet level does not
    /// support overlaps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overlap: Option<Overlap>,
    /// Whether the host, if it cannot run both releases at once, gets a new grant to stop the old
    /// release first. If so, an obstacle to an overlap does not block staging.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub falls_back: bool,
    /// The cluster's incarnation. Older agents omit this.
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub incarnation: Incarnation,
    /// Present if this host has the service's data, from fleet level 7 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_receipt: Option<super::ReceiptState>,
}

/// Permission to run a release's migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationGrant {
    pub fence: Fence,
    pub release: Release,
    /// Whether the host has reported that the program started.
    pub started: bool,
    #[serde(default, skip_serializing_if = "crate::is_default")]
    pub step: TaskStep,
}

/// A program to run under the migration lock, with its parameters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TaskStep {
    pub task: Task,
    /// Whether the host's `before_migrate` has just succeeded. A host with that hook requires this
    /// to migrate or contract.
    pub backed_up: bool,
    /// For a backup: whether the migration or contract that follows will raise the floor.
    pub raises_floor: bool,
}

/// Permission to leave service for one change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeGrant {
    pub fence: Fence,
    pub rollout: Option<RolloutId>,
    /// The target release. `None` stops the service.
    pub to: Option<Release>,
    /// The release to revert to on failure. `None` leaves the service down.
    pub from: Option<Release>,
    /// Whether `from` may be restarted. False if it is quarantined or below the schema floor.
    pub fallback: bool,
    /// Leave service, and stay out until this flag is cleared.
    pub park: bool,
    /// Revert any part of the change that has been made.
    pub revert: bool,
    /// The last reported phase.
    pub phase: PhaseKind,
    #[serde(default, skip_serializing_if = "Order::replaces")]
    pub order: Order,
    /// This is the service's first overlap on this port. The change completes only after the old
    /// process has exited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_overlap: bool,
    /// All hosts change at once, so the grant does not allow this one to leave service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub together: bool,
    /// The probe requires the new copy to listen on as many ports as the old one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub compares_ports: bool,
    /// The soak of a revert to an old process that never stopped. Older agents omit this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejoin_soak: Option<Duration>,
    /// The change brings neither new code nor new secrets. Older agents omit this.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_known_release: bool,
}

impl ChangeGrant {
    /// A change that a host makes by itself, and that leaves the service stopped.
    pub(crate) fn stop(fence: Fence) -> Self {
        Self {
            fence,
            rollout: None,
            to: None,
            from: None,
            fallback: false,
            park: false,
            revert: false,
            phase: PhaseKind::Granted,
            order: Order::Replace,
            first_overlap: false,
            together: false,
            compares_ports: false,
            rejoin_soak: None,
            is_known_release: false,
        }
    }
}

impl ServiceAssignment {
    /// Whether this assignment, of `revision`, is at least as new as the grant with `fence`. Revisions
    /// start over when the log is lost.
    pub(crate) fn has_reached(&self, revision: Revision, fence: Fence) -> bool {
        fence.revision <= revision || fence.incarnation < self.incarnation
    }
}

impl Assignment {
    /// Whether the host must keep all its secrets of the service. A host that returns without a grant
    /// may have the only copy.
    pub fn keeps_secrets(&self, service: &ServiceName) -> bool {
        self.level >= since::REVOCATIONS
            && self
                .secrets
                .get(service)
                .is_some_and(|secrets| !secrets.is_granted && !secrets.is_revoked)
    }

    /// Whether the release is below the service's schema floor. A drained host can still have such
    /// a release.
    #[must_use]
    pub fn is_below_floor(&self, service: &ServiceName, release: &Release) -> bool {
        self.floors.get(service).is_some_and(|floor| release.generation() < *floor)
    }

    /// Whether the release meets the floor. `None` if the service is idle and the host is not
    /// enrolled, because the floor may have risen without the host's knowledge.
    #[must_use]
    pub fn meets_floor(
        &self,
        service: &ServiceName,
        release: &Release,
        is_idle: bool,
    ) -> Option<bool> {
        if self.enrolled || !is_idle { Some(!self.is_below_floor(service, release)) } else { None }
    }

    /// Whether the host must enrol again, after agent process `by` enrolled it at revision `since`.
    /// True if the host is unknown, or a delayed enrolment from an earlier process has won.
    /// Assignments older than `since` are ignored.
    #[must_use]
    pub fn needs_enrolment(&self, by: &str, since: Revision) -> bool {
        let is_overwritten = !self.enrolled_by.is_empty() && self.enrolled_by != by;
        since <= self.revision && (!self.enrolled || is_overwritten)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{
        super::{
            Cause, Step,
            tests::{Fixture, h, id, web},
        },
        *,
    };

    fn kept_and_completed(fixture: &Fixture) -> (BTreeSet<ReleaseId>, BTreeSet<ReleaseId>) {
        let assignment = fixture.fleet.assignment(&h(1));
        (assignment.services[&web()].keep.clone(), assignment.completed)
    }

    #[test]
    fn host_step_reassigns_only_that_host() {
        let mut fixture = Fixture::serving(3);
        fixture.push_and_stage("b");
        fixture.start_wave(&[1, 2, 3]);
        let before = fixture.fleet.clone();
        fixture.grant(2).unwrap();
        fixture.begin_change(2);
        fixture.enrol(4);
        assert_eq!(fixture.fleet.reassigned_since(&before), [&h(2), &h(4)].into());
    }

    #[test]
    fn outage_says_whether_another_host_serves() {
        let others_serve = |fixture: &Fixture| {
            [1, 2].map(|host| {
                fixture.fleet.assignment(&h(host)).outages.get(&web()).map(|it| it.others_serve)
            })
        };
        let mut fixture = Fixture::serving(3);
        fixture.mark_silent(3);
        fixture.report_out(1, Cause::Infrastructure);
        assert_eq!(others_serve(&fixture), [Some(true), None]);
        fixture.report_out(2, Cause::Infrastructure);
        assert_eq!(others_serve(&fixture), [Some(false), Some(false)]);
    }

    #[test]
    fn last_two_completed_releases_are_kept() {
        let mut fixture = Fixture::serving(1);
        fixture.deploy("b");
        fixture.deploy("c");
        for bad in ["x", "y"] {
            fixture.push_and_stage(bad);
            fixture.start_wave(&[1]);
            fixture.grant(1).unwrap();
            fixture.begin_change(1);
            assert_eq!(
                kept_and_completed(&fixture).0,
                [id("b"), id("c"), id(bad)].into(),
                "while {bad} is rolled out"
            );
            fixture.report_failed(1);
            fixture.report_reverted(1);
            let rollout = fixture.active();
            fixture.step(Step::Complete { rollout }).unwrap();
        }
        let (keep, completed) = kept_and_completed(&fixture);
        assert!(
            keep.is_superset(&[id("b"), id("c")].into()) && !keep.contains(&id("x")),
            "{keep:?}"
        );
        assert_eq!(
            completed,
            [id("a"), id("b"), id("c")].into(),
            "failed releases are collected first"
        );
    }

    #[test]
    fn releases_of_other_services_are_kept() {
        let mut fixture = Fixture::serving(1);
        let api: ServiceName = "api".parse().unwrap();
        let mut fleet = fixture.fleet.clone();
        let service = fleet.services[&web()].clone();
        fleet.services.insert(api.clone(), service);
        let host = Arc::make_mut(fleet.hosts.get_mut(&h(1)).unwrap());
        host.services.insert(api.clone(), host.services[&web()].clone());
        fixture.fleet = fleet;
        for name in ["b", "c", "d"] {
            fixture.deploy(name);
        }
        let keep = &fixture.fleet.assignment(&h(1)).services[&web()].keep;
        assert!(keep.contains(&id("a")), "api runs it: {keep:?}");
        assert!(!keep.contains(&id("b")), "no service runs it: {keep:?}");
    }
}
