//! Rolls back a push that has failed its probation.

use serde::{Deserialize, Serialize};

use super::{LateFailure, ProbationState};
use crate::{
    Fence, Release, RolloutId, ServiceName,
    fleet::{
        Basis, Edits, Fleet, Obstacle, Operator, Outcome, Refusal, Rejection, Reply, Request,
        Revert, RevertAction, Rollout, Service, View, context::ServiceContext, since,
    },
    policy::OnFailure,
};

/// Why only an operator may roll a push back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum RollbackObstacle {
    #[error("on_failure is not \"rollback\"")]
    Policy,
    #[error("a migration with downtime may have broken the earlier release")]
    Downtime,
    #[error(
        "secrets have changed since the release to go back to, and a rollback keeps the new values"
    )]
    Secrets,
    #[error("the earlier release has failed its probation too")]
    FailedTarget,
    #[error("{0}")]
    Refused(Box<Refusal>),
}

impl From<Refusal> for RollbackObstacle {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal.into())
    }
}

impl Service {
    /// Whether the fleet has begun this rollback after a failed probation.
    pub fn is_probation_rollback(&self, id: RolloutId) -> bool {
        self.rollouts().values().flat_map(|it| &it.probation).any(|it| it.rollback() == Some(id))
    }

    /// Whether the secrets have changed since the push of any release on the way back to `target`.
    fn has_new_secrets_after(&self, target: &Release) -> bool {
        let skipped = self.rollback_candidates().take_while(|it| it.id != target.id);
        let pushes =
            self.last_completed().into_iter().chain(skipped).filter_map(|it| self.last_push_of(it));
        pushes.flat_map(|push| &push.target).any(|it| it.secrets != self.secrets.current())
    }

    /// The fleet's own rollback, until a plain `rollback` has joined it. Scripts run
    /// `smoke-test || rollback`, and must not go back a second release.
    pub(in crate::fleet) fn unacknowledged_rollback(&self) -> Option<RolloutId> {
        let (_, probation) = self.last_probation()?;
        let rollback = self.rollouts().get(&probation.rollback()?)?;
        let is_effective = match rollback.outcome() {
            Some(outcome) => {
                *outcome == Outcome::Completed
                    && rollback
                        .target
                        .as_ref()
                        .zip(self.last_completed())
                        .is_some_and(|(target, current)| target.has_same_code(current))
            }
            None => self.active_id() == Some(rollback.id),
        };
        (is_effective && probation.acknowledged.is_none()).then_some(rollback.id)
    }
}

impl Fleet {
    /// The first service and the request that take this completed push back.
    ///
    /// # Errors
    /// That rollback is impossible, or needs an operator's judgement.
    pub fn safe_rollback(&self, push: &Rollout) -> Result<(ServiceName, Revert), RollbackObstacle> {
        self.view(&push.service, &self.services[&push.service]).safe_rollback(push, &push.service)
    }
}

