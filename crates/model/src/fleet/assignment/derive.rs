//! Derives a host's assignment from the fleet.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::Outage;
use crate::{
    HostId, Release, ReleaseId, ServiceName,
    fleet::{
        Assignment, Availability, ChangeGrant, Fleet, HostService, MigrationGrant, PhaseKind,
        Purpose, Service, ServiceAssignment, Soak, TaskStep, since,
    },
};

/// The longest `settle` of a release that is rolled back. It is not zero, because a short `settle`
/// protects requests that the drain cannot see.
const MAX_ROLLBACK_SETTLE: Duration = Duration::from_secs(5);

/// The completed releases that always count as in use: the current one, the target of `rollback`,
/// and that of a probation.
fn completed_in_use(service: &Service, level: u32) -> impl Iterator<Item = &Release> {
    let previous = service.previous_in_use();
    let is_unproven = level >= since::RELEASE_PROBATIONS
        && service.running_probation().or_else(|| service.retrial()).is_some();
    let proven = if is_unproven { service.proven_release() } else { None };
    let further = proven.filter(|it| previous.is_none_or(|previous| previous.id != it.id));
    service.last_completed().into_iter().chain(previous).chain(further)
}

impl Service {
    /// The earlier release that hosts keep for a rollback.
    pub(in crate::fleet) fn previous_in_use(&self) -> Option<&Release> {
        self.earlier_releases().next()
    }

    /// The upload that becomes the rollback target after a rollback. Once deleted, it could not be
    /// fetched again. It gives way to a new release, so that a push needs no more disk space.
    fn second_rollback_target(&self) -> Option<&Release> {
        let is_new = |release: &&Release| self.completed().iter().all(|it| it.id != release.id);
        if self.wanted_releases().iter().any(is_new) {
            return None;
        }
        self.earlier_releases().nth(1).filter(|release| release.is_uploaded())
    }

    /// The targets of successive rollbacks.
    fn earlier_releases(&self) -> impl Iterator<Item = &Release> {
        rollback_targets(self).rev().skip(1).filter(|release| !self.is_rejected(&release.id))
    }
}

/// The possible targets of `rollback`, oldest first.
fn rollback_targets(service: &Service) -> impl DoubleEndedIterator<Item = &Release> {
    service.completed().iter().filter(|release| !service.quarantine().contains_key(&release.id))
}

/// Whether the process that the host stops next has failed or was rolled back.
fn stops_unwanted_release(service: &Service, host_service: &HostService) -> bool {
    if let Some(change) = host_service.change.as_ref().filter(|change| change.order.replaces()) {
        let rollout = change.purpose.rollout().and_then(|id| service.rollouts().get(&id));
        if rollout.is_some_and(|rollout| rollout.is_rollback())
            || matches!(change.phase, PhaseKind::Reverting | PhaseKind::Stuck)
        {
            return true;
        }
    }

    let Some(retiring) = &host_service.overlap.retiring else { return false };
    !host_service.overlap.warm
        || service.is_rejected(retiring)
        || !rollback_targets(service).any(|release| release.id == *retiring)
}

/// An uploaded release whose rollout waits behind another one.
fn queued_upload(service: &Service) -> Option<&Release> {
    service.next()?.target.as_ref().filter(|target| target.is_uploaded())
}

/// Whether the host is out because it has failed. A host also counts as out during its change,
/// when it may serve well.
fn has_outage(host_service: &HostService) -> bool {
    let phase = host_service.change.as_ref().map(|change| change.phase);
    host_service.availability == Availability::Out
        && !host_service.stands_by
        && matches!(phase, None | Some(PhaseKind::Granted | PhaseKind::Stuck))
}

