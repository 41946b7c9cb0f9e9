//! What one host is to do: its own view of the fleet, and nothing else.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    Fleet,
    command::Operator,
    database::Task,
    host::{Availability, HostService, PhaseKind},
    levels::LEVEL_3,
    overlap::{OVERLAPS, Order, Overlap},
    service::Service,
};
use crate::{
    Fence, HostId, Policy, Release, ReleaseId, Revision, RolloutId, ServiceName, signature::Signature,
};

/// The last releases that completed count as in use, whatever failed since: the present one, and the one that `rollback` goes to.
const LAST_COMPLETED: usize = 2;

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
    /// One for each service that it declares.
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

    /// Whether the host has to say again who it is, whose agent's run `by` did so in the entry of `since`: the fleet does not know it, or goes by
    /// what an earlier run said, whose word has come late. What is older than `since` says nothing about it.
    #[must_use]
    pub fn asks_who(&self, by: &str, since: Revision) -> bool {
        let late = !self.introduced_by.is_empty() && self.introduced_by != by;
        since <= self.revision && (!self.enrolled || late)
    }
}

/// What `rollback` may go back to, the last one last.
fn good(service: &Service) -> impl DoubleEndedIterator<Item = &Release> {
    service.completed.iter().filter(|release| !service.quarantine.contains_key(&release.id))
}

/// An uploaded release whose rollout waits behind another one.
fn queued_upload(service: &Service) -> Option<&Release> {
    service.next()?.target.as_ref().filter(|target| target.is_uploaded())
}

impl Fleet {
    /// What `host` is to do now.
    #[must_use]
    pub fn assignment(&self, host: &HostId) -> Assignment {
        let Some(record) = self.hosts.get(host).filter(|record| record.departed.is_none()) else {
            return Assignment { revision: self.revision, ..Assignment::default() };
        };
        let keep = self.kept(&record.services);
        let services = record
            .services
            .keys()
            .filter_map(|name| Some((name.clone(), self.for_service(host, name, keep.clone())?)));
        let good = record.services.keys().filter_map(|name| self.services.get(name)).flat_map(good);
        let without_backup =
            record.services.iter().filter(|(_, here)| LEVEL_3 <= self.level && !here.declaration.backs_up);
        let floor =
            |name: &ServiceName| Some((name.clone(), self.services.get(name)?.database.floor.generation));
        Assignment {
            floors: record.services.keys().filter_map(floor).filter(|(_, floor)| 0 < *floor).collect(),
            without_backup: without_backup.map(|(name, _)| name.clone()).collect(),
            revision: self.revision,
            completed: good.map(|release| release.id.clone()).collect(),
            spares: self.spares(&record.services),
            enrolled: true,
            introduced_by: record.introduced_by.clone(),
            state: Some(record.state.clone()),
            services: services.collect(),
        }
    }

    /// The hosts whose [assignment](Self::assignment) may differ in more than its revision, found without making any. `before` is an earlier copy.
    #[must_use]
    pub fn reassigned_since<'a>(&'a self, before: &'a Self) -> BTreeSet<&'a HostId> {
        let services = || self.services.values().zip(before.services.values());
        let same_for_all = self.level == before.level
            && self.services.keys().eq(before.services.keys())
            && services().all(|(now, then)| {
                (&now.policy, &now.completed, &now.signatures, &now.stopped)
                    == (&then.policy, &then.completed, &then.signatures, &then.stopped)
                    && now.quarantine.keys().eq(then.quarantine.keys())
                    && now.database.floor == then.database.floor
                    && now.wanted() == then.wanted()
                    && queued_upload(now) == queued_upload(then)
            });
        let mut hosts = BTreeSet::new();
        let mut earlier = before.hosts.iter().peekable();
        for (host, record) in &self.hosts {
            while let Some((forgotten, _)) = earlier.next_if(|(other, _)| *other < host) {
                hosts.insert(forgotten);
            }
            let was = earlier.next_if(|(other, _)| *other == host);
            if !same_for_all || !was.is_some_and(|(_, was)| Arc::ptr_eq(was, record) || was == record) {
                hosts.insert(host);
            }
        }
        hosts.extend(earlier.map(|(forgotten, _)| forgotten));
        let locks = services()
            .filter(|(now, then)| {
                (&now.migration_lock, &now.migrations, &now.contract)
                    != (&then.migration_lock, &then.migrations, &then.contract)
            })
            .flat_map(|(now, then)| [&now.migration_lock, &then.migration_lock]);
        hosts.extend(locks.flatten().map(|lock| &lock.host));
        hosts
    }

