//! Accepts or refuses a push.
//!
//! Guarantee (P11): a push is acknowledged only when a majority of the voters has it on disk, so it
//! is not lost.
//!
//! Limit: the log holds only the id of an uploaded release. So the command line acknowledges such a
//! push once three hosts have its files, or all hosts that answer.

use serde::{Deserialize, Serialize};

use super::admission::{Admission, Claim};
use crate::{
    ApplicationName, ContractDigest, Policy, Release, RolloutId, ServiceName,
    fleet::{
        Downtime, Operator, Provenance, Refusal, Rejection, Reply, RolloutKind, Service, Warning,
        context::ServiceContext, database::per_host_refusal, since,
    },
    policy::MigratePer,
};

/// The options of a push that need fleet level 3.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PushOptions {
    /// Further services that get the release after the first, in this order.
    pub also: Vec<ServiceName>,
    /// Stop all hosts before the migration.
    pub downtime: bool,
    /// The application whose services the release may take over. Needs fleet level 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rename_from: Option<ApplicationName>,
}

/// The arguments of a push.
pub(in crate::fleet) struct Push<'a> {
    pub(in crate::fleet) release: &'a Release,
    pub(in crate::fleet) policy: Option<&'a Policy>,
    pub(in crate::fleet) provenance: &'a Provenance,
    pub(in crate::fleet) options: &'a PushOptions,
    pub(in crate::fleet) by: &'a Operator,
}