impl Fleet {
    /// The current assignment of `host`.
    #[must_use]
    pub fn assignment(&self, host: &HostId) -> Assignment {
        let Some(record) = self.hosts.get(host).filter(|record| record.departed.is_none()) else {
            return Assignment { revision: self.revision, ..Assignment::default() };
        };
        let keep = self.releases_to_keep(&record.services);
        let services = record
            .services
            .keys()
            .filter_map(|name| Some((name.clone(), self.for_service(host, name, keep.clone())?)));
        let rollback_targets = record
            .services
            .keys()
            .filter_map(|name| self.services.get(name))
            .flat_map(rollback_targets);
        let without_backup = record.services.iter().filter(|(_, host_service)| {
            self.level >= since::DATABASES && !host_service.declaration.backs_up
        });
        let floor = |name: &ServiceName| {
            Some((name.clone(), self.services.get(name)?.database().floor.generation))
        };
        let secrets = record.services.iter().filter_map(|(name, host_service)| {
            let secrets = &self.services.get(name)?.secrets;
            (!crate::is_default(secrets))
                .then(|| (name.clone(), secrets.assigned(host, host_service)))
        });
        let summary =
            |name: &ServiceName| Some((name.clone(), self.summary(self.services.get(name)?)));
        let data = |name: &ServiceName| {
            let (data_host, data) = self.assigned_data(name)?;
            (data_host == host).then(|| (name.clone(), data))
        };
        Assignment {
            data: record.services.keys().filter_map(data).collect(),
            summaries: record
                .services
                .keys()
                .filter(|_| self.level >= since::ADOPTION)
                .filter_map(summary)
                .collect(),
            removals: self.assigned_removals(host),
            kept_data: self.kept_data(),
            deployed_elsewhere: self.deployed_elsewhere(record),
            trails: self.assigned_trails(record),
            ahead: record
                .services
                .iter()
                .filter(|(_, host_service)| host_service.claim().is_some())
                .map(|(name, _)| name.clone())
                .collect(),
            standby: record
                .services
                .iter()
                .filter(|(_, host_service)| host_service.stands_by)
                .map(|(name, _)| name.clone())
                .collect(),
            outages: record
                .services
                .iter()
                .filter(|(_, host_service)| has_outage(host_service))
                .map(|(name, _)| (name.clone(), Outage { others_serve: self.is_served(name) }))
                .collect(),
            jobs: self.assigned_jobs(host),
            withheld_assets: record
                .services
                .keys()
                .filter_map(|name| Some((name.clone(), self.withheld_assets(name)?)))
                .collect(),
            secrets: secrets.collect(),
            floors: record
                .services
                .keys()
                .filter_map(floor)
                .filter(|(_, floor)| *floor > 0)
                .collect(),
            without_backup: without_backup.map(|(name, _)| name.clone()).collect(),
            revision: self.revision,
            completed: rollback_targets.map(|release| release.id.clone()).collect(),
            spares: self.spares(&record.services),
            level: if self.level >= since::ASSIGNED_LEVEL { self.level } else { 0 },
            system: record
                .system()
                .map(|host_service| host_service.system.as_deref().cloned().unwrap_or_default()),
            enrolled: true,
            enrolled_by: record.enrolled_by.clone(),
            state: Some(record.state.clone()),
            services: services.collect(),
        }
    }