impl View<'_> {
    /// The first service and the request of a rollback that needs no confirmation.
    fn safe_rollback(
        &self,
        push: &Rollout,
        failing: &ServiceName,
    ) -> Result<(ServiceName, Revert), RollbackObstacle> {
        // Leave out a service that this push has added, or that already had its release.
        let was_updated = |service: &Service| {
            service.lineage().len() > 1
                && service.rollouts().get(&push.id).is_some_and(|it| it.deploys_new_code())
        };
        let all = push.services().iter().filter_map(|name| self.find_service(name));
        let mut services: Vec<_> =
            all.filter(|(name, service)| *name == failing || was_updated(service)).collect();
        let mut to = None;
        if self.level >= since::RELEASE_PROBATIONS {
            to = Some(choose_target(&mut services, failing)?);
        }
        let &(name, service) = services.first().ok_or(Refusal::NothingBefore)?;
        let request = Revert {
            also: services[1..].iter().map(|(name, _)| (*name).clone()).collect(),
            from: push.target.as_ref().map(|target| target.id.clone()),
            to: to.map(|release| release.id.clone()),
            ..Revert::default()
        };

        let inputs = View { name, service, ..self.clone() }.revert_inputs(&request)?;
        for plan in request.plan(&inputs)? {
            let Some(target) = plan.action.target() else { continue };
            if self.has_had_downtime_since(plan.input.service, target) {
                return Err(RollbackObstacle::Downtime);
            }
            if plan.input.service.has_failed_probation(target) {
                return Err(RollbackObstacle::FailedTarget);
            }
            let has_other_secrets = !plan.input.service.secrets_changed_since(target).is_empty()
                || (to.is_some() && plan.input.service.has_new_secrets_after(target));
            if has_other_secrets
                && !self.keeps_secrets_of(plan.input.service, target, &Edits::new())
            {
                return Err(RollbackObstacle::Secrets);
            }
            // It would be a push, which repeats the target's migration.
            if matches!(plan.action, RevertAction::Deploy(_)) {
                let obstacle = Obstacle::Restored { release: target.id.clone() };
                return Err(Refusal::from(obstacle).into());
            }
        }
        Ok((name.clone(), request))
    }

    /// Whether the next push could still be rolled back after it has applied the staged secrets.
    pub(in crate::fleet) fn staged_secrets_allow_rollback(&self) -> bool {
        let service = self.service;
        let is_unproven = service.running_probation().or_else(|| service.retrial()).is_some();
        let target = service.proven_release().filter(|_| is_unproven).or(service.last_completed());
        target
            .is_some_and(|target| self.keeps_secrets_of(service, target, service.secrets.staged()))
    }

    /// Whether the push on probation could still be rolled back after a change to this version of
    /// the secrets.
    pub(in crate::fleet) fn new_secrets_allow_rollback(&self, version: Fence) -> bool {
        let service = self.service;
        let edits = service.secrets.edits_of(Some(version));
        let target = service.proven_release().or(service.rollback_target());
        target.is_some_and(|target| self.keeps_secrets_of(service, target, &edits))
    }

    /// Whether a failure of `release` could not be rolled back past the current release, which would
    /// be unproven after the push.
    pub(in crate::fleet) fn cannot_skip_current(&self, release: &Release) -> bool {
        let service = self.service;
        service.running_probation().or_else(|| service.retrial()).is_some()
            && service.proven_release().is_some_and(|target| {
                let has_other_secrets = service.has_new_secrets_after(target)
                    || !service.secrets_changed_since(target).is_empty();
                self.has_had_downtime_since(service, target)
                    || (has_other_secrets && !self.keeps_secrets_of(service, target, &Edits::new()))
                    || service.check_floor(target).is_err()
                    || (service.will_migrate(release) && release.tolerates() > target.generation())
            })
    }

    /// Whether a migration with downtime and without `[schema]` has run on the service's database
    /// since the release last completed. With `[schema]`, the floor decides.
    fn has_had_downtime_since(&self, service: &Service, release: &Release) -> bool {
        let completion = service.rollouts().values().rfind(|rollout| {
            rollout.outcome() == Some(&Outcome::Completed)
                && rollout.target.as_ref().is_some_and(|target| target.id == release.id)
        });
        let since = completion.map(|rollout| rollout.id);
        // A queued push is older than the undo that it waits for, but migrates later.
        let undo = completion.filter(|it| it.is_undo() && self.level >= since::QUEUED_PUSHES);

        let partners = service.database().partners.iter();
        let sharing = partners.filter_map(|name| Some(self.find_service(name)?.1)).chain([service]);
        for service in sharing {
            for rollout in service.rollouts().values().filter(|it| it.downtime.irreversible) {
                let target = rollout.target.as_ref().map(|target| &target.id);
                let migration = target.and_then(|target| service.migrations().get(target));
                let has_migrated_since = migration
                    .zip(undo)
                    .is_some_and(|(migration, undo)| migration.ended.0 > undo.id.0);
                if target != Some(&release.id) && (Some(rollout.id) > since || has_migrated_since) {
                    return true;
                }
            }
        }
        false
    }
}

