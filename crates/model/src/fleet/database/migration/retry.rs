//! Continues a deployment after its migration has failed for a reason outside the release.

use crate::{
    ReleaseId, RolloutId,
    fleet::{
        MigrationState, Operator, PushOptions, Refusal, Rejection, Reply, Rollout, RolloutKind,
        Service, Verdict, View, context::ServiceContext, rollout::push::Push, since,
    },
};

impl Service {
    pub(in crate::fleet) fn has_failed_migration(&self, release: &ReleaseId) -> bool {
        let mut states =
            self.migrations().get(release).into_iter().flat_map(|migrations| migrations.states());
        states.any(|(_, state)| matches!(state, MigrationState::Failed { .. }))
    }
}

impl View<'_> {
    /// The rollout's release, if its migration has failed and `RetryMigration` is available.
    pub(crate) fn retryable_migration<'r>(&self, rollout: &'r Rollout) -> Option<&'r ReleaseId> {
        let target = &rollout.target.as_ref()?.id;
        (self.level >= since::MIGRATION_RETRIES && self.service.has_failed_migration(target))
            .then_some(target)
    }
}

impl ServiceContext<'_> {
    /// Runs a failed migration again, and resumes or repeats the rollouts that it stopped. On a
    /// refusal, the caller must undo any partial changes.
    pub(in crate::fleet) fn retry_migration(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<Reply, Refusal> {
        self.check_not_stopped()?;
        if !self.service.has_failed_migration(release) {
            return Err(Rejection::MigrationNotFailed {
                service: self.name.clone(),
                release: release.clone(),
            }
            .into());
        }
        self.resolve(release, Verdict::Retry, by)?;
        self.resume_after_migration(release, by)?;
        self.try_for_self_and_partners(|context| context.repeat_push(release, by))?;
        match self.rollout_with(release) {
            Some(id) => Ok(Reply::Joined(id)),
            None if self.is_last_completed(release) => Ok(Reply::Done),
            None => Err(Rejection::NotLatestPush {
                service: self.name.clone(),
                release: release.clone(),
            }
            .into()),
        }
    }

    /// Lifts the quarantines that a failed migration has caused, and resumes the rollouts that it
    /// has halted.
    pub(super) fn resume_after_migration(
        &mut self,
        release: &ReleaseId,
        by: &Operator,
    ) -> Result<(), Refusal> {
        self.for_self_and_partners(|context| drop(context.lift_quarantine(release, by)));
        self.try_for_self_and_partners(|context| match context.rollout_to(release) {
            Some(rollout) if rollout.is_halted() => context.resume_all(by).map(drop),
            _ => Ok(()),
        })
    }

    /// Pushes the release again, if it is the service's latest push and that has failed.
    fn repeat_push(&mut self, release: &ReleaseId, by: &Operator) -> Result<(), Refusal> {
        let Some(failed) =
            self.latest_request().and_then(|id| self.service.rollouts().get(&id)).cloned()
        else {
            return Ok(());
        };
        if self.service.is_removed() {
            return Ok(());
        }
        let is_open = self.rollout_with(release).is_some();
        let has_failed = failed.kind == RolloutKind::Push
            && failed.outcome().is_none_or(|it| it.exit_code() != 0);
        let Some(target) =
            failed.target.as_ref().filter(|it| it.id == *release && has_failed && !is_open)
        else {
            return Ok(());
        };
        let mut names = Vec::new();
        for name in &failed.joint {
            // Skip a service whose rollout is still open: it halted instead of rolling back, and
            // was just resumed.
            if self.switch_to(name, |it| {
                it.rollout_with(release).is_some() || it.service.is_removed()
            })? {
                continue;
            }
            names.push(name.clone());
            if self.switch_to(name, |context| context.latest_request())? != Some(failed.id) {
                return Err(Rejection::NotLatestPush {
                    service: name.clone(),
                    release: release.clone(),
                }
                .into());
            }
        }
        let (first, also) = names.split_first().unwrap_or((&failed.service, &[]));
        let options = PushOptions {
            also: also.to_vec(),
            downtime: failed.downtime.is_from_push(),
            rename_from: None,
        };
        let push = Push {
            release: target,
            policy: None,
            provenance: &failed.provenance,
            options: &options,
            by,
        };
        self.switch_to(first, |context| context.push(&push))?.map(drop)
    }

    /// The newest push or requested rollback.
    fn latest_request(&self) -> Option<RolloutId> {
        let mut rollouts = self.service.rollouts().values();
        rollouts
            .rfind(|it| matches!(it.kind, RolloutKind::Push | RolloutKind::Rollback))
            .map(|it| it.id)
    }
}