    /// The hosts whose [assignment](Self::assignment) may have changed since the snapshot `before`,
    /// ignoring its revision. Does not build any assignments.
    #[must_use]
    pub fn reassigned_since<'a>(&'a self, before: &'a Self) -> BTreeSet<&'a HostId> {
        let services = || self.services.values().zip(before.services.values());
        let same_for_all = self.level == before.level
            && self.services.keys().eq(before.services.keys())
            && self
                .services
                .keys()
                .all(|it| self.withheld_assets(it) == before.withheld_assets(it))
            && services().all(|(new, old)| {
                (&new.policy, new.completed(), new.signatures(), new.stopped())
                    == (&old.policy, old.completed(), old.signatures(), old.stopped())
                    && new.quarantine().keys().eq(old.quarantine().keys())
                    && new.database().floor == old.database().floor
                    && new.retreats() == old.retreats()
                    && new.ahead() == old.ahead()
                    && new.secrets == old.secrets
                    && new.kept_data(self.level) == old.kept_data(self.level)
                    && new.deployed_at() == old.deployed_at()
                    && new.wanted_releases() == old.wanted_releases()
                    && queued_upload(new) == queued_upload(old)
                    && self.summary(new) == before.summary(old)
            });
        let removals =
            self.services.values().chain(before.services.values()).flat_map(|it| it.removals());
        let mut hosts: BTreeSet<_> =
            removals.filter(|(_, it)| !it.is_done()).map(|(host, _)| host).collect();
        for name in self.services.keys() {
            if self.is_served(name) != before.is_served(name) {
                let affected = self.hosts_declaring(name).filter(|(_, it)| has_outage(it));
                hosts.extend(affected.map(|(host, _)| host));
            }
            let (new, old) = (self.assigned_data(name), before.assigned_data(name));
            if new != old {
                hosts.extend(new.into_iter().chain(old).map(|(host, _)| host));
            }
            if self.has_several_hosts(name) != before.has_several_hosts(name) {
                let affected = self
                    .hosts_declaring(name)
                    .filter(|(_, host_service)| host_service.declaration.beside_fallback);
                hosts.extend(affected.map(|(host, _)| host));
            }
        }
        let mut earlier = before.hosts.iter().peekable();
        for (host, record) in &self.hosts {
            while let Some((removed, _)) = earlier.next_if(|(other, _)| *other < host) {
                hosts.insert(removed);
            }
            let old_record = earlier.next_if(|(other, _)| *other == host);
            if !same_for_all
                || !old_record.is_some_and(|(_, old_record)| {
                    Arc::ptr_eq(old_record, record) || old_record == record
                })
            {
                hosts.insert(host);
            }
        }
        hosts.extend(earlier.map(|(removed, _)| removed));
        let locks = services()
            .filter(|(new, old)| {
                (new.migration_lock(), new.migrations(), new.contract())
                    != (old.migration_lock(), old.migrations(), old.contract())
            })
            .flat_map(|(new, old)| [new.migration_lock(), old.migration_lock()]);
        hosts.extend(locks.flatten().map(|lock| &lock.host));
        hosts.extend(self.job_hosts_changed_since(before));
        hosts
    }

    fn is_served(&self, service: &ServiceName) -> bool {
        self.hosts_declaring(service).any(|(_, it)| it.availability == Availability::In)
    }

    /// The releases that a host copies in the background: queued uploads and rollback targets.
    fn spares(
        &self,
        services: &BTreeMap<ServiceName, Box<HostService>>,
    ) -> Vec<(ServiceName, Release)> {
        let mut spares = Vec::new();
        for (name, host_service) in services {
            let Some(service) = self.services.get(name).filter(|_| self.level >= since::UPLOADS)
            else {
                continue;
            };
            let wanted = service.wanted_releases();
            // Assign no rollback targets to a new host until it has staged the release that it must
            // serve.
            let earlier =
                completed_in_use(service, self.level).filter(|_| !host_service.staged.is_empty());
            let releases = queued_upload(service).into_iter().chain(earlier);
            spares.extend(
                releases
                    .filter(|it| !wanted.iter().any(|other| other.has_same_code(it)))
                    .map(|it| (name.clone(), it.clone())),
            );
        }
        spares
    }

    /// The releases that a host must keep: those that its services run, will run, or may roll back
    /// to.
    pub(in crate::fleet) fn releases_to_keep(
        &self,
        services: &BTreeMap<ServiceName, Box<HostService>>,
    ) -> BTreeSet<ReleaseId> {
        let mut kept = BTreeSet::new();
        for (name, host_service) in services {
            let Some(service) = self.services.get(name) else { continue };
            let wanted = service.wanted_releases();
            let changing =
                host_service.change.iter().flat_map(|change| [&change.to, &change.from]).flatten();
            let last = completed_in_use(service, self.level);
            let all = wanted
                .into_iter()
                .chain(changing)
                .chain(&host_service.current)
                .chain(last)
                .chain(service.second_rollback_target().filter(|_| !name.is_system()))
                .chain(queued_upload(service));
            kept.extend(
                all.map(|release| release.id.clone()).chain(host_service.overlap.retiring.clone()),
            );
        }
        kept
    }