/// The failing service's proven release or, if it has none, its previous one. Drops the services
/// that a skipped or failed release has added.
fn choose_target<'a>(
    services: &mut Vec<(&'a ServiceName, &'a Service)>,
    failing: &ServiceName,
) -> Result<&'a Release, Refusal> {
    let &(_, service) =
        services.iter().find(|(name, _)| *name == failing).ok_or(Refusal::NothingBefore)?;
    let previous = service.default_target()?;
    let target = service.proven_release().unwrap_or(previous);
    services.retain(|(name, it)| {
        *name == failing || it.proven_release().is_some() || it.is_behind(target)
    });

    // No service may go further back than it would alone.
    let destinations = services.iter().map(|(name, service)| {
        let is_destination =
            |it: &&Release| it.id == target.id || Some(*it) == service.proven_release();
        (*name, service.rollback_candidates().find(is_destination).map(|it| it.id.as_str()))
    });
    if destinations.clone().any(|(name, to)| name != failing && to != Some(target.id.as_str())) {
        let (services, plans) = destinations
            .map(|(name, to)| {
                (name.clone(), format!("{name} would go to {}", to.unwrap_or("no release")))
            })
            .unzip();
        return Err(Rejection::RollbacksDiffer { services, plans }.into());
    }
    Ok(target)
}

impl ServiceContext<'_> {
    pub(in crate::fleet) fn fail_probation(
        &mut self,
        id: RolloutId,
        failure: LateFailure,
    ) -> Result<(), Refusal> {
        let push = self.push_on_probation(id)?.clone();
        let outcome =
            self.check_automatic_rollback(&push, &failure.service).and_then(|(first, request)| {
                Ok(self.atomically(|context| {
                    // Set the state first, or the rollback would interrupt the probation.
                    let by = context.new_rollout_id();
                    context.set_probation_state(
                        id,
                        &ProbationState::RolledBack { failure: failure.clone(), by },
                    );
                    context.switch_to(&first, |first| first.request_as_fleet(id, request))?
                })?)
            });

        if let Err(obstacle) = outcome {
            self.set_probation_state(id, &ProbationState::Failed { failure, obstacle });
        }
        Ok(())
    }

    fn check_automatic_rollback(
        &self,
        push: &Rollout,
        failing: &ServiceName,
    ) -> Result<(ServiceName, Revert), RollbackObstacle> {
        let view = self.view();
        let rollback = view.safe_rollback(push, failing)?;
        let mut services = push.services().iter().filter_map(|name| view.find_service(name));
        if services.any(|(_, service)| service.policy.on_failure != OnFailure::Rollback) {
            return Err(RollbackObstacle::Policy);
        }
        Ok(rollback)
    }

    fn request_as_fleet(&mut self, push: RolloutId, request: Revert) -> Result<(), Refusal> {
        // An operator's rollback may end a stop after a restore. The fleet's must not.
        for name in [self.name].into_iter().chain(&request.also) {
            self.switch_to(name, |context| context.check_not_stopped())??;
        }

        let by = Operator::new(Operator::PROBATION, format!("{push} failed its probation"));
        match self.apply_request(&by, &Request::Revert(request), "")? {
            Reply::Accepted(_) => Ok(()),
            _ => Err(Refusal::NothingBefore),
        }
    }

    /// Answers a plain `rollback` that was planned before another one joined the fleet's. That
    /// began no rollout, so the basis would pass, and this one would go back a second release.
    pub(in crate::fleet) fn answer_concurrent_rollback(
        &self,
        request: &Request,
        basis: Option<Basis>,
    ) -> Option<Result<Reply, Refusal>> {
        let Request::Revert(revert) = request else { return None };
        let (_, probation) = self.service.last_probation()?;
        if !revert.is_plain() || probation.acknowledged? <= basis?.revision {
            return None;
        }

        if revert.quarantine || revert.with_staged_secrets {
            let assumed = "no other rollback was requested".into();
            return Some(Err(Refusal::Outdated { assumed, actual: "requested".into() }));
        }
        Some(Ok(Reply::Joined(probation.rollback()?)))
    }

    /// Records that a plain `rollback` has joined this rollout.
    pub(in crate::fleet) fn acknowledge_rollback(&mut self, id: RolloutId) {
        if self.service.unacknowledged_rollback() == Some(id)
            && let Some(push) = self.service.last_probation().map(|(push, _)| push.id)
            && let Some(Rollout { probation: Some(probation), .. }) =
                self.service.rollouts.get_mut(push)
        {
            probation.acknowledged = Some(self.writer.revision);
        }
    }
}
