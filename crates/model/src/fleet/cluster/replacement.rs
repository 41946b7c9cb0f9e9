//! Lets a restored cluster replace one that formed on empty disks in the meantime and has no
//! rollouts.
//!
//! Guarantees: no acknowledged push is lost (P11). Log order decides: replacement is refused after
//! a push, and requests are refused once the cluster is marked for replacement.

use std::sync::Arc;

use crate::{
    ClusterId, Fence,
    fleet::{
        Adoption, Fleet, MigrationState, Operator, Refusal, Rejection, Reply, Secrets, Service,
        context::{EventWriter, ServiceContext},
    },
    time::WallTime,
};

impl Fleet {
    pub(in crate::fleet) fn mark_for_replacement(
        &mut self,
        to: &ClusterId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        if by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        if let Some((service, _)) =
            self.services.iter().find(|(_, existing)| !existing.rollouts.is_empty())
        {
            return Err(Rejection::ClusterInUse { service: service.clone(), to: to.clone() }.into());
        }
        self.replaced_by = Some(to.clone());
        Ok(Reply::Done)
    }

    /// Adds the state that the `replaced` cluster has adopted to a restored backup.
    /// Otherwise the hosts would return to the backup's releases, and delete the secrets that it
    /// lacks.
    pub fn keep_adopted(&mut self, replaced: &Self, backup_position: Fence) {
        if !replaced.has_adopted {
            return;
        }
        for (host, record) in replaced.present() {
            if self.hosts.get(host).is_none_or(|existing| existing.departed.is_some()) {
                self.hosts.insert(host.clone(), record.clone().into());
            }
        }
        let mut writer = EventWriter::new(self.revision, self.incarnation, WallTime(0));
        for (name, adopted) in &replaced.services {
            let restored = self.services.entry(name.clone()).or_default();
            restored.mixed |= adopted.mixed;
            // Copy removals here: a removed service has no adoption record, so it never reaches
            // `catch_up_to` below.
            restored.keep_removals(adopted);
            let Some(adoption) = &adopted.adoption else { continue };
            let Ok(mut context) = self.context(name, &mut writer) else { continue };
            let is_newer = adoption.checkpoint.position() > backup_position;
            if is_newer {
                context.catch_up_to(adopted, adoption);
            }
            context.service.secrets.granted.extend(adopted.secrets.granted.iter().cloned());
            if is_newer || adopted.secrets.current >= context.service.secrets.current {
                context.keep_secrets(&adopted.secrets);
            }
            // The backup may predate these jobs, and the hosts that run them.
            context.service.merge_jobs(adopted);
            context.reset_jobs_after_recovery();
        }
    }

    /// Fails if this cluster is marked for replacement, because anything it accepts would be lost.
    pub(in crate::fleet) fn check_not_replaced(&self) -> Result<(), Refusal> {
        self.replaced_by
            .as_ref()
            .map_or(Ok(()), |to| Err(Refusal::BeingReplaced { to: to.clone() }))
    }
}

impl Service {
    /// Adds the replaced cluster's job records. It began without any history, so the backup's
    /// history is kept.
    fn merge_jobs(&mut self, replaced: &Self) {
        for (name, newer) in &replaced.jobs {
            let job = Arc::make_mut(self.jobs.entry(name.clone()).or_default());
            job.lock.clone_from(&newer.lock);
            job.last = newer.last.clone().or(job.last.take());
            job.handled_until = job.handled_until.max(newer.handled_until);
            job.last_success = job.last_success.max(newer.last_success);
            job.last_skipped = job.last_skipped.max(newer.last_skipped);
        }
    }

    /// Copies the records of the data that removals in the replaced cluster have left on the hosts.
    fn keep_removals(&mut self, replaced: &Self) {
        self.removals
            .extend(replaced.removals.clone().into_iter().filter(|(_, removal)| removal.is_done()));
        if replaced.data_owner.is_some() {
            self.data_owner.clone_from(&replaced.data_owner);
        }
        // The service stays removed only if the backup has no deployment of it. Otherwise the
        // backup restores it.
        if replaced.is_removed && self.completed.is_empty() && self.rollouts.is_empty() {
            self.is_removed = true;
            self.stopped.clone_from(&replaced.stopped);
        }
    }
}

impl ServiceContext<'_> {
    /// Moves a restored service to the newer state that its hosts had.
    fn catch_up_to(&mut self, adopted: &Service, adoption: &Adoption) {
        let service = &mut *self.service;
        service
            .completed
            .retain(|existing| adopted.completed.iter().all(|release| release.id != existing.id));
        service.completed.extend(adopted.completed.iter().cloned());
        for release in &adopted.completed {
            service.quarantine.remove(&release.id);
            service.retreats.remove(&release.id);
        }
        service.git_revs.extend(adopted.git_revs.clone());
        service.mixed = adopted.mixed;
        service.is_removed = adopted.is_removed;
        service.stopped.clone_from(&adopted.stopped);
        if !adoption.checkpoint.is_partial {
            service.policy = adopted.policy.clone();
            service.ahead.clone_from(&adopted.ahead);
            service.channels.clone_from(&adopted.channels);
            service.channels.values_mut().for_each(|channel| channel.at = self.writer.revision);
        }
        for (release, migrations) in &adopted.migrations {
            let is_unknown = migrations
                .states()
                .all(|(_, state)| matches!(state, MigrationState::Unknown { .. }));
            let restored = service.migrations.get(release);
            let is_same = restored
                .is_some_and(|it| it.fleet == migrations.fleet && it.hosts == migrations.hosts);
            if restored.is_none() || migrations.undone || !(is_unknown || is_same) {
                service.migrations.insert(release.clone(), migrations.clone());
            }
        }
        for partner in &adopted.database.partners {
            let _ = self.share_with(partner);
        }
        if adopted.database.floor.generation > self.service.database.floor.generation {
            self.set_floor(&adopted.database.floor);
        }
        self.record_contracted(adopted.database.contracted);
        if let Some(contract) = &adopted.contract {
            self.presume_applied(&contract.release);
        }
    }

    fn keep_secrets(&mut self, adopted: &Secrets) {
        let secrets = &mut self.service.secrets;
        secrets.add_versions(&adopted.versions);
        secrets.staged.clone_from(&adopted.staged);
        secrets.lost_version = adopted.lost_version;
        self.adopt_secrets(adopted.current);
        for rollout in [self.service.active, self.service.next].into_iter().flatten() {
            self.update_secrets(rollout);
        }
        self.prune_secrets();
    }
}
