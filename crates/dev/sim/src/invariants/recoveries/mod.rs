//! A recovery forgets nothing that a host could tell it.
//!
//! A *fact* is something that really happened, such as a migration or a quarantine. This module
//! follows each fact from the log to the hosts' disks, and from there to the next cluster. It does
//! not read checkpoints: a host counts as a witness once it has saved an assignment from a log that
//! had the fact. The checks then hold each cluster to the facts that have reached it.

mod database;
mod releases;

use std::{collections::BTreeSet, ops::Range};

use model::{
    ReleaseId,
    fleet::{Assignment, Enrolment, JobReport, Mutation, Reply, Report, SUPPORTED_LEVEL},
};

use super::{AppliedEntry, Verdict};
use crate::{HostIndex, ServiceIndex, coverage::Exception, world::World};

/// The state from which a new cluster begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Empty,
    Copy,
    /// The copy, and whatever the current cluster has adopted.
    Backup,
}

#[derive(Default)]
pub(crate) struct Facts {
    tasks: Vec<(database::TaskRun, Trail)>,
    /// The last completion of each service, oldest first.
    completions: Vec<(releases::Completion, Trail)>,
    quarantines: Vec<(ReleaseId, Trail)>,
    /// A freeze has a trail for each service.
    freeze: Vec<Trail>,
    /// The releases that have run.
    spawned: BTreeSet<(ServiceIndex, ReleaseId)>,
    /// The hosts that have not declared a service to the current cluster since it began.
    absent: BTreeSet<(HostIndex, ServiceIndex)>,
}

/// The places that know a fact.
struct Trail {
    service: ServiceIndex,
    /// The current cluster has the fact in its log, or a witness has enrolled.
    is_known: bool,
    is_in_copy: bool,
    witnesses: BTreeSet<HostIndex>,
    /// Why the fleet is no longer bound by the fact.
    excuse: Option<Exception>,
}

impl Trail {
    fn new(service: ServiceIndex) -> Self {
        Self {
            service,
            is_known: true,
            is_in_copy: false,
            witnesses: BTreeSet::new(),
            excuse: None,
        }
    }

    /// Whether the fleet must respect the fact. Ask this last, because it counts the exceptions.
    fn binds(&self, world: &World) -> bool {
        !world.exempts(Exception::NoWitness, !self.is_known)
            && !self.excuse.is_some_and(|excuse| world.exempts(excuse, true))
    }
}

impl Facts {
    fn trails(&mut self) -> impl Iterator<Item = &mut Trail> {
        let tasks = self.tasks.iter_mut().map(|(_, trail)| trail);
        let completions = self.completions.iter_mut().map(|(_, trail)| trail);
        let quarantines = self.quarantines.iter_mut().map(|(_, trail)| trail);
        tasks.chain(completions).chain(quarantines).chain(&mut self.freeze)
    }

    pub(crate) fn on_copy(&mut self) {
        self.trails().for_each(|trail| trail.is_in_copy = trail.is_known);
    }

    pub(crate) fn on_new_cluster(&mut self, world: &World, origin: Origin) {
        for trail in self.trails() {
            trail.is_known = match origin {
                Origin::Empty => false,
                Origin::Copy => trail.is_in_copy,
                Origin::Backup => trail.is_in_copy || trail.is_known,
            };
            if origin == Origin::Backup && !trail.is_known {
                trail.excuse = Some(Exception::Discarded);
            }
        }
        for host in 0..world.hosts.len() {
            self.absent.extend((0..world.services.len()).map(|service| (host, service)));
        }
    }

    /// A host has had the chance to save an assignment.
    pub(crate) fn on_saved(&mut self, world: &World, host: HostIndex, assignment: &Assignment) {
        if assignment.revision != world.fleet.revision || assignment.level < SUPPORTED_LEVEL {
            return;
        }
        for trail in self.trails() {
            if trail.is_known && assignment.services.contains_key(&world.services[trail.service]) {
                trail.witnesses.insert(host);
            }
        }
    }

    /// A host has lost the files of these services.
    pub(crate) fn on_deleted(&mut self, host: HostIndex, services: Range<ServiceIndex>) {
        for trail in self.trails().filter(|trail| services.contains(&trail.service)) {
            trail.witnesses.remove(&host);
        }
        self.forget_per_host_tasks(host, &services);
    }

    pub(super) fn is_absent(&self, host: HostIndex, service: ServiceIndex) -> bool {
        self.absent.contains(&(host, service))
    }

    pub(super) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        if let (Mutation::Enrol(enrolment), Reply::Done) = (applied.mutation, applied.reply) {
            self.on_enrolment(world, enrolment);
        } else {
            self.record_releases(world, applied);
        }
        self.record_tasks(world, applied);
        for trail in self.trails().filter(|trail| !trail.is_known && trail.excuse.is_none()) {
            if world
                .scenario
                .sharing_database(trail.service)
                .any(|it| is_acting(world, applied, it))
            {
                trail.excuse = Some(Exception::NoWitness);
            }
        }

        database::check_separation(world, applied)?;
        self.check_restrictions(world)
    }

    fn on_enrolment(&mut self, world: &World, enrolment: &Enrolment) {
        let host = world.names[&enrolment.host];
        for service in enrolment.declares.keys().filter_map(|name| world.service_number(name)) {
            self.absent.remove(&(host, service));
            // A host offers nothing of a service that has never run there.
            let ledger = &world.hosts[host].disks[service].ledger;
            if ledger.release_history().next().is_none() && ledger.migration.is_none() {
                continue;
            }
            for trail in self.trails().filter(|trail| trail.service == service) {
                trail.is_known |= trail.witnesses.contains(&host);
            }
        }
    }
}

/// Whether the entry begins a rollout of the service, or lets one of its programs start.
fn is_acting(world: &World, applied: &AppliedEntry<'_>, service: ServiceIndex) -> bool {
    let name = &world.services[service];
    let starts_job = matches!(
        applied.mutation,
        Mutation::Report { service, report: Report::Job(JobReport::Start { .. }), .. } if service == name
    );
    let rollout = world.service_record(service).and_then(|record| record.active());
    starts_job
        || rollout.is_some_and(|rollout| rollout.id.0 == applied.after.revision.0)
        || applied.new_lock(name).is_some()
        || applied
            .after
            .hosts_declaring(name)
            .any(|(_, record)| applied.new_change(record).is_some())
}
