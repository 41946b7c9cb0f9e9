//! Tracks requested stops and downtimes, which allow exceptions to promises P1 (capacity) and P5
//! (locks).
//!
//! Each exception applies to one service, and ends with the stop or rollout that caused it.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Release, RolloutId, ServiceName,
    fleet::{Fleet, Mutation, Outcome, Reply, Request, Rollout, RolloutKind, Service, Task},
};

use super::{AppliedEntry, downtime::Downtime};
use crate::world::World;

#[derive(Clone, Default)]
pub(crate) struct Outages {
    /// The services that an operator has stopped. The value is the active rollout, if the stop may
    /// suspend it for a database restore.
    stops: BTreeMap<ServiceName, Option<RolloutId>>,
    /// The rollouts that have asked for a downtime or inherited one. The value is whether the
    /// downtime had a migration without `[schema]`.
    downtimes: BTreeMap<(ServiceName, RolloutId), bool>,
    /// Releases below this schema generation may no longer work, because of a migration, a
    /// contract or a restore.
    floor: u32,
    /// The services whose database was restored, or has migrations that a lost log knew of.
    restored: BTreeSet<ServiceName>,
}

impl Outages {
    pub(crate) fn on_entry(&mut self, applied: &AppliedEntry<'_>, downtime: &Downtime) {
        self.track_downtimes(applied, downtime);
        self.track_tasks(applied);
        self.track_requests(applied);
        // A push after a restore also ends a stop.
        self.stops.retain(|name, _| applied.after.services[name].stopped().is_some());
    }

    /// Takes the stops and the floor that hosts have brought from a lost log.
    pub(crate) fn adopt(&mut self, world: &World) {
        for (name, service) in &world.fleet.services {
            if service.stopped().is_some() && world.was_requested(|it| *it == Request::Stop) {
                self.stops.entry(name.clone()).or_default();
            }
            if !service.migrations().is_empty() || service.is_irreversible() {
                self.restored.insert(name.clone());
            }
            self.floor = self.floor.max(service.database().floor.generation);
        }
    }

    pub(crate) fn is_stopped(&self, name: &ServiceName) -> bool {
        self.stops.contains_key(name)
    }

    pub(crate) fn has_downtime(&self, rollout: &Rollout) -> bool {
        self.downtimes.contains_key(&(rollout.service.clone(), rollout.id))
    }

    /// Whether a person has stopped the service during this rollout, while its database could need
    /// a restore.
    pub(crate) fn is_suspended(&self, rollout: &Rollout) -> bool {
        let Some(Some(suspended)) = self.stops.get(&rollout.service) else { return false };
        // A partner's failure can undo a suspended joint push.
        rollout.id == *suspended
            || matches!(rollout.kind, RolloutKind::RollbackOf { rollout, .. } if rollout == *suspended)
    }

    fn track_downtimes(&mut self, applied: &AppliedEntry<'_>, downtime: &Downtime) {
        for (name, service) in &applied.after.services {
            // The newest push may already have ended, because a higher floor drops it from the
            // queue.
            let recent = [
                service.active_id(),
                service.next_id(),
                service.rollouts().keys().next_back().copied(),
            ];
            for id in recent.into_iter().flatten().filter(|id| downtime.was_requested(*id)) {
                self.downtimes.entry((name.clone(), id)).or_default();
            }
            let previous = applied.before.services.get(name).and_then(|before| before.active_id());
            let replaced = previous.and_then(|id| service.rollouts().get(&id));
            if let Some((replaced, active)) = replaced.zip(service.active_id())
                && replaced.id != active
                && matches!(replaced.outcome(), None | Some(Outcome::Superseded { .. }))
                && let Some(&lacks_schema) = self.downtimes.get(&(name.clone(), replaced.id))
            {
                self.downtimes.insert((name.clone(), active), lacks_schema);
            }
        }
    }

    fn track_tasks(&mut self, applied: &AppliedEntry<'_>) {
        for name in applied.after.services.keys() {
            let Some(lock) = applied.new_lock(name) else { continue };
            self.floor = self.floor.max(match lock.task {
                Task::BackupForMigrate => 0,
                Task::Migrate => lock.release.tolerates(),
                // After a failed backup, a person may run the contract and record its success.
                Task::BackupForContract | Task::Contract => lock.release.generation(),
            });
            if lock.task == Task::Migrate && lock.release.generation() == 0 {
                for active in
                    with_partners(applied.after, name).filter_map(|(_, service)| service.active())
                {
                    let entry = self.downtimes.entry((active.service.clone(), active.id));
                    entry.and_modify(|lacks_schema| *lacks_schema = true);
                }
            }
        }
    }

    fn track_requests(&mut self, applied: &AppliedEntry<'_>) {
        let (Mutation::Request { service: name, .. }, Reply::Done) =
            (applied.mutation, applied.reply)
        else {
            return;
        };
        let fleet = applied.before;
        match applied.request() {
            Some(Request::Stop) => {
                let may_need_restore = with_partners(fleet, name)
                    .any(|(name, service)| self.may_need_restore(name, service));
                self.stops
                    .entry(name.clone())
                    .or_insert(fleet.services[name].active_id().filter(|_| may_need_restore));
            }
            Some(Request::Remove(_)) => {
                self.stops.entry(name.clone()).or_default();
            }
            Some(Request::SetSchema { .. } | Request::RecordRestore { .. }) => {
                self.restored.extend(with_partners(fleet, name).map(|(name, _)| name.clone()));
                let floors = applied
                    .after
                    .services
                    .values()
                    .map(|service| service.database().floor.generation);
                self.floor = floors.max().unwrap_or_default();
            }
            Some(Request::ResolveMigration {
                release,
                verdict: model::fleet::Verdict::Succeeded,
            }) => {
                // The operator declares that a task has succeeded, possibly one that started before
                // a restore.
                let floor = &applied.after.services[name].database().floor;
                if floor.raised_by.as_ref() == Some(release) {
                    self.floor = self.floor.max(floor.generation);
                }
            }
            _ => (),
        }
    }

    /// Whether the database may not fit the release that the service runs, deploys or would roll
    /// back to.
    fn may_need_restore(&self, name: &ServiceName, service: &Service) -> bool {
        let is_too_old = |release: &Release| release.generation() < self.floor;
        let is_too_new = |release: &Release| {
            self.restored.contains(name)
                && (service.is_ahead(release) || service.will_migrate(release))
        };
        service.last_completed().is_some_and(is_too_old)
            || self.restored.contains(name) && service.is_irreversible()
            || service.active().is_some_and(|active| {
                active.before.iter().chain(&active.target).any(is_too_old)
                    || active.before.as_ref().is_some_and(is_too_new)
                    || self.downtimes.get(&(name.clone(), active.id)) == Some(&true)
            })
    }
}

/// The service and its partners.
fn with_partners<'a>(
    fleet: &'a Fleet,
    name: &'a ServiceName,
) -> impl Iterator<Item = (&'a ServiceName, &'a Service)> {
    let partners = &fleet.services[name].database().partners;
    partners.iter().chain([name]).map(|name| (name, &fleet.services[name]))
}
