//! Links services that share a database, and keeps their migration records in sync.

use std::{collections::BTreeSet, sync::Arc};

use crate::{
    HostId, Policy, Release, ServiceName,
    fleet::{MigrationState, Migrations, Refusal, Rejection, context::ServiceContext, since},
    policy::MigratePer,
};

pub(in crate::fleet) fn per_host_refusal(service: &ServiceName) -> Refusal {
    Rejection::MigratesPerHost { service: service.clone() }.into()
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn for_partners(&mut self, mut work: impl FnMut(&mut Self)) {
        for name in self.service.database().partners.clone() {
            let _ = self.switch_to(&name, &mut work);
        }
    }

    /// Runs `work` for this service and each partner.
    pub(in crate::fleet) fn for_self_and_partners(&mut self, mut work: impl FnMut(&mut Self)) {
        work(self);
        self.for_partners(work);
    }

    /// Like [`Self::for_self_and_partners`], but ends at the first refusal.
    pub(in crate::fleet) fn try_for_self_and_partners(
        &mut self,
        mut work: impl FnMut(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        work(self)?;
        self.service
            .database()
            .partners
            .clone()
            .iter()
            .try_for_each(|name| self.switch_to(name, &mut work)?)
    }

    /// Applies the database keys of a new policy, or refuses it.
    pub(in crate::fleet) fn adopt_policy(&mut self, policy: &Policy) -> Result<(), Refusal> {
        let has_schema =
            self.service.wanted_releases().iter().any(|release| release.generation() > 0);
        let open = [self.service.active(), self.service.next()].into_iter().flatten();
        let is_planned = open.into_iter().any(|rollout| {
            rollout.downtime.requested
                || rollout.target.as_ref().is_some_and(|target| target.generation() > 0)
        });
        let shares = policy
            .schema_of
            .as_ref()
            .map_or(!self.service.database().partners.is_empty(), |other| other != self.name);
        if policy.migrate == MigratePer::Host
            && (has_schema || is_planned || shares || policy.downtime)
        {
            return Err(per_host_refusal(self.name));
        }
        match &policy.schema_of {
            Some(own) if own == self.name => self.detach(),
            Some(other)
                if self.service.former_owner().is_some()
                    && policy.schema_of != self.service.policy.schema_of =>
            {
                self.atomically(|context| {
                    // The operator says which database the removed service uses from now on.
                    if !context.service.database().partners.contains(other) {
                        context.start_over();
                    }
                    context.service.presence.forget_former_owner();
                    context.share_with(other)
                })
            }
            Some(other) => self.share_with(other),
            None => Ok(()),
        }
    }

    fn check_unlocked(&self, names: &BTreeSet<ServiceName>) -> Result<(), Refusal> {
        let view = self.view();
        let locked = names
            .iter()
            .filter_map(|name| view.find_service(name))
            .find(|(_, it)| it.migration_lock().is_some());
        locked.map_or(Ok(()), |(name, _)| {
            Err(Rejection::MigrationRunning { service: name.clone() }.into())
        })
    }

    /// Detaches the service from its partners. It keeps its copy of the floor and the migration
    /// records.
    fn detach(&mut self) -> Result<(), Refusal> {
        let name = self.name;
        let partners = &self.service.database().partners;
        // If all services use one policy file, the database owner's `schema_of` names the owner
        // itself. Do not detach it then.
        let is_owner = self
            .view()
            .database_services()
            .any(|(other, it)| other != name && it.policy.schema_of.as_ref() == Some(name));
        if partners.is_empty() || is_owner {
            return Ok(());
        }
        if let Some(active) = self.service.active() {
            return Err(Refusal::Busy { rollout: active.id, phase: active.phase.label().into() });
        }
        self.check_unlocked(&partners.iter().chain([name]).cloned().collect())?;
        self.update_database(|database| database.partners.retain(|partner| partner != name));
        self.service.database.shared.partners.clear();
        Ok(())
    }

    /// Gives the service an empty database. Its partners keep the old one.
    pub(in crate::fleet) fn leave_database(&mut self) {
        let name = self.name;
        self.for_partners(|partner| {
            partner.service.database.shared.partners.retain(|other| other != name);
            partner.service.policy.schema_of.take_if(|other| other == name);
            partner.touch();
        });
        self.service.policy.schema_of = None;

        let mut old = std::mem::take(&mut self.service.database);
        self.service.database.since = Some(self.writer.fence());
        if old.shared.partners.is_empty() {
            // P2: no partner has these results. Their generations say nothing about the new database.
            old.migrations.values_mut().for_each(|record| Arc::make_mut(record).generation = 0);
            self.service.database.migrations = old.migrations;
        }
    }

    /// Merges this service's database with that of `other`. All partners get the higher floor and
    /// every known migration result.
    pub(in crate::fleet) fn share_with(&mut self, other: &ServiceName) -> Result<(), Refusal> {
        self.link(other, true)
    }

    /// Restores a link that the log has lost. The services already share their database, so neither a
    /// running migration nor an old release may prevent that.
    pub(super) fn relink(&mut self, other: &ServiceName) -> Result<(), Refusal> {
        self.link(other, self.level < since::MIGRATION_RISKS)
    }

    fn link(&mut self, other: &ServiceName, is_checked: bool) -> Result<(), Refusal> {
        if self.service.database().partners.contains(other) {
            return Ok(());
        }
        let theirs = self.switch_to(other, |context| context.service.clone())?;
        if theirs.policy.migrate == MigratePer::Host {
            return Err(per_host_refusal(other));
        }
        let ours = self.service.database();
        let view = self.view();
        let names: BTreeSet<_> = ours
            .partners
            .iter()
            .chain(&theirs.database().partners)
            .chain([self.name, other])
            .cloned()
            .collect();

        let floor =
            std::cmp::max_by_key(&ours.floor, &theirs.database().floor, |floor| floor.generation)
                .clone();
        if is_checked {
            self.check_unlocked(&names)?;
            names
                .iter()
                .filter_map(|name| view.find_service(name))
                .try_for_each(|entry| view.check_service(entry, floor.generation))?;
        }
        let contracted = ours.contracted.max(theirs.database().contracted);
        let history = ours.history.merged(&theirs.database().history);
        let mut records: Vec<_> = theirs
            .database
            .migrations
            .into_iter()
            .chain(self.service.migrations().clone())
            .collect();
        records.retain(|(_, migrations)| migrations.fleet != MigrationState::Never);
        records.retain(|(_, it)| is_checked || !matches!(it.fleet, MigrationState::Running { .. }));
        for name in &names {
            self.switch_to(name, |context| {
                let service = &mut *context.service;
                service.database.shared.partners =
                    names.iter().filter(|partner| *partner != name).cloned().collect();
                for (id, migrations) in &records {
                    let own = service
                        .database
                        .migrations
                        .entry(id.clone())
                        .or_insert_with(|| migrations.clone());
                    if own.per == MigratePer::Fleet && own.fleet == MigrationState::Never {
                        *own = migrations.clone();
                    }
                }
            })?;
        }
        self.set_floor(&floor);
        self.update_history(|own| own.clone_from(&history));
        self.record_contracted(contracted);
        // A contract that has run for one partner must not run again for another.
        self.for_self_and_partners(|context| {
            if let Some(contract) =
                context.service.contract().filter(|it| it.state != MigrationState::Never)
            {
                context.set_contract_state(contract.state.clone());
            }
        });
        Ok(())
    }

    /// Copies a migration's result to the partners. Until then, the lock prevents them from
    /// starting the same migration.
    pub(in crate::fleet) fn share_result(
        &mut self,
        release: &Release,
        host: &HostId,
        state: &MigrationState,
    ) {
        if self.service.migrates_per(release) == MigratePer::Host {
            return;
        }
        self.for_partners(|partner| {
            let is_settled = matches!(
                partner.service.migration(release, host),
                MigrationState::Running { .. } | MigrationState::Succeeded
            );
            if *state != MigrationState::Never && !is_settled {
                let migrations = partner.service.database.migrations.entry(release.id.clone());
                migrations.or_insert_with(|| {
                    Arc::new(Migrations::for_release(release, MigratePer::Fleet))
                });
                partner.record_migration(release, host, state.clone());
                partner.resume_if_resolved(&release.id);
            }
        });
    }
}