impl ServiceContext<'_> {
    /// Runs atomically, because the new policy is applied before the database checks, and a refusal
    /// must undo it.
    pub(in crate::fleet) fn push(&mut self, push: &Push<'_>) -> Result<Reply, Refusal> {
        self.atomically(|context| {
            let names: Vec<ServiceName> =
                [context.name].into_iter().chain(&push.options.also).cloned().collect();
            context.prepare_services(push, &names)?;

            if context.is_legacy_rollback(push, &names) {
                return context.start_rollback(&names, push.release, push.by);
            }
            if let Some(rollout) = context.find_joinable(push, &names)? {
                context.record_pusher(rollout, push.by);
                if push.options.downtime {
                    // The rollout may have more services than this push names.
                    let _ = context.for_joint(rollout, |context| {
                        context.confirm_downtime(rollout);
                        Ok(())
                    });
                }
                return Ok(Reply::Joined(rollout));
            }

            context.accept(push, &names).map(Reply::Accepted)
        })
    }

    fn prepare_services(&mut self, push: &Push<'_>, names: &[ServiceName]) -> Result<(), Refusal> {
        for (at, name) in names.iter().enumerate() {
            if names[..at].contains(name) {
                return Err(Rejection::DuplicateService { service: name.clone() }.into());
            }
            self.switch_to(name, |context| context.prepare_push(push))??;
            self.switch_to(name, |context| {
                context.record_git_rev(&push.release.id, &push.provenance.git_rev);
            })?;
        }

        // Services that are pushed with the same migration must share a database.
        if push.release.migrates || push.release.generation() > 0 {
            for name in &push.options.also {
                self.share_with(name)?;
            }
        }
        Ok(())
    }

    /// Whether this push is really a rollback from an older client. Any caller can write the reason
    /// that marks such a push, so the release must also be a valid rollback target.
    pub(super) fn is_legacy_rollback(
        &self,
        Push { release, options, by, .. }: &Push<'_>,
        names: &[ServiceName],
    ) -> bool {
        let view = self.view();
        let is_behind = |name| {
            view.find_service(name).is_some_and(|(_, service)| {
                service.is_behind(release) && !service.will_migrate(release)
            })
        };
        self.level >= since::REVERTS
            && by.marks_legacy_rollback(release)
            && !options.downtime
            && names.iter().all(is_behind)
    }

    pub(in crate::fleet) fn check_deployable(&self, release: &Release) -> Result<(), Refusal> {
        if self.members().next().is_none() {
            return Err(Refusal::UnknownService {
                service: self.name.clone(),
                declared: Vec::new(),
            });
        }
        self.check_settled(release)?;
        self.check_data_mode(release)?;
        self.check_not_quarantined(&release.id)
    }

    fn prepare_push(
        &mut self,
        Push { release, policy, options, by, .. }: &Push<'_>,
    ) -> Result<(), Refusal> {
        self.start_if_restored(Some(release), by)?;
        self.check_deployable(release)?;
        self.hand_to_new_owner(release, options, by);
        if by.marks_legacy_rollback(release) {
            self.service.check_not_ahead(release)?;
        }
        self.accept_unmigrated(release)?;
        if release.generation() < release.tolerates() {
            return Err(Rejection::InvalidSchema {
                tolerates: release.tolerates(),
                generation: release.generation(),
            }
            .into());
        }

        if let Some(policy) = policy {
            self.set_policy(policy, by)?;
        }
        self.check_migrates_once(release)?;
        let needs_one_migration = release.generation() > 0
            || (release.migrates && (options.downtime || !options.also.is_empty()));
        if needs_one_migration
            && [self.service.policy.migrate, self.service.migrates_per(release)]
                .contains(&MigratePer::Host)
        {
            return Err(per_host_refusal(self.name));
        }
        Ok(())
    }

    /// Finds an existing rollout that this push can join.
    fn find_joinable(
        &mut self,
        push: &Push<'_>,
        names: &[ServiceName],
    ) -> Result<Option<RolloutId>, Refusal> {
        let mut existing = Vec::new();
        for name in names {
            let find_existing = |context: &mut Self| {
                context
                    .check_floor(push.release)
                    .map(|()| context.existing_rollout_to(push.release))
            };
            existing.push(self.switch_to(name, find_existing)??);
        }
        let Some(id) = existing[0] else { return Ok(None) };
        if existing.iter().any(|other| *other != Some(id)) {
            return Ok(None);
        }

        let target = self.service.rollouts().get(&id).and_then(|it| it.target.as_ref());
        let is_ignored = |target: &Release| {
            target.schema != push.release.schema
                || target.definition.is_some() != push.release.definition.is_some()
        };
        if push.release.schema.is_some() && target.is_some_and(is_ignored) {
            return Err(Rejection::ManifestIgnored { rollout: id }.into());
        }
        if push.options.downtime && self.rollout(id).is_ok_and(|open| !open.downtime.requested) {
            return Err(Refusal::Busy {
                rollout: id,
                phase: "deploying this release without downtime".into(),
            });
        }
        Ok(Some(id))
    }

    fn accept(&mut self, push: &Push<'_>, names: &[ServiceName]) -> Result<RolloutId, Refusal> {
        let release = push.release;
        let claim = if names.len() == 1 { Claim::Push } else { Claim::JointPush };

        // Check admission for all services first, because replacing one rollout of a joint push
        // changes the result for the others.
        let displaced = names
            .iter()
            .map(|name| self.switch_to(name, |context| context.displaced_by(claim, release))?);
        let displaced: Result<Vec<Option<RolloutId>>, Refusal> = displaced.collect();
        let displaced = displaced.map(|displaced| self.keep_pushes_whole(names, &displaced));

        let view = self.view();
        let queued = names.iter().filter_map(|name| view.find_service(name)?.1.next_id());
        let replaced: Vec<_> =
            displaced.iter().flatten().flatten().copied().chain(queued).collect();
        let downtime = self.check_migration_plan(push, names, &replaced)?;
        let displaced = displaced?;

        // Once the push begins, it may have replaced the rollout that this warns of.
        let warning = self.missed_downtime_warning(release, names);
        let id = self.begin_push(push, names, downtime, displaced[0])?;
        self.rollout_mut(id)?.warnings.extend(warning);
        for (name, displaced) in names.iter().zip(displaced).skip(1) {
            self.switch_to(name, |context| context.begin_push(push, names, downtime, displaced))??;
        }
        Ok(id)
    }

    /// Checks that the database allows the release, and returns the push's downtime.
    fn check_migration_plan(
        &self,
        push: &Push<'_>,
        names: &[ServiceName],
        replaced: &[RolloutId],
    ) -> Result<Downtime, Refusal> {
        let view = self.view();
        let release = push.release;
        let forced = push.options.downtime && !self.changes_no_serving_host(release, names);
        let will_migrate = self.service.will_migrate(release)
            && self.service.migrates_per(release) == MigratePer::Fleet;
        // A partner's policy counts too, or the first of two separate pushes would migrate while
        // that partner serves.
        let by_policy = view
            .database_services()
            .any(|(name, it)| view.stops_to_migrate((name, it), replaced) && !it.is_removed());
        let is_exclusive = names.iter().any(|name| release.is_exclusive(name));
        let downtime = Downtime {
            requested: forced || ((by_policy || is_exclusive) && will_migrate),
            forced,
            ..Downtime::default()
        };

        self.check_no_contract_skipped(release)?;
        if will_migrate || !release.migrates {
            self.check_tolerated(release, if downtime.requested { names } else { &[] }, replaced)?;
        }
        // This comes after the checks, because an inherited downtime can still be cancelled.
        if will_migrate && !downtime.requested {
            return self.inherited_downtime(push, names);
        }
        Ok(downtime)
    }

    /// Whether the push repeats a completed one, and leaves all serving hosts as they are. A retry
    /// by CI must then not stop them.
    fn changes_no_serving_host(&self, release: &Release, names: &[ServiceName]) -> bool {
        let view = self.view();
        let is_same = |other: Option<&Release>| other.is_some_and(|it| it.id == release.id);
        let is_complete = |service: &Service| {
            is_same(service.last_completed())
                && service.active_id().is_none()
                && !service.will_migrate(release)
                && service.secrets.staged().is_empty()
        };
        let hosts = || names.iter().flat_map(|name| view.included_hosts(name));

        self.level >= since::HOST_RETRIES
            && names
                .iter()
                .filter_map(|name| view.find_service(name))
                .all(|(_, it)| is_complete(it))
            && hosts().any(|(_, it)| is_same(it.current.as_ref()))
            && hosts()
                .all(|(_, it)| it.was_stuck || it.current.is_none() || is_same(it.current.as_ref()))
    }

    /// A later commit has the migrations of an earlier one. So if an earlier push needs a downtime
    /// for them, and may never run them, this push needs it too.
    fn inherited_downtime(
        &self,
        push: &Push<'_>,
        names: &[ServiceName],
    ) -> Result<Downtime, Refusal> {
        let view = self.view();
        let services = || names.iter().filter_map(|name| Some(view.find_service(name)?.1));
        let inherited_from = services()
            .find_map(|service| view.pending_downtime(service))
            .filter(|_| self.level >= since::INHERITED_DOWNTIME);
        if let Some(earlier) = inherited_from
            && services().any(|it| !it.policy.alarms.is_empty())
        {
            push.by.rights.check_operator(&format!(
                "push before {earlier} has migrated, because this push would take over its downtime, which alarms cannot stop"
            ))?;
        }
        Ok(Downtime { requested: inherited_from.is_some(), inherited_from, ..Downtime::default() })
    }

    fn begin_push(
        &mut self,
        push: &Push<'_>,
        names: &[ServiceName],
        downtime: Downtime,
        displaced: Option<RolloutId>,
    ) -> Result<RolloutId, Refusal> {
        let mut stored = push.release.clone();
        // Voters below fleet level 4 do not know the digest, so clear it to keep all replicas
        // equal.
        if let Some(schema) = stored.schema.as_mut()
            && self.level < since::DATABASE_HISTORY
        {
            schema.contract_digest = ContractDigest::default();
        }

        let mut provenance = push.provenance.clone();
        if self.level < since::COMMIT_SUBJECTS {
            provenance.subject.clear();
        }

        let id = self.enqueue(stored, RolloutKind::Push, push.by);
        let mut warnings = self.push_warnings(push.release, names);
        warnings.extend(self.rollback_warning(push.release, downtime.requested));
        warnings.extend(
            downtime
                .inherited_from
                .map(|earlier| Warning::InheritedDowntime { service: self.name.clone(), earlier }),
        );
        let rollout = self.rollout_mut(id)?;
        rollout.warnings = warnings;
        rollout.provenance = provenance;
        rollout.downtime = downtime;
        rollout.joint = if names.len() == 1 { Vec::new() } else { names.to_vec() };

        if let Some(older) = displaced {
            self.supersede(older, id);
        }
        Ok(id)
    }

    /// Filters `displaced`, so that an active joint push is replaced either in all of the services
    /// `names` or in none.
    fn keep_pushes_whole(
        &self,
        names: &[ServiceName],
        displaced: &[Option<RolloutId>],
    ) -> Vec<Option<RolloutId>> {
        let view = self.view();
        let staying = names.iter().zip(displaced).filter(|(_, displaced)| displaced.is_none());
        let staying: Vec<RolloutId> =
            staying.filter_map(|(name, _)| view.find_service(name)?.1.active_id()).collect();
        displaced.iter().map(|id| id.filter(|id| !staying.contains(id))).collect()
    }

    /// The active rollout, if a new push replaces it without staging first.
    fn displaced_by(&self, claim: Claim, release: &Release) -> Result<Option<RolloutId>, Refusal> {
        let Some(active) = self.service.active() else { return Ok(None) };
        // The queue holds only one rollout, and a push must not evict a rollback from it.
        if let Some(rollback) = self.service.next().filter(|next| next.is_protected()) {
            return Err(Rejection::RollingBack { rollout: rollback.id }.into());
        }
        // A joint push can replace a stalled rollback without passing any gate, so refuse a
        // rolled-back release.
        if claim == Claim::JointPush
            && active.is_protected()
            && self.service.retreats().contains_key(&release.id)
        {
            return Err(Rejection::RollingBack { rollout: active.id }.into());
        }

        match self.view().admit(active, claim) {
            Admission::Now => Ok(Some(active.id)),
            // Replace an unstarted push of the same release to one service: it may be waiting for
            // this joint push.
            Admission::Queue
                if claim == Claim::JointPush
                    && self.view().is_unstarted_push_of(active, release) =>
            {
                Ok(Some(active.id))
            }
            Admission::AfterStaging | Admission::Queue => Ok(None),
            Admission::Refuse(refusal) => Err(refusal),
        }
    }
}
