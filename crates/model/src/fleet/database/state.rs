//! The state of a service's database.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    Fence, ReleaseId,
    fleet::{
        Contract, Database, MigrationLock, MigrationState, Migrations, Service, Summary, Task,
        service::{Merge, stored_as},
    },
};

/// The state of a service's database, its migrations and its contract.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct DatabaseState {
    pub(super) shared: Database,
    /// Migration records by release. Kept permanently, so that no migration starts twice.
    pub(super) migrations: BTreeMap<ReleaseId, Arc<Migrations>>,
    pub(super) lock: Option<MigrationLock>,
    /// The pending `bin/contract`.
    pub(super) contract: Option<Contract>,
    /// The releases that need a migration which a restore has undone. Recorded from fleet level 4
    /// on.
    pub(super) ahead: BTreeSet<ReleaseId>,
    /// A restore was recorded during the current stop, and outside a rollout. A rollback may then
    /// end the stop.
    pub(super) is_restored: bool,
    /// The releases whose migration may still be running, for as long as its result is unknown.
    pub(super) unsettled: BTreeSet<ReleaseId>,
    /// The completed releases that a migration with downtime, and without `[schema]`, may have
    /// broken. Empty again once a rollout completes.
    pub(super) broken: BTreeSet<ReleaseId>,
    /// When the service left the database of its former application.
    pub(super) since: Option<Fence>,
}

stored_as!(DatabaseState {
    shared: database,
    migrations: migrations,
    lock: migration_lock,
    contract: contract,
    ahead: ahead,
    is_restored: is_restored,
    unsettled: unsettled,
    broken: broken,
    since: database_since
});

impl Service {
    pub(in crate::fleet) fn database_since(&self) -> Option<Fence> {
        self.database.since
    }

    pub fn database(&self) -> &Database {
        &self.database.shared
    }

    pub fn migrations(&self) -> &BTreeMap<ReleaseId, Arc<Migrations>> {
        &self.database.migrations
    }

    pub fn migration_lock(&self) -> Option<&MigrationLock> {
        self.database.lock.as_ref()
    }

    pub fn contract(&self) -> Option<&Contract> {
        self.database.contract.as_ref()
    }

    pub fn ahead(&self) -> &BTreeSet<ReleaseId> {
        &self.database.ahead
    }

    pub fn is_restored(&self) -> bool {
        self.database.is_restored
    }
}

impl DatabaseState {
    /// Drops the output of a release's failed migrations.
    pub(in crate::fleet) fn discard_output(&mut self, release: &ReleaseId) {
        if let Some(migrations) = self.migrations.get_mut(release) {
            Arc::make_mut(migrations).discard_output();
        }
    }

    /// Allows a release's failed migrations to run again.
    pub(in crate::fleet) fn allow_retry(&mut self, release: &ReleaseId) {
        let Some(migrations) = self.migrations.get_mut(release).map(Arc::make_mut) else { return };
        let states = std::iter::once(&mut migrations.fleet).chain(migrations.hosts.values_mut());
        for state in states.filter(|state| matches!(state, MigrationState::Failed { .. })) {
            *state = MigrationState::Never;
        }
    }

    /// Records an operator's decision to start a release that is ahead of the restored database.
    pub(in crate::fleet) fn allow_ahead(&mut self, release: &ReleaseId) {
        self.ahead.remove(release);
    }

    pub(in crate::fleet) fn end_stop(&mut self) {
        self.is_restored = false;
    }

    /// Sets the version of the secrets that the pending contract runs with.
    pub(in crate::fleet) fn use_secrets(&mut self, version: Option<Fence>) {
        if let Some(contract) = &mut self.contract {
            contract.release.secrets = version;
        }
    }

