//! P2 migrate once: migrations never overlap, and run once per release (or per host) unless an
//! operator retries. A contract starts once for each schema generation. Both rules apply per
//! database. A shared database is identified by the index of its first service.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, Release, ReleaseId, Revision,
    fleet::{Lock, Mutation, Reply, Request, Task, Verdict as Resolution},
    policy::MigratePer,
};

use super::{AppliedEntry, Verdict};
use crate::{
    HostIndex, ServiceIndex,
    scenario::ReleaseSpec,
    world::{Instance, World},
};

/// Identifies a migration. The host is set for per-host migrations.
type Key = (ServiceIndex, ReleaseId, Option<HostIndex>);

#[derive(Default)]
pub(crate) struct MigrateOnce {
    starts: BTreeMap<Key, u32>,
    /// The number of retries that an operator has allowed.
    allowed_retries: BTreeMap<(ServiceIndex, ReleaseId), u32>,
    /// Migration locks that an operator broke. The operator is responsible for programs that run
    /// under them.
    broken_locks: BTreeSet<(ServiceIndex, Fence)>,
    /// Migrations that have really succeeded.
    successes: BTreeSet<Key>,
    /// Those that ran once for all hosts. An outdated log may have another `migrate.per`.
    fleet_successes: BTreeSet<(ServiceIndex, ReleaseId)>,
    resolved_as_succeeded: BTreeSet<(ServiceIndex, ReleaseId)>,
    /// Migrations that a restore has undone.
    undone: BTreeSet<ReleaseId>,
    /// The grant under which the contract of each generation last started.
    contracts: BTreeMap<u32, Fence>,
    /// When an operator allowed the contract of a generation again.
    contract_retries: Vec<(u32, Revision)>,
}

impl MigrateOnce {
    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) -> Verdict {
        let Mutation::Request { service, request, .. } = applied.mutation else { return Ok(()) };
        let (Some(service), Reply::Done | Reply::Joined(_)) =
            (world.service_number(service), applied.reply)
        else {
            return Ok(());
        };
        let database = world.scenario.sharing_database(service).start;
        if let Some(Request::ResolveMigration { release, verdict: Resolution::Retry }) =
            applied.request()
        {
            self.contract_retries.push((
                world.release_spec(service, release).release().generation(),
                applied.after.revision,
            ));
        }
        match request {
            Request::RecordRestore { .. } => {
                self.contracts
                    .retain(|generation, _| world.storage.data.contracted.contains(generation));
            }
            Request::SetSchema { generation, undo, keep_migrations }
                if applied.request().is_some() =>
            {
                let releases =
                    world.scenario.service(service).releases.iter().map(ReleaseSpec::release);
                for release in releases {
                    let is_later = *generation < release.generation();
                    if is_later {
                        self.contract_retries.push((release.generation(), applied.after.revision));
                    }
                    if is_later && !keep_migrations || undo.contains(&release.id) {
                        *self.allowed_retries.entry((database, release.id.clone())).or_default() +=
                            1;
                        self.undone.insert(release.id);
                    }
                }
            }
            Request::ResolveMigration { release, verdict: Resolution::Retry }
            | Request::ReleaseQuarantine { release }
            | Request::RetryMigration { release } => {
                // Each of these requests allows a retry of a migration that is not known to have
                // succeeded.
                *self.allowed_retries.entry((database, release.clone())).or_default() += 1;
            }
            Request::ResolveMigration { release, verdict: Resolution::Succeeded } => {
                self.resolved_as_succeeded.insert((database, release.clone()));
            }
            Request::BreakMigrationLock | Request::BreakGrant { lock: Lock::Migration, .. } => {
                let before = applied.before.services.get(&world.services[service]);
                let lock = before.and_then(|before| before.migration_lock());
                self.broken_locks.extend(lock.map(|lock| (service, lock.fence)));
            }
            _ => (),
        }
        Ok(())
    }

    fn key(world: &World, host: HostIndex, service: ServiceIndex, release: &ReleaseId) -> Key {
        let record = world.fleet.services.get(&world.services[service]);
        let per = record
            .and_then(|record| record.migrations().get(release))
            .map_or(MigratePer::Fleet, |record| record.per);
        (
            world.scenario.sharing_database(service).start,
            release.clone(),
            (per == MigratePer::Host).then_some(host),
        )
    }

    /// A program is about to be started under the migration lock.
    pub(crate) fn check_start(
        &mut self,
        world: &World,
        instance: Instance,
        release: &Release,
        fence: Fence,
        task: Task,
    ) -> Verdict {
        let Instance { host, service, .. } = instance;
        let mut instances = world.scenario.sharing_database(service).flat_map(|service| {
            (0..world.hosts.len()).map(move |host| Instance::first(host, service))
        });
        let other = instances.find(|other| {
            let run = world.keeper(*other).migration.as_ref().filter(|run| run.end.is_none());
            run.is_some_and(|run| !self.broken_locks.contains(&(other.service, run.fence)))
        });
        if let Some(other) = other.filter(|_| !self.broken_locks.contains(&(service, fence))) {
            return Err((
                "P2",
                format!(
                    "{instance} starts {task} of {}, and a program runs on {other}",
                    release.id
                ),
            ));
        }
        if task == Task::Contract
            && let Some(last) = self.contracts.insert(release.generation(), fence)
        {
            let between = last.min(fence).revision..last.max(fence).revision;
            if !self.contract_retries.iter().any(|(generation, revision)| {
                *generation == release.generation() && between.contains(revision)
            }) {
                return Err((
                    "P2",
                    format!(
                        "{instance} starts the contract of generation {} again",
                        release.generation()
                    ),
                ));
            }
        }
        if task != Task::Migrate {
            return Ok(());
        }
        let key = Self::key(world, host, service, &release.id);
        let starts = self.starts.entry(key).or_default();
        *starts += 1;
        let database = world.scenario.sharing_database(service).start;
        let retries =
            self.allowed_retries.get(&(database, release.id.clone())).copied().unwrap_or_default();
        if *starts > 1 + retries {
            return Err((
                "P2",
                format!(
                    "h{host} starts the migration of {}, which has now started {starts} times",
                    release.id
                ),
            ));
        }
        Ok(())
    }

    /// A migration has really succeeded.
    pub(crate) fn record_success(
        &mut self,
        world: &World,
        instance: Instance,
        release: &ReleaseId,
    ) {
        let database = world.scenario.sharing_database(instance.service).start;
        if Self::key(world, instance.host, instance.service, release).2.is_none() {
            self.fleet_successes.insert((database, release.clone()));
        }
        self.successes
            .extend([None, Some(instance.host)].map(|host| (database, release.clone(), host)));
    }

    pub(crate) fn was_undone(&self, release: &ReleaseId) -> bool {
        self.undone.contains(release)
    }

    /// Forgets the migrations of a host that was rebuilt.
    pub(crate) fn forget_host(&mut self, host: HostIndex) {
        self.starts.retain(|(_, _, owner), _| *owner != Some(host));
        self.successes.retain(|(_, _, owner)| *owner != Some(host));
    }

    /// Whether the migration has really succeeded, or an operator has resolved it as succeeded.
    pub(crate) fn has_succeeded(
        &self,
        world: &World,
        host: HostIndex,
        service: ServiceIndex,
        release: &ReleaseId,
    ) -> bool {
        let migration = (world.scenario.sharing_database(service).start, release.clone());
        self.resolved_as_succeeded.contains(&migration)
            || self.fleet_successes.contains(&migration)
            || self.successes.contains(&Self::key(world, host, service, release))
    }
}
