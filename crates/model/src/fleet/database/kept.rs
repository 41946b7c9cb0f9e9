//! Takes the state of a removed service's database from the record that a host has saved.

use std::{collections::BTreeMap, sync::Arc};

use super::state::DatabaseState;
use crate::{
    HostId, ReleaseId, Revision,
    fleet::{
        MigrationState, Migrations, Service, Summary, UNPROVEN_MIGRATION, context::ServiceContext,
        since,
    },
};

impl Migrations {
    /// P2: a migration that has started, and not succeeded, may have any result by now.
    fn adopted_from(&self, host: &HostId) -> Self {
        let mut record = Self { ended: Revision::default(), ..self.clone() };
        for state in std::iter::once(&mut record.fleet).chain(record.hosts.values_mut()) {
            if !state.allows_start() && *state != MigrationState::Never {
                let (host, reason) = (host.clone(), UNPROVEN_MIGRATION.into());
                *state = MigrationState::Unknown { host, reason, tail: "".into() };
            }
        }
        record
    }
}

impl Service {
    /// Whether the `records` show a migration or a result that this state does not have.
    pub(in crate::fleet) fn lacks_migration_of(
        &self,
        records: &BTreeMap<ReleaseId, Arc<Migrations>>,
    ) -> bool {
        records.iter().any(|(release, record)| {
            self.migrations().get(release).is_none_or(|own| own.fleet != record.fleet)
        })
    }
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn adopt_kept_database(
        &mut self,
        host: &HostId,
        summary: &Summary,
        records: &BTreeMap<ReleaseId, Arc<Migrations>>,
    ) {
        let saved_since = summary.safeguards.database_since;
        if saved_since < self.service.database_since() {
            return;
        }
        if saved_since > self.service.database_since() {
            self.leave_database();
        }
        if summary.floor.generation > self.service.database().floor.generation {
            self.set_floor(&summary.floor);
        }
        self.record_contracted(summary.contracted);

        // P14: a log from before the removal has releases, and the record cannot vouch for them.
        if self.service.lacks_migration_of(records) && self.level >= since::REMOVED_MIGRATIONS {
            let completed = self.service.completed().to_vec();
            self.service.database.mark_broken(&completed);
        }

        let DatabaseState {
            // No host vouches for the owner of a removed service, so its partners stay unlinked.
            shared: _,
            migrations,
            lock,
            ahead,
            unsettled,
            since,
            // A removal ends these.
            contract: _,
            is_restored: _,
            broken: _,
        } = &mut self.service.database;
        *since = saved_since;
        ahead.extend(summary.ahead.iter().cloned());
        unsettled.extend(summary.safeguards.unsettled.iter().cloned());
        for (release, record) in records {
            let has_succeeded = record.fleet == MigrationState::Succeeded;
            let is_locked = lock.as_ref().is_some_and(|lock| lock.release.id == *release);
            if !migrations.contains_key(release) || (!is_locked && (has_succeeded || record.undone))
            {
                migrations.insert(release.clone(), record.adopted_from(host).into());
            }
        }
    }
}