    fn for_service(
        &self,
        host: &HostId,
        name: &ServiceName,
        keep: BTreeSet<ReleaseId>,
    ) -> Option<ServiceAssignment> {
        let host_service = self.hosts.get(host)?.services.get(name)?;
        let service = self.services.get(name)?;
        let wanted = service.wanted_releases();
        let migrate = service.migration_lock().filter(|lock| lock.host == *host).map(|lock| {
            let raises_floor = service.database().floor.generation < lock.task.floor(&lock.release);
            let step = TaskStep { task: lock.task, backed_up: lock.backed_up, raises_floor };
            MigrationGrant {
                fence: lock.fence,
                release: lock.release.clone(),
                started: service.has_started(lock),
                step,
            }
        });
        // A service that is admitted during a system change stays down until the change ends.
        let is_system_changing =
            !name.is_system() && self.hosts.get(host)?.system_change().is_some();
        let is_new_release = |id| {
            service
                .rollouts()
                .get(&id)
                .is_some_and(|it| it.deploys_new_code() || it.changes_secrets())
        };
        let rejoin_soak = Soak::shortest(host_service).length(service.policy.soak, Duration::ZERO);
        let change =
            host_service.change.as_ref().filter(|_| !host_service.is_held_by_system()).map(
                |change| ChangeGrant {
                    fence: change.fence,
                    rollout: change.purpose.rollout(),
                    to: change.to.clone(),
                    from: change.from.clone(),
                    fallback: change.from.as_ref().is_some_and(|from| {
                        !service.quarantine().contains_key(&from.id) && service.fits(from)
                    }),
                    park: change.purpose == Purpose::Park || is_system_changing,
                    revert: change.revert,
                    phase: change.phase,
                    order: change.order,
                    first_overlap: change.first_overlap,
                    together: change.pace.together,
                    compares_ports: change.compares_ports,
                    rejoin_soak: (!change.order.replaces()).then_some(rejoin_soak),
                    is_known_release: !change.purpose.rollout().is_some_and(is_new_release),
                },
            );
        let missing = wanted.iter().filter(|release| !host_service.staged.contains(&release.id));
        let signatures = missing.filter_map(|release| {
            let submissions = service.signatures().get(&release.id)?;
            Some((
                release.id.clone(),
                submissions.iter().map(|submission| submission.signature.clone()).collect(),
            ))
        });
        let mut policy = service.policy.for_hosts();
        let next = host_service
            .change
            .as_ref()
            .and_then(|change| change.to.as_ref())
            .or(host_service.current.as_ref());
        let soak = host_service.change.as_ref().map(|change| change.pace.soak).unwrap_or_default();
        policy.soak =
            soak.length(policy.soak, next.map(|release| release.soak(name)).unwrap_or_default());
        policy.beside &= !next.is_some_and(|release| release.is_exclusive(name));
        if stops_unwanted_release(service, host_service) {
            policy.settle = policy.settle.min(MAX_ROLLBACK_SETTLE);
        }
        Some(ServiceAssignment {
            data_receipt: host_service.receipt_state(service, self.level),
            signatures: signatures.collect(),
            overlap: (self.level >= since::OVERLAP).then(|| host_service.overlap.clone()),
            falls_back: self.falls_back(host, name),
            incarnation: self.incarnation,
            keep,
            stage: wanted.into_iter().cloned().collect(),
            migrate,
            held_by_system: host_service.is_held_by_system(),
            change,
            current: host_service.current.clone(),
            parked: host_service.is_drained_or_stopped(service) || host_service.stands_by,
            bars_restart: host_service.must_not_restart(service),
            parked_by: host_service.parked.clone(),
            excluded_by: host_service.excluded.clone(),
            availability: host_service.availability,
            staged: host_service.staged.clone(),
            policy,
        })
    }
}
