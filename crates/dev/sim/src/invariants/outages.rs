//! Tracks requested stops and downtimes, which allow exceptions to promises P1 (capacity) and P5 (locks).
//!
//! Each cause applies to one service, and ends with its stop or rollout.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Release, RolloutId, ServiceName,
    fleet::{Act, Fleet, Outcome, Reply, Request, Rollout, RolloutKind, Service, Task},
};

use super::{Applied, downtime::Downtime};

#[derive(Default)]
pub(crate) struct Outages {
    /// The services that a person has stopped, each with the rollout that the stop may suspend for a restore.
    stops: BTreeMap<ServiceName, Option<RolloutId>>,
    /// The rollouts that have asked for a downtime or inherited one, and whether it had a migration without `[schema]`.
    downtimes: BTreeMap<(ServiceName, RolloutId), bool>,
    /// A program or a restore may have broken the generations below this one.
    floor: u32,
    /// The services on a restored database.
    restored: BTreeSet<ServiceName>,
}

impl Outages {
    pub(crate) fn on_entry(&mut self, applied: &Applied<'_>, downtime: &Downtime) {
        self.follow_downtimes(applied, downtime);
        self.follow_programs(applied);
        self.follow_requests(applied);
        // A push after a restore also ends a stop.
        self.stops.retain(|name, _| applied.after.services[name].stopped.is_some());
    }

    pub(crate) fn is_stopped(&self, name: &ServiceName) -> bool {
        self.stops.contains_key(name)
    }

    pub(crate) fn has_downtime(&self, rollout: &Rollout) -> bool {
        self.downtimes.contains_key(&(rollout.service.clone(), rollout.id))
    }

    /// Whether a person has stopped the service during this rollout, while its database could need a restore.
    pub(crate) fn is_suspended(&self, rollout: &Rollout) -> bool {
        let Some(Some(suspended)) = self.stops.get(&rollout.service) else { return false };
        // A partner's failure can undo a suspended joint push.
        rollout.id == *suspended
            || matches!(rollout.kind, RolloutKind::RollbackOf { rollout, .. } if rollout == *suspended)
    }

    fn follow_downtimes(&mut self, applied: &Applied<'_>, downtime: &Downtime) {
        for (name, service) in &applied.after.services {
            // The newest push may already have ended, because a higher floor drops it from the queue.
            let recent = [service.active, service.next, service.rollouts.keys().next_back().copied()];
            for id in recent.into_iter().flatten().filter(|id| downtime.was_asked(*id)) {
                self.downtimes.entry((name.clone(), id)).or_default();
            }
            let previous = applied.before.services.get(name).and_then(|before| before.active);
            let replaced = previous.and_then(|id| service.rollouts.get(&id));
            if let Some((replaced, active)) = replaced.zip(service.active)
                && replaced.id != active
                && matches!(replaced.outcome(), None | Some(Outcome::Superseded { .. }))
                && let Some(&is_unchecked) = self.downtimes.get(&(name.clone(), replaced.id))
            {
                self.downtimes.insert((name.clone(), active), is_unchecked);
            }
        }
    }

    fn follow_programs(&mut self, applied: &Applied<'_>) {
        for name in applied.after.services.keys() {
            let Some(lock) = applied.new_lock(name) else { continue };
            self.floor = self.floor.max(match lock.task {
                Task::BackupForMigrate => 0,
                Task::Migrate => lock.release.tolerates(),
                // After a failed backup, a person may run the contract and record its success.
                Task::BackupForContract | Task::Contract => lock.release.generation(),
            });
            if lock.task == Task::Migrate && lock.release.generation() == 0 {
                for active in sharing(applied.after, name).filter_map(|(_, service)| service.active()) {
                    let entry = self.downtimes.entry((active.service.clone(), active.id));
                    entry.and_modify(|is_unchecked| *is_unchecked = true);
                }
            }
        }
    }

    fn follow_requests(&mut self, applied: &Applied<'_>) {
        let (Act::Ask { service: name, .. }, Reply::Done) = (applied.act, applied.reply) else { return };
        let fleet = applied.before;
        match applied.request() {
            Some(Request::Stop) => {
                let is_broken = sharing(fleet, name).any(|(name, service)| self.is_broken(name, service));
                self.stops.entry(name.clone()).or_insert(fleet.services[name].active.filter(|_| is_broken));
            }
            Some(Request::SetSchema { .. } | Request::RecordRestore { .. }) => {
                self.restored.extend(sharing(fleet, name).map(|(name, _)| name.clone()));
                let floors = applied.after.services.values().map(|service| service.database.floor.generation);
                self.floor = floors.max().unwrap_or_default();
            }
            Some(Request::ResolveMigration { release, verdict: model::fleet::Verdict::Succeeded }) => {
                // The person vouches for a program, possibly one that started before a restore.
                let floor = &applied.after.services[name].database.floor;
                if floor.raised_by.as_ref() == Some(release) {
                    self.floor = self.floor.max(floor.generation);
                }
            }
            _ => (),
        }
    }

    /// Whether the database may not fit the release that the service runs, deploys or would roll back to.
    fn is_broken(&self, name: &ServiceName, service: &Service) -> bool {
        let is_too_old = |release: &Release| release.generation() < self.floor;
        let is_too_new = |release: &Release| {
            self.restored.contains(name) && (service.is_ahead(release) || service.will_migrate(release))
        };
        service.last_completed().is_some_and(is_too_old)
            || service.active().is_some_and(|active| {
                active.before.iter().chain(&active.target).any(is_too_old)
                    || active.before.as_ref().is_some_and(is_too_new)
                    || self.downtimes.get(&(name.clone(), active.id)) == Some(&true)
            })
    }
}

/// The service and its partners.
fn sharing<'a>(
    fleet: &'a Fleet,
    name: &'a ServiceName,
) -> impl Iterator<Item = (&'a ServiceName, &'a Service)> {
    let partners = &fleet.services[name].database.partners;
    partners.iter().chain([name]).map(|name| (name, &fleet.services[name]))
}
