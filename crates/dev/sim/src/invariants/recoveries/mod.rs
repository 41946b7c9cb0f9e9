//! P25: a recovery forgets nothing that a host could tell it.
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
    fleet::{
        Assignment, Enrolment, Fleet, HostService, JobReport, Mutation, Reply, Report,
        SUPPORTED_LEVEL,
    },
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
    /// Those of `absent` that have missed a whole cluster. An adoption cannot order their disks.
    long_absent: BTreeSet<(HostIndex, ServiceIndex)>,
    /// The services for which an operator has preferred the log to a disk.
    overruled: BTreeSet<ServiceIndex>,
}

/// The places that know a fact.
struct Trail {
    service: ServiceIndex,
    /// The current cluster has the fact in its log, or must have taken it from a witness.
    is_known: bool,
    /// The witnesses that have enrolled, and await the operator's choice.
    claimants: BTreeSet<HostIndex>,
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
            claimants: BTreeSet::new(),
            is_in_copy: false,
            witnesses: BTreeSet::new(),
            excuse: None,
        }
    }

    fn has_arrived(&self) -> bool {
        self.is_known || !self.claimants.is_empty()
    }

    /// Follows the operator's answer to the claims.
    fn review_claims(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        let is_overruled = matches!(applied.mutation, Mutation::Choose { .. })
            && rejects_claim(world, applied, self.service);
        if self.claimants.is_empty() && !is_overruled {
            return;
        }
        self.is_known |= chosen_disk(world, applied, self.service)
            .is_some_and(|host| self.witnesses.contains(&host));
        self.claimants.retain(|host| {
            claimant(world, applied.after, *host, self.service)
                .is_some_and(|it| it.excluded.is_none())
        });
        if !self.has_arrived() {
            self.excuse = Some(Exception::Discarded);
        }
    }

    /// Whether the fleet must respect the fact. Ask this last, because it counts the exceptions.
    fn binds(&self, world: &World) -> bool {
        !self.excuse.is_some_and(|excuse| world.exempts(excuse, true))
            && !world.exempts(Exception::NoWitness, !self.has_arrived())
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

    /// A backup is about to replace the cluster. That discards the links which only disks have.
    pub(crate) fn on_restore(&mut self, world: &World, backup: &Fleet) {
        for (service, name) in world.services.iter().enumerate() {
            let is_linked = |fleet: &Fleet| {
                fleet.services.get(name).is_some_and(|it| !it.database().partners.is_empty())
            };
            if !is_linked(backup) && !is_linked(&world.fleet) {
                self.overruled.insert(service);
            }
        }
    }

    pub(crate) fn on_new_cluster(&mut self, world: &World, origin: Origin) {
        for trail in self.trails() {
            if !trail.is_known && origin != Origin::Backup {
                trail.excuse.get_or_insert(Exception::SecondLoss);
            }
            trail.claimants.clear();
            trail.is_known = match origin {
                Origin::Empty => false,
                Origin::Copy => trail.is_in_copy,
                Origin::Backup => trail.is_in_copy || trail.is_known,
            };
            if origin == Origin::Backup && !trail.is_known {
                trail.excuse = Some(Exception::Discarded);
            }
        }
        self.long_absent =
            if origin == Origin::Empty { self.absent.clone() } else { BTreeSet::new() };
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
            if !assignment.services.contains_key(&world.services[trail.service]) {
                continue;
            }
            if trail.is_known {
                trail.witnesses.insert(host);
            } else {
                trail.witnesses.remove(&host);
            }
        }
    }

    /// A host has lost the files of these services.
    pub(crate) fn on_deleted(&mut self, host: HostIndex, services: Range<ServiceIndex>) {
        for trail in self.trails().filter(|trail| services.contains(&trail.service)) {
            trail.witnesses.remove(&host);
        }
        self.forget_ledgers(host, &services);
    }

    pub(super) fn is_absent(&self, host: HostIndex, service: ServiceIndex) -> bool {
        self.absent.contains(&(host, service))
    }

    pub(super) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        if let (Mutation::Enrol(enrolment), Reply::Done) = (applied.mutation, applied.reply) {
            self.on_enrolment(world, enrolment);
        } else if let Mutation::Choose { .. } = applied.mutation {
            self.record_choice(world, applied);
        } else {
            self.record_releases(world, applied);
        }
        self.record_tasks(world, applied);
        self.trails().for_each(|trail| trail.review_claims(world, applied));
        for trail in self.trails().filter(|trail| !trail.has_arrived() && trail.excuse.is_none()) {
            if world
                .scenario
                .sharing_database(trail.service)
                .any(|it| is_acting(world, applied, it))
            {
                trail.excuse = Some(Exception::NoWitness);
            }
        }

        for trail in self.freeze.iter_mut().filter(|trail| !trail.has_arrived()) {
            if (0..world.services.len()).any(|service| is_acting(world, applied, service)) {
                trail.excuse.get_or_insert(Exception::NoWitness);
            }
        }

        check_no_needless_claim(world, applied)?;
        database::check_separation(world, applied)?;
        self.check_restrictions(world)
    }

    fn on_enrolment(&mut self, world: &World, enrolment: &Enrolment) {
        let host = world.names[&enrolment.host];
        // A host offers its disk when it joins. A service that it declares later is compared afterwards.
        let has_joined = enrolment.holdings.is_empty()
            && (0..world.services.len()).any(|service| !self.is_absent(host, service));
        for service in enrolment.declares.keys().filter_map(|name| world.service_number(name)) {
            if !self.absent.remove(&(host, service)) || has_joined {
                continue;
            }
            // A host need not offer anything of a service that has never run there.
            let ledger = &world.hosts[host].disks[service].ledger;
            if ledger.release_history().next().is_none()
                && ledger.migration.is_none()
                && !enrolment.holdings.contains_key(&world.services[service])
            {
                continue;
            }
            let was_long_absent = self.long_absent.contains(&(host, service));
            for trail in self.trails().filter(|trail| trail.service == service) {
                if !trail.witnesses.contains(&host) {
                    if was_long_absent {
                        trail.excuse.get_or_insert(Exception::SecondLoss);
                    }
                    continue;
                }
                if claimant(world, &world.fleet, host, service).is_some() {
                    trail.claimants.insert(host);
                } else {
                    trail.is_known = true;
                }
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

/// The host's record, if its disk awaits a choice.
fn claimant<'a>(
    world: &World,
    fleet: &'a Fleet,
    host: HostIndex,
    service: ServiceIndex,
) -> Option<&'a HostService> {
    let record = fleet.hosts.get(&world.hosts[host].name).filter(|it| it.departed.is_none())?;
    record
        .services
        .get(&world.services[service])
        .map(AsRef::as_ref)
        .filter(|it| it.claim().is_some())
}

/// The host whose disk this entry has chosen for the service.
fn chosen_disk(
    world: &World,
    applied: &AppliedEntry<'_>,
    service: ServiceIndex,
) -> Option<HostIndex> {
    let Mutation::Choose { disk: Some(name), .. } = applied.mutation else { return None };
    let host = world.names[name];
    ends_claim(world, applied, host, service).then_some(host)
}

/// Whether this entry has ended a claim without choosing a disk.
fn rejects_claim(world: &World, applied: &AppliedEntry<'_>, service: ServiceIndex) -> bool {
    matches!(applied.mutation, Mutation::Choose { disk: None, .. } | Mutation::Request { .. })
        && (0..world.hosts.len()).any(|host| ends_claim(world, applied, host, service))
}

fn ends_claim(
    world: &World,
    applied: &AppliedEntry<'_>,
    host: HostIndex,
    service: ServiceIndex,
) -> bool {
    claimant(world, applied.before, host, service).is_some()
        && claimant(world, applied.after, host, service).is_none()
}

/// Restarts, lagging replicas and removals never make the operator choose.
fn check_no_needless_claim(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    let mut records = applied.after.present().flat_map(|(_, host)| host.services.values());
    if world.recoveries.lost_clusters == 0 && records.any(|record| record.claim().is_some()) {
        return Err(("P25", "a disk is ahead of a log that has lost nothing".into()));
    }
    Ok(())
}
