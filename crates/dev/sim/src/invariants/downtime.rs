//! Hosts stop for a downtime only if the push or the policy asks for it. No process runs during the
//! downtime's migration. If the release has no `[schema]`, older releases may run afterwards only
//! at an operator's request.

use std::collections::BTreeMap;

use model::{
    Fence, ReleaseId, RolloutId, ServiceName,
    fleet::{
        Availability, Fleet, HostService, MigrationState, Mutation, Outcome, PhaseKind, Purpose,
        Reply, Request, RolloutKind, RolloutPhase, Service, Task, UpgradeLock,
    },
    policy::MigratePer,
};

use super::{AppliedEntry, Verdict};
use crate::{
    ServiceIndex,
    world::{Instance, World},
};

#[derive(Clone, Default)]
pub(crate) struct Downtime {
    /// The pushes that need a downtime. The value is true if the push had `--downtime`, and false
    /// if a policy asked.
    requested: BTreeMap<RolloutId, bool>,
    /// The pushes that need a downtime only until this release of an earlier push has migrated.
    inherited: BTreeMap<RolloutId, ReleaseId>,
    /// The services that must be down while a migration has the lock.
    down: BTreeMap<ServiceIndex, RequiredDowntime>,
    /// The last rollout whose migration may have broken any earlier code.
    last_breaking: BTreeMap<ServiceIndex, RolloutId>,
}

#[derive(Clone)]
struct RequiredDowntime {
    fence: Fence,
    rollout: RolloutId,
    has_schema: bool,
    has_started: bool,
}

/// Whether the change stops a host for a downtime. Such a grant is exempt from promise P1
/// (capacity).
pub(super) fn is_stop(service: &Service, change: &UpgradeLock) -> bool {
    change.purpose == Purpose::Converge
        && change.to.is_none()
        && service.active().is_some_and(|it| {
            it.downtime.requested && it.phase == RolloutPhase::Migrating && it.paused.is_none()
        })
}

fn has_migrated(service: &Service, release: &ReleaseId) -> bool {
    service
        .migrations()
        .get(release)
        .is_some_and(|it| it.per == MigratePer::Host || it.fleet == MigrationState::Succeeded)
}

impl Downtime {
    /// Whether the push needs a downtime, because of `--downtime` or a policy.
    pub(super) fn was_requested(&self, id: RolloutId) -> bool {
        self.requested.contains_key(&id)
    }

    /// Whether the rollout is a service's last one whose migration may have broken earlier code.
    pub(super) fn is_last_breaking(&self, id: RolloutId) -> bool {
        self.last_breaking.values().any(|last| *last == id)
    }

    /// Whether the migration with this lock has a downtime.
    pub(super) fn covers_migration(&self, fence: Fence) -> bool {
        self.down.values().any(|down| down.fence == fence)
    }

    /// A retry repeats a failed push with its options.
    pub(crate) fn inherit_on_retry(&mut self, applied: &AppliedEntry<'_>) {
        let Some(Request::RetryMigration { release }) = applied.request() else { return };
        let rollouts =
            applied.before.services.values().flat_map(|service| service.rollouts().values());
        let pushes =
            rollouts.filter(|it| it.target.as_ref().is_some_and(|target| target.id == *release));
        let has_flag = |id| Some(*self.requested.get(&id)? || self.inherited.contains_key(&id));
        if let Some(has_flag) = pushes.filter_map(|it| has_flag(it.id)).max() {
            self.requested.insert(RolloutId(applied.after.revision.0), has_flag);
        }
    }

    pub(crate) fn record_request(&mut self, applied: &AppliedEntry<'_>) {
        let services = &applied.after.services;
        if let (Mutation::Request { service, .. }, Some(request), Reply::Accepted(id)) =
            (applied.mutation, applied.request(), applied.reply)
            && let Some(rollout) = services[service]
                .rollouts()
                .get(id)
                .filter(|it| it.kind == RolloutKind::Push && id.0 == applied.after.revision.0)
        {
            let has_flag = matches!(request, Request::Push { options, .. } if options.downtime);
            let migrates = rollout
                .target
                .as_ref()
                .is_some_and(|it| it.migrates && !has_migrated(&services[service], &it.id));
            let is_wanted =
                |name| wants_downtime(applied.after, name) || runs_exclusive(applied.before, name);
            if has_flag || migrates && services.keys().any(is_wanted) {
                self.requested.insert(*id, has_flag);
            }
            if let Some(earlier) = rollout.downtime.inherited_from
                && let Some(release) = self.release_with_flag(applied.before, earlier)
            {
                self.requested.insert(*id, false);
                self.inherited.insert(*id, release);
            }
        }
        if let (Some(Request::Push { options, .. }), Reply::Joined(id)) =
            (applied.request(), applied.reply)
            && options.downtime
            && self.inherited.remove(id).is_some()
        {
            self.requested.insert(*id, true);
        }

        self.inherited.retain(|id, earlier| {
            let is_cancelled = services.values().any(|service| {
                service.rollouts().get(id).is_some_and(|it| !it.downtime.requested)
                    && has_migrated(service, earlier)
            });
            if is_cancelled {
                self.requested.remove(id);
            }
            !is_cancelled
        });
    }

