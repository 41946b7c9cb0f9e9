//! P2 migrate once: never two at once, and once for each release (or once on each host), unless an operator says again.
//! A contract starts once for each generation. Both count for each database, which is named by its first service.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, Release, ReleaseId, Revision,
    fleet::{Act, Lock, Reply, Request, Task, Verdict as Word},
    policy::MigratePer,
};

use super::{Applied, Verdict};
use crate::{
    HostNo, ServiceNo,
    scenario::Traits,
    world::{Spot, World},
};

/// A migration that counts by itself: of a release, on a host where it is run on each.
type Key = (ServiceNo, ReleaseId, Option<HostNo>);

/// What it remembers.
#[derive(Default)]
pub(crate) struct MigrateOnce {
    starts: BTreeMap<Key, u32>,
    /// How often an operator has said that it may be started again.
    again: BTreeMap<(ServiceNo, ReleaseId), u32>,
    /// Grants of the migration lock that an operator broke: he answers for what runs under them.
    broken: BTreeSet<(ServiceNo, Fence)>,
    /// What has really succeeded, and what an operator says has.
    well: BTreeSet<Key>,
    said: BTreeSet<(ServiceNo, ReleaseId)>,
    /// Migrations that a restore has undone.
    undone: BTreeSet<ReleaseId>,
    /// The grant under which the contract of each generation last started.
    contracts: BTreeMap<u32, Fence>,
    /// When an operator allowed the contract of a generation again.
    contract_again: Vec<(u32, Revision)>,
}

impl MigrateOnce {
    pub(crate) fn applied(&mut self, world: &World, applied: &Applied<'_>) -> Verdict {
        let Act::Ask { service, request, .. } = applied.act else { return Ok(()) };
        let (Some(service), Reply::Done | Reply::Joined(_)) = (world.service_number(service), applied.reply)
        else {
            return Ok(());
        };
        let database = world.scenario.sharing(service).start;
        if let Some(Request::ResolveMigration { release, verdict: Word::Retry }) = applied.request() {
            self.contract_again
                .push((world.traits(service, release).release().generation(), applied.after.revision));
        }
        match request {
            Request::RecordRestore { .. } => {
                self.contracts.retain(|generation, _| world.storage.data.contracted.contains(generation));
            }
            Request::SetSchema { generation, undo, keep_migrations } if applied.request().is_some() => {
                let releases = world.scenario.service(service).releases.iter().map(Traits::release);
                for release in releases {
                    let is_later = *generation < release.generation();
                    if is_later {
                        self.contract_again.push((release.generation(), applied.after.revision));
                    }
                    if is_later && !keep_migrations || undo.contains(&release.id) {
                        *self.again.entry((database, release.id.clone())).or_default() += 1;
                        self.undone.insert(release.id);
                    }
                }
            }
            Request::ResolveMigration { release, verdict: Word::Retry }
            | Request::ReleaseQuarantine { release }
            | Request::RetryMigration { release } => {
                // Both leave to start again all that is not known to have succeeded.
                *self.again.entry((database, release.clone())).or_default() += 1;
            }
            Request::ResolveMigration { release, verdict: Word::Succeeded } => {
                self.said.insert((database, release.clone()));
            }
            Request::BreakMigrationLock | Request::BreakGrant { lock: Lock::Migration, .. } => {
                let before = applied.before.services.get(&world.services[service]);
                let lock = before.and_then(|before| before.migration_lock.as_ref());
                self.broken.extend(lock.map(|lock| (service, lock.fence)));
            }
            _ => (),
        }
        Ok(())
    }

    fn key(world: &World, host: HostNo, service: ServiceNo, release: &ReleaseId) -> Key {
        let known = world.fleet.services.get(&world.services[service]);
        let per = known
            .and_then(|known| known.migrations.get(release))
            .map_or(MigratePer::Fleet, |known| known.per);
        (world.scenario.sharing(service).start, release.clone(), (per == MigratePer::Host).then_some(host))
    }

    /// A program is about to be started under the migration lock.
    pub(crate) fn starts(
        &mut self,
        world: &World,
        spot: Spot,
        release: &Release,
        fence: Fence,
        task: Task,
    ) -> Verdict {
        let Spot { host, service, .. } = spot;
        let mut spots = world
            .scenario
            .sharing(service)
            .flat_map(|service| (0..world.hosts.len()).map(move |host| Spot::first(host, service)));
        let other = spots.find(|other| {
            let run = world.keeper(*other).migration.as_ref().filter(|run| run.end.is_none());
            run.is_some_and(|run| !self.broken.contains(&(other.service, run.fence)))
        });
        if let Some(other) = other.filter(|_| !self.broken.contains(&(service, fence))) {
            return Err((
                "P2",
                format!("{spot} starts {task} of {}, and a program runs on {other}", release.id),
            ));
        }
        if task == Task::Contract
            && let Some(last) = self.contracts.insert(release.generation(), fence)
        {
            let between = last.min(fence).revision..last.max(fence).revision;
            if !self.contract_again.iter().any(|(of, at)| *of == release.generation() && between.contains(at))
            {
                return Err((
                    "P2",
                    format!("{spot} starts the contract of generation {} again", release.generation()),
                ));
            }
        }
        if task != Task::Migrate {
            return Ok(());
        }
        let key = Self::key(world, host, service, &release.id);
        let starts = self.starts.entry(key).or_default();
        *starts += 1;
        let may = 1 + self
            .again
            .get(&(world.scenario.sharing(service).start, release.id.clone()))
            .copied()
            .unwrap_or_default();
        if may < *starts {
            return Err((
                "P2",
                format!("h{host} starts the migration of {} for the {starts}. time", release.id),
            ));
        }
        Ok(())
    }

    /// A migration has really succeeded.
    pub(crate) fn succeeded(&mut self, world: &World, spot: Spot, release: &ReleaseId) {
        let database = world.scenario.sharing(spot.service).start;
        self.well.extend([None, Some(spot.host)].map(|host| (database, release.clone(), host)));
    }

    pub(crate) fn was_undone(&self, release: &ReleaseId) -> bool {
        self.undone.contains(release)
    }

    /// The machine is another one, on which nothing was ever run.
    pub(crate) fn built_anew(&mut self, host: HostNo) {
        self.starts.retain(|(_, _, of), _| *of != Some(host));
        self.well.retain(|(_, _, of)| *of != Some(host));
    }

    /// Whether it has really succeeded, or somebody answers for that.
    pub(crate) fn is_well(
        &self,
        world: &World,
        host: HostNo,
        service: ServiceNo,
        release: &ReleaseId,
    ) -> bool {
        self.said.contains(&(world.scenario.sharing(service).start, release.clone()))
            || self.well.contains(&Self::key(world, host, service, release))
    }
}