    /// Queued uploads, and the releases that `rollback` goes to.
    fn spares(&self, services: &BTreeMap<ServiceName, Box<HostService>>) -> Vec<(ServiceName, Release)> {
        let mut spares = Vec::new();
        for (name, here) in services {
            let Some(service) = self.services.get(name).filter(|_| LEVEL_3 <= self.level) else { continue };
            let wanted = service.wanted();
            // A new host first fetches the release that it must serve.
            let earlier = good(service).rev().take(LAST_COMPLETED).filter(|_| !here.staged.is_empty());
            let releases = queued_upload(service).into_iter().chain(earlier);
            spares.extend(releases.filter(|it| !wanted.contains(it)).map(|it| (name.clone(), it.clone())));
        }
        spares
    }

    /// What a host with these services must not collect: what each of them runs, is to run, or may go back to.
    fn kept(&self, services: &BTreeMap<ServiceName, Box<HostService>>) -> BTreeSet<ReleaseId> {
        let mut kept = BTreeSet::new();
        for (name, here) in services {
            let Some(service) = self.services.get(name) else { continue };
            let wanted = service.wanted();
            let changing = here.change.iter().flat_map(|change| [&change.to, &change.from]).flatten();
            let last = good(service).rev().take(LAST_COMPLETED);
            let all =
                wanted.iter().chain(changing).chain(&here.current).chain(last).chain(queued_upload(service));
            kept.extend(all.map(|release| release.id.clone()).chain(here.overlap.retiring.clone()));
        }
        kept
    }

    fn for_service(
        &self,
        host: &HostId,
        name: &ServiceName,
        keep: BTreeSet<ReleaseId>,
    ) -> Option<ServiceAssignment> {
        let here = self.hosts.get(host)?.services.get(name)?;
        let service = self.services.get(name)?;
        let wanted = service.wanted();
        let migrate = service.migration_lock.as_ref().filter(|lock| lock.host == *host).map(|lock| {
            let raises_floor = service.database.floor.generation < lock.task.floor(&lock.release);
            let step = TaskStep { task: lock.task, backed_up: lock.backed_up, raises_floor };
            MigrationGrant {
                fence: lock.fence,
                release: lock.release.clone(),
                started: service.has_started(lock),
                step,
            }
        });
        let change = here.change.as_ref().map(|change| ChangeGrant {
            fence: change.fence,
            rollout: change.purpose.rollout(),
            to: change.to.clone(),
            from: change.from.clone(),
            fallback: change
                .from
                .as_ref()
                .is_some_and(|from| !service.quarantine.contains_key(&from.id) && service.allows(from)),
            park: change.purpose == super::host::Purpose::Park,
            revert: change.revert,
            phase: change.phase,
            order: change.order,
            first_overlap: change.first_overlap,
        });
        let missing = wanted.iter().filter(|release| !here.staged.contains(&release.id));
        let signatures = missing.filter_map(|release| {
            let kept = service.signatures.get(&release.id)?;
            Some((release.id.clone(), kept.iter().map(|one| one.signature.clone()).collect()))
        });
        Some(ServiceAssignment {
            signatures: signatures.collect(),
            overlap: (OVERLAPS <= self.level).then(|| here.overlap.clone()),
            keep,
            stage: wanted,
            migrate,
            change,
            current: here.current.clone(),
            parked: here.is_wanted_out(service),
            parked_by: here.parked.clone(),
            excluded_by: here.excluded.clone(),
            availability: here.availability,
            staged: here.staged.clone(),
            policy: service.policy.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{
        command::Step,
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