    /// The release of a push that had `--downtime`, or has inherited it.
    fn release_with_flag(&self, fleet: &Fleet, id: RolloutId) -> Option<ReleaseId> {
        if self.requested.get(&id) != Some(&true) && !self.inherited.contains_key(&id) {
            return None;
        }
        let rollout = fleet.services.values().find_map(|service| service.rollouts().get(&id))?;
        Some(rollout.target.as_ref()?.id.clone())
    }

    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        self.record_request(applied);
        let services = &applied.after.services;
        self.down.retain(|_, down| {
            services
                .values()
                .any(|it| it.migration_lock().is_some_and(|lock| lock.fence == down.fence))
        });
        let lock = services
            .keys()
            .find_map(|name| applied.new_lock(name))
            .filter(|lock| lock.task == Task::Migrate);
        for (number, name) in world.services.iter().enumerate() {
            let Some(service) = services.get(name) else { continue };
            let Some((active, target)) =
                service.active().and_then(|it| Some((it, it.target.as_ref()?)))
            else {
                continue;
            };
            let requested = self
                .requested
                .get(&active.id)
                .copied()
                .filter(|_| active.kind == RolloutKind::Push);
            // A joint push stops nothing while it is queued. Until then, another service's policy
            // does not bind this one.
            let is_queued = services.values().any(|other| other.next_id() == Some(active.id));
            let must_be_down = requested.is_some_and(|has_flag| {
                has_flag || wants_downtime(applied.after, name) || !is_queued
            });
            if let Some(lock) = lock.filter(|lock| lock.release.id == target.id && must_be_down) {
                self.down.insert(
                    number,
                    RequiredDowntime {
                        fence: lock.fence,
                        rollout: active.id,
                        has_schema: target.schema.is_some(),
                        has_started: false,
                    },
                );
            }
            let hosts =
                || applied.after.hosts_declaring(name).map(|(_, host_service)| host_service);
            if !hosts()
                .filter_map(|host_service| applied.new_change(host_service))
                .any(|change| is_stop(service, change))
            {
                continue;
            }
            let is_first = applied
                .before
                .services
                .values()
                .filter_map(Service::active)
                .all(|it| !it.downtime.stopped);
            if requested
                .is_none_or(|has_flag| is_first && !has_flag && has_migrated(service, &target.id))
            {
                return Err(("P1", format!("{} stops {name} without need", active.id)));
            }
            let is_silent = |host_service: &HostService| {
                host_service.availability == Availability::Unknown
                    && host_service.current.is_some()
                    && host_service.change.as_ref().is_none_or(|it| it.phase != PhaseKind::Parked)
            };
            if is_first && hosts().any(is_silent) {
                return Err((
                    "P1",
                    format!(
                        "{} stops {name}, but a silent host will hold the migration",
                        active.id
                    ),
                ));
            }
        }
        Ok(())
    }

    pub(crate) fn on_task_start(&mut self, fence: Fence) {
        for (service, down) in self.down.iter_mut().filter(|(_, down)| down.fence == fence) {
            down.has_started = true;
            if !down.has_schema {
                self.last_breaking.insert(*service, down.rollout);
            }
        }
    }

    pub(crate) fn check_running(
        &self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
    ) -> Verdict {
        if let Some(down) = self.down.get(&instance.service).filter(|down| down.has_started) {
            return Err((
                "downtime",
                format!("{instance} runs {release} during the migration of {}", down.rollout),
            ));
        }
        let Some((since, service)) =
            self.last_breaking.get(&instance.service).zip(world.service_record(instance.service))
        else {
            return Ok(());
        };
        let is_requested = service.rollouts().range(*since..).any(|(_, it)| {
            let is_automatic = matches!(it.kind, RolloutKind::RollbackOf { aborted: false, .. });
            !is_automatic && it.target.as_ref().is_some_and(|target| target.id == *release)
                || it.outcome() == Some(&Outcome::Aborted)
                    && it.before.as_ref().is_some_and(|before| before.id == *release)
        });
        if is_requested {
            Ok(())
        } else {
            Err((
                "downtime",
                format!("{instance} returns to {release} by itself after the migration of {since}"),
            ))
        }
    }
}

fn wants_downtime(fleet: &Fleet, name: &ServiceName) -> bool {
    let service = &fleet.services[name];
    let targets = service.active().into_iter().chain(service.next()).flat_map(|it| &it.target);
    service.policy.downtime
        || targets.chain(service.last_completed()).any(|it| it.is_exclusive(name))
        || runs_exclusive(fleet, name)
}

fn runs_exclusive(fleet: &Fleet, name: &ServiceName) -> bool {
    fleet.hosts_declaring(name).filter(|(_, it)| !it.stands_by).any(|(_, it)| {
        let granted = it.change.iter().flat_map(|change| &change.to);
        it.current.iter().chain(granted).any(|release| release.is_exclusive(name))
    })
}
