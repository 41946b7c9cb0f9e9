//! Reconstructs the database's state after the loss of the log, or of its end. A migration counts as
//! succeeded only with proof (P2), and the floor assumes the worst (P14).

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    Fence, HostId, Release, ReleaseId,
    fleet::{
        Database, Holdings, MigrationState, Migrations, Predecessor, Service, Task,
        UNPROVEN_MIGRATION, context::ServiceContext, since,
    },
    policy::MigratePer,
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn adopt_migrations(&mut self, host: &HostId, holdings: &Holdings) {
        let service = &mut *self.service;
        let Some(adoption) = &service.adoption else { return };
        let summary = &holdings.checkpoint.summary;

        let unknown = MigrationState::Unknown {
            host: host.clone(),
            reason: UNPROVEN_MIGRATION.into(),
            tail: "".into(),
        };
        let granted = holdings.migrations.iter().map(|(_, release)| release);
        let releases = summary
            .completed
            .iter()
            .chain(&summary.targets)
            .chain(&holdings.running)
            .chain(granted);
        for release in releases.filter(|release| release.migrates) {
            let saved_per = adoption.checkpoint.summary.safeguards.migrate_per.get(&release.id);
            let per = saved_per.copied().unwrap_or(service.policy.migrate);
            let migrations = service.database.migrations.entry(release.id.clone());
            let migrations =
                migrations.or_insert_with(|| Migrations::for_release(release, per).into());
            if *migrations.state_for(host) == MigrationState::Never {
                Arc::make_mut(migrations).set(host, unknown.clone());
            }
        }
        for (release, migrations) in &mut service.database.migrations {
            let migrations = Arc::make_mut(migrations);
            let proven = if migrations.per == MigratePer::Host {
                &holdings.started
            } else {
                adoption.proven()
            };
            let was_undone = migrations.undone;
            migrations.undone |= adoption.checkpoint.summary.undone.contains(release);
            if migrations.undone && !was_undone {
                migrations.set(host, unknown.clone());
            } else if !migrations.undone
                && proven.contains(release)
                && matches!(migrations.state_for(host), MigrationState::Unknown { .. })
            {
                migrations.set(host, MigrationState::Succeeded);
            }
        }

        let newest = adoption.clone();
        let later =
            holdings.migrations.iter().filter(|(fence, _)| *fence > newest.checkpoint.position());
        // Older checkpoints do not say which migrations have ended.
        let is_old = newest.checkpoint.level() < since::MIGRATION_RISKS;
        let targets = if is_old { &newest.checkpoint.summary.targets[..] } else { &[] };
        for release in later.map(|(_, release)| release).chain(targets) {
            self.mark_unsettled(&release.id);
        }
    }

    /// P14: adopts the highest floor, and assumes that any migration or contract that may have run
    /// since the checkpoint did run.
    ///
    /// Skips a checkpoint from before another application took the service, and does not link a
    /// partner that was taken after the checkpoint.
    pub(in crate::fleet) fn adopt_database(&mut self, holdings: &Holdings) {
        let summary = &holdings.checkpoint.summary;
        let name = self.name;
        if summary.safeguards.database_since < self.service.database_since() {
            return;
        }

        for partner in summary.partners.iter().filter(|partner| *partner != name) {
            let since = self.view().find_service(partner).and_then(|(_, it)| it.database_since());
            if since > Some(holdings.checkpoint.position()) {
                continue;
            }

            // This fails if no host has declared the partner yet. The two are then linked when its
            // first host enrols.
            let _ = self.relink(partner);
        }
        if summary.floor.generation > self.service.database().floor.generation {
            self.set_floor(&summary.floor);
        }
        self.record_contracted(summary.contracted);
        if self.level >= since::MIGRATION_RISKS {
            self.share_recovered_results();
        }
        let later =
            holdings.migrations.iter().filter(|(fence, _)| *fence > holdings.checkpoint.position());
        for release in later.map(|(_, release)| release) {
            self.raise_floor(release.tolerates(), release, None);
        }
        for release in
            holdings.running.iter().filter(|release| !summary.undone.contains(&release.id))
        {
            self.raise_floor(if release.migrates { release.tolerates() } else { 0 }, release, None);
        }
        // A contract runs only after its release has completed.
        if let Some(completed) =
            summary.completed.last().filter(|it| !self.service.is_migration_undone(it))
        {
            self.presume_applied(completed);
        }
        // P2: a rollback to that release would otherwise run its contract again.
        if let Some(release) = &summary.safeguards.started_contract
            && self.level >= since::STARTED_CONTRACTS
            && !self.service.is_migration_undone(release)
        {
            self.presume_applied(release);
        }
    }

    /// Raises a restored log's database to the newer state that was adopted from hosts.
    pub(in crate::fleet) fn merge_database(&mut self, adopted: &Service) {
        let Database { partners, floor, contracted, last_backup: _, history: _ } =
            adopted.database();
        for partner in partners {
            let _ = self.relink(partner);
        }
        if floor.generation > self.service.database().floor.generation {
            self.set_floor(floor);
        }
        self.record_contracted(*contracted);

        self.share_recovered_results();
        if let Some(contract) = adopted.contract() {
            self.presume_applied(&contract.release);
        }
    }

    /// P2: the partners' hosts may know nothing of these migrations, which must not run again.
    fn share_recovered_results(&mut self) {
        let mut records = self.service.migrations().clone();
        records.retain(|_, it| {
            !matches!(it.fleet, MigrationState::Never | MigrationState::Running { .. })
        });
        self.for_partners(|partner| {
            for (release, record) in &records {
                let own = partner.service.database.migrations.entry(release.clone());
                let own = own.or_insert_with(|| record.clone());
                if record.fleet == MigrationState::Succeeded
                    && matches!(own.fleet, MigrationState::Unknown { .. })
                    && !own.undone
                {
                    own.clone_from(record);
                }
                partner.resume_if_resolved(release);
            }
        });
    }

    /// Assumes that the lost end of the log has started every program that it could.
    pub(in crate::fleet) fn recover_database(&mut self, from: &Predecessor) {
        if self.level >= since::MIGRATION_RISKS {
            let endangered = self.service.endangered_releases();
            self.service.database.broken.extend(endangered);
        }
        self.assume_lock_used();
        for release in self.migrating_releases() {
            self.mark_release_migrations_unknown(&release, from);
        }

        let next = self.service.next().and_then(|next| next.target.as_ref());
        let in_use: Vec<Release> =
            self.service.wanted_releases().into_iter().chain(next).cloned().collect();
        for release in in_use {
            self.mark_unsettled(&release.id);
            self.presume_applied(&release);
        }
    }

    /// P2: marks the lock's task as started. In the lost log, the lock may have been used or given
    /// to another host.
    fn assume_lock_used(&mut self) {
        let Some(lock) = self.service.migration_lock().cloned() else { return };
        let state = MigrationState::Running { host: lock.host.clone(), started: true };
        if lock.task == Task::Contract {
            self.set_contract_state(state);
        } else if let Some(migrations) = self
            .service
            .database
            .migrations
            .get_mut(&lock.release.id)
            .filter(|_| lock.task == Task::Migrate)
        {
            Arc::make_mut(migrations).set(&lock.host, state);
        }
    }

    /// All known releases with a migration. Includes those of ended rollouts, which may have been
    /// pushed again.
    fn migrating_releases(&self) -> Vec<Release> {
        let targets =
            self.service.rollouts().values().filter_map(|rollout| rollout.target.as_ref());
        let releases = targets.chain(self.service.completed()).filter(|release| release.migrates);
        let releases: BTreeMap<&ReleaseId, &Release> =
            releases.map(|release| (&release.id, release)).collect();
        releases.into_values().cloned().collect()
    }

    /// P2: marks the release's unstarted migrations as unknown, because they may have started in
    /// the lost log.
    fn mark_release_migrations_unknown(&mut self, release: &Release, from: &Predecessor) {
        let reason = format!(
            "the cluster was rebuilt from what {} knew; it may have been started since",
            from.host
        );
        let hosts: Vec<HostId> = self.members().map(|(host, _)| host.clone()).collect();
        for host in &hosts {
            self.mark_migration_unknown(release, host, &reason);
        }
    }

    /// P14: raises the floor for another application's releases if the host's checkpoint shows that
    /// they use the same database. A takeover would have changed `database_since`.
    pub(in crate::fleet) fn reconcile_rename(&mut self, holdings: &Holdings) {
        let summary = &holdings.checkpoint.summary;
        if summary.safeguards.database_since != self.service.database_since()
            || summary.partners.is_empty()
        {
            return;
        }

        let granted = holdings.migrations.iter().map(|(_, release)| release);
        for release in granted.chain(&holdings.running) {
            // The checkpoint is no evidence if it predates the application's first push.
            let mut saved = summary.completed.last().into_iter().chain(&summary.targets);
            if saved.any(|it| it.application() == release.application())
                && self.may_be_of_new_owner(release)
                && !summary.undone.contains(&release.id)
            {
                self.presume_applied(release);
            }
        }
    }

    /// Checks a host's migration grants, oldest first. Only the last can still be running.
    pub(in crate::fleet) fn reconcile_migration_grants(
        &mut self,
        host: &HostId,
        grants: &[(Fence, Release)],
    ) {
        let unrecorded = grants
            .last()
            .filter(|(_, release)| !self.service.migrations().contains_key(&release.id));
        for (fence, release) in grants {
            self.reconcile_migration_grant(host, *fence, release);
        }
        if let Some((_, release)) = unrecorded {
            self.mark_unsettled(&release.id);
        }
    }

    /// P2: marks a migration as unknown if a host reports a grant from another incarnation that is
    /// not recorded here.
    pub(in crate::fleet) fn reconcile_migration_grant(
        &mut self,
        host: &HostId,
        fence: Fence,
        release: &Release,
    ) {
        let migrations = self.service.migrations().get(&release.id);
        let is_recorded = migrations.is_some_and(|migrations| {
            migrations.per == MigratePer::Fleet || migrations.hosts.contains_key(host)
        });
        if is_recorded || fence.incarnation == self.writer.fence().incarnation {
            return;
        }
        let reason =
            format!("{host} was granted it under fence {fence}, before this cluster was rebuilt");
        if self.service.migration(release, host) == MigrationState::Never
            && !self.may_be_of_new_owner(release)
        {
            self.presume_applied(release);
        }
        self.mark_migration_unknown(release, host, &reason);
    }

    fn mark_migration_unknown(&mut self, release: &Release, host: &HostId, reason: &str) {
        if self.service.migration(release, host) != MigrationState::Never {
            return;
        }
        let per = self.service.policy.migrate;
        self.service
            .database
            .migrations
            .entry(release.id.clone())
            .or_insert_with(|| Migrations::for_release(release, per).into());
        let host_id = host.clone();
        let reason = reason.to_owned();
        let state = MigrationState::Unknown { host: host_id, reason, tail: "".into() };
        self.set_migration_state(release, host, state);
    }
}