    /// Needs the summary's `policy`, `completed` and `targets`.
    pub(in crate::fleet) fn checkpoint(&self, summary: &mut Summary) {
        let Self {
            shared,
            migrations,
            lock,
            contract,
            ahead,
            // Without it, a stop ends only when an operator says so.
            is_restored: _,
            unsettled,
            broken,
            since,
        } = self;
        // Backups are ordered by revisions of this log. `status` names their loss.
        let Database { partners, floor, contracted, last_backup: _, history: _ } = shared;
        let undone = migrations
            .iter()
            .filter(|(_, record)| record.undone && record.fleet != MigrationState::Succeeded);

        summary.partners.clone_from(partners);
        summary.floor.clone_from(floor);
        summary.contracted = *contracted;
        summary.undone = undone.map(|(release, _)| release.clone()).collect();
        summary.ahead.clone_from(ahead);
        let running =
            lock.iter().filter(|lock| !lock.task.is_backup()).map(|lock| &lock.release.id);
        // An adoption can give the contract to any of the partners.
        let awaits_partner = summary.completed.last().filter(|release| {
            contract.is_none() && release.has_contract() && release.generation() > *contracted
        });
        let unknown = unsettled.iter().filter(|id| {
            migrations
                .get(*id)
                .is_some_and(|it| it.states().any(|(_, state)| state.unknown_on().is_some()))
                || contract.as_ref().is_some_and(|it| it.state.unknown_on().is_some())
                || awaits_partner.is_some_and(|release| release.id == **id)
        });
        summary.safeguards.unsettled = unknown.chain(running).cloned().collect();
        for target in summary.targets.iter().filter(|target| target.migrates) {
            let list = match migrations.get(&target.id).map(|record| &record.fleet) {
                // It may start before the host saves another summary.
                None | Some(MigrationState::Never) => &mut summary.safeguards.unsettled,
                Some(MigrationState::Succeeded) => &mut summary.safeguards.migrated,
                Some(_) => continue,
            };
            list.insert(target.id.clone());
        }
        for release in summary.completed.iter().chain(&summary.targets) {
            if let Some(record) = migrations.get(&release.id)
                && record.per != summary.policy.migrate
            {
                summary.safeguards.migrate_per.insert(release.id.clone(), record.per);
            }
        }
        summary.safeguards.broken.clone_from(broken);
        summary.safeguards.database_since = *since;
    }

    /// `shared`, `migrations` and `contract` take the evidence of every host: see `recovery.rs`.
    pub(in crate::fleet) fn adopt(&mut self, summary: &Summary) {
        let Self {
            shared: _,
            migrations: _,
            lock: _,
            contract: _,
            ahead,
            is_restored: _,
            unsettled,
            broken,
            since,
        } = self;
        ahead.clone_from(&summary.ahead);
        unsettled.clone_from(&summary.safeguards.unsettled);
        broken.clone_from(&summary.safeguards.broken);
        *since = summary.safeguards.database_since;
    }

    /// `shared` and `contract` concern the partners too: see `merge_database`.
    pub(in crate::fleet) fn merge(&mut self, adopted: &Self, merge: Merge) {
        let Self {
            shared: _,
            migrations,
            lock,
            contract: _,
            ahead,
            is_restored: _,
            unsettled,
            broken,
            since,
        } = self;
        if !merge.is_newer {
            return;
        }

        if !merge.is_partial {
            ahead.clear();
        }
        ahead.extend(adopted.ahead.iter().cloned());
        for (release, record) in &adopted.migrations {
            let is_unknown =
                record.states().all(|(_, state)| matches!(state, MigrationState::Unknown { .. }));
            let restored = migrations.get(release);
            if restored.is_some_and(|it| it.per != record.per) && !record.undone {
                continue;
            }
            let is_same =
                restored.is_some_and(|it| it.fleet == record.fleet && it.hosts == record.hosts);
            if restored.is_none() || record.undone || !(is_unknown || is_same) {
                // P2: the adopted record lacks the results of the hosts that it has not seen.
                let mut hosts = restored.map(|it| it.hosts.clone()).unwrap_or_default();
                hosts.extend(record.hosts.clone());
                migrations.insert(
                    release.clone(),
                    Migrations { hosts, ..Migrations::clone(record) }.into(),
                );
            }
        }
        // The log may know of a migration that the hosts' checkpoint does not.
        unsettled.extend(adopted.unsettled.iter().cloned());
        broken.clone_from(&adopted.broken);
        *since = adopted.since;
        // The holder may have forgotten this old grant, and would report that it never started.
        lock.take_if(|lock| {
            lock.task == Task::Migrate
                && migrations
                    .get(&lock.release.id)
                    .is_some_and(|record| record.state_for(&lock.host).allows_start())
        });
        // The replaced cluster may have begun a new host's migration.
        if lock.is_none() {
            *lock = adopted.lock.clone().filter(|lock| lock.task == Task::Migrate);
        }
    }

    pub(in crate::fleet) fn remove(&mut self) {
        let Self {
            shared: _,
            migrations: _,
            lock: _,
            contract,
            ahead: _,
            is_restored,
            unsettled: _,
            broken,
            since: _,
        } = self;
        contract.take_if(|contract| contract.state == MigrationState::Never);
        *is_restored = false;
        broken.clear();
    }
}
