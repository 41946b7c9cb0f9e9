//! Lets a restored cluster replace one that formed on empty disks in the meantime and has no
//! rollouts.
//!
//! Guarantees: no acknowledged push is lost (P11). Log order decides: replacement is refused after
//! a push, and requests are refused once the cluster is marked for replacement.

use std::sync::Arc;

use crate::{
    ClusterId, Fence,
    fleet::{
        Fleet, Operator, Outcome, Refusal, Rejection, Reply, Service,
        context::{EventWriter, ServiceContext},
        service::Merge,
        since,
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
            self.services.iter().find(|(_, existing)| !existing.rollouts().is_empty())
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
        let Self {
            has_adopted,
            services,
            keyring,
            freeze,
            lost_hosts,
            hosts: _,
            revision: _,
            incarnation: _,
            level: _,
            events: _,
            last_evicted: _,
            predecessors: _,
            origin: _,
            formed: _,
            prefers_log: _,
            replaced_by: _,
            outbox: _,
            calls: _,
            proposals: _,
        } = replaced;

        let knows_freeze = replaced.newest_adopted().is_some_and(|newest| {
            newest.position() > backup_position
                && newest.summary.safeguards.level >= since::DISK_COMPARISON
        });
        self.freeze.merge(freeze, knows_freeze);
        Arc::make_mut(&mut self.keyring).merge(keyring);
        self.revoke_banned_approvals();
        self.lost_hosts.retain(|host, _| replaced.present().all(|(name, _)| name != host));
        if self.level >= since::LOST_HOSTS {
            self.lost_hosts.extend(lost_hosts.clone());
        }
        if *has_adopted {
            self.keep_adopted_hosts(replaced);
        }

        let mut writer = EventWriter::new(self.revision, self.incarnation, WallTime(0));
        for (name, adopted) in services {
            let Ok(mut context) = self.context(name, &mut writer) else { continue };
            if *has_adopted {
                context.merge_adopted(adopted, adopted.adopted_position() > Some(backup_position));
                context.merge_removed(adopted, backup_position);
                context.start_merged_hosts();
            } else {
                // Hosts without services may still have brought the records of removed ones.
                context.merge_removed(adopted, backup_position);
            }
        }
    }

    /// Adds the hosts and the services that only the `replaced` cluster has.
    fn keep_adopted_hosts(&mut self, replaced: &Self) {
        for (host, record) in replaced.present() {
            if self.hosts.get(host).is_none_or(|existing| existing.departed.is_some()) {
                self.hosts.insert(host.clone(), record.clone().into());
            }
        }
        for name in replaced.services.keys() {
            self.services.entry(name.clone()).or_default();
        }
    }

    /// Fails if this cluster is marked for replacement, because anything it accepts would be lost.
    pub(in crate::fleet) fn check_not_replaced(&self) -> Result<(), Refusal> {
        self.replaced_by
            .as_ref()
            .map_or(Ok(()), |to| Err(Refusal::BeingReplaced { to: to.clone() }))
    }
}

impl ServiceContext<'_> {
    /// Merges the state that was adopted from hosts into this service.
    pub(super) fn merge_adopted(&mut self, adopted: &Service, is_newer: bool) {
        let is_adopted = adopted.adoption.is_some();
        let is_partial = adopted.adoption.as_ref().is_some_and(|it| it.checkpoint.is_partial);
        let revision = self.writer.revision;

        if is_newer && self.level >= since::DISK_COMPARISON {
            self.end_outdated_work(adopted);
        }
        if is_newer && !is_partial && adopted.database_since() != self.service.database_since() {
            self.start_over();
        }
        // A state from after a removal has no release, so the log's release stays. That state does
        // not say where the release's data is (P27), or whether it still works (P14).
        let is_from_after_removal = is_newer
            && adopted.completed().is_empty()
            && !self.service.completed().is_empty()
            && self.level >= since::REMOVED_MIGRATIONS;
        // A host's record of the removal may already have brought the migration, and marked it.
        let may_be_broken = is_from_after_removal
            && (self.service.is_irreversible()
                || self.service.lacks_migration_of(adopted.migrations()));
        if is_from_after_removal && !is_partial {
            self.service.policy.clone_from(&adopted.policy);
        }
        let is_partial = is_partial || is_from_after_removal;
        self.service.merge(adopted, Merge { is_adopted, is_newer, is_partial, revision });
        if may_be_broken {
            let completed = self.service.completed().to_vec();
            self.service.database.mark_broken(&completed);
        }
        self.mark_standby_hosts();
        if is_adopted {
            self.merge_shared(adopted, is_newer);
        }
    }

    /// Starts the hosts that are parked for a stop which only one of the two states had. Call it
    /// after the whole merge, which decides whether their release may run.
    pub(super) fn start_merged_hosts(&mut self) {
        if self.level >= since::DISK_COMPARISON && self.service.stopped().is_none() {
            self.start_hosts();
        }
    }

    /// P2 and P14: merges the database of a removed service, if its state was newer than the log.
    /// The removal is not repeated, because the log may have hosts that still run the service, and
    /// they would lose its secrets.
    fn merge_removed(&mut self, removed: &Service, backup_position: Fence) {
        let merged = removed.adopted_position().max(Some(backup_position));
        // The hosts offer their records again, but the backup's release could start before that.
        let has_migrated = removed.kept_position() > merged
            && self.service.lacks_migration_of(removed.migrations());
        if removed.removed_adoption() <= merged && !has_migrated {
            return;
        }

        self.end_outdated_work(removed);
        if removed.database_since() > self.service.database_since() {
            self.start_over();
        }
        let revision = self.writer.revision;
        let merge = Merge { is_adopted: true, is_newer: true, is_partial: true, revision };
        self.service.database.merge(&removed.database, merge);
        self.merge_database(removed);
        // The removal has discarded the last release, so nothing tells which releases still work.
        let completed = self.service.completed().to_vec();
        self.service.database.mark_broken(&completed);
    }

    /// Merges the database, quarantines, secrets and jobs where that also changes partners, hosts
    /// or rollouts, which [`Service::merge`] cannot do.
    fn merge_shared(&mut self, adopted: &Service, is_newer: bool) {
        if is_newer {
            self.merge_database(adopted);
            let revoked =
                adopted.adoption.iter().flat_map(|it| &it.checkpoint.summary.safeguards.revoked);
            for host in revoked.filter(|host| !adopted.secrets.is_granted(host)) {
                self.end_grant(host);
            }
        } else if self.level >= since::DISK_COMPARISON {
            self.keep_later_quarantines(adopted);
        }
        if is_newer || adopted.secrets.current() >= self.service.secrets.current() {
            self.merge_secrets(&adopted.secrets);
        }
        // The log may predate these jobs, and the hosts that run them.
        self.reset_jobs_after_recovery();
    }

    /// P6: keeps the quarantines made after the adoption, which even a newer backup lacks.
    fn keep_later_quarantines(&mut self, adopted: &Service) {
        let Some(adoption) = &adopted.adoption else { return };
        let saved = &adoption.checkpoint.summary.safeguards.quarantine;
        for (release, record) in adopted.quarantine() {
            if saved.contains_key(release) || self.is_last_completed(release) {
                continue;
            }

            self.quarantine(release, None, &record.reason);
            if let Some(active) = self.service.active()
                && active.target.as_ref().is_some_and(|target| target.id == *release)
            {
                self.finish(active.id, &Outcome::Aborted);
            }
        }
    }

    /// Ends the adoption and the rollouts that the log has left open.
    fn end_outdated_work(&mut self, adopted: &Service) {
        self.interrupt_probation();
        self.service.adoption = None;
        if let Some(next) = self.service.next_id() {
            self.finish(next, &Outcome::Aborted);
        }
        if let Some(active) = self.service.active() {
            let has_completed = active.target != active.before
                && active.target.as_ref() == adopted.last_completed();
            let outcome = if has_completed { Outcome::Completed } else { Outcome::Aborted };
            self.finish(active.id, &outcome);
        }
    }
}
