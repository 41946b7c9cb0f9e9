//! Decides when host failures fail a rollout, and applies the `on_failure` policy.

use std::sync::Arc;

use crate::{
    HostId, RolloutId,
    fleet::{
        Failure, Halt, HaltedPhase, Operator, Outcome, PartState, Refusal, Rejection, RolloutKind,
        RolloutPhase, context::ServiceContext,
    },
    policy::OnFailure,
};

impl ServiceContext<'_> {
    /// Records that the release failed on a host. Fails the rollout if that exceeds
    /// `failure_tolerance`, or if no other host can still succeed.
    pub(in crate::fleet) fn count_failure(
        &mut self,
        id: RolloutId,
        host: &HostId,
        failure: &Failure,
    ) {
        self.set_part(id, host, PartState::Failed);
        let tolerance = self.service.policy.failure_tolerance as usize;
        let viable_states = [PartState::Pending, PartState::Changing, PartState::Changed];
        let cannot_succeed =
            !self.peer_states(id, host).iter().any(|state| viable_states.contains(state));
        let Some(rollout) = self.service.rollouts.history.get_mut(&id).map(Arc::make_mut) else {
            return;
        };
        rollout.failures.push((host.clone(), failure.clone()));
        if tolerance < rollout.failures.len() || cannot_succeed {
            self.fail(id, host, &failure.reason);
        }
    }

    /// Fails a rollout because of its release.
    fn fail(&mut self, id: RolloutId, host: &HostId, reason: &str) {
        let Some(rollout) = self.service.rollouts().get(&id) else { return };
        let kind = rollout.kind;
        let target = rollout.target.clone();
        let phase = rollout.phase.clone();
        // Quarantine even if the push was superseded. Automatic rollbacks and restarts deploy a
        // known good release.
        let bad_release = target.filter(|target| {
            matches!(kind, RolloutKind::Push | RolloutKind::Rollback)
                && !self.is_last_completed(&target.id)
        });
        let Some(bad_release) = bad_release else {
            let open = matches!(
                phase,
                RolloutPhase::Rolling | RolloutPhase::Halted { why: Halt::Setback { .. }, .. }
            );
            if open && rollout.changes_secrets() && !self.are_secrets_lost() {
                self.roll_back(id, false, &Operator::default());
            } else if open && !matches!(kind, RolloutKind::RollbackOf { .. }) {
                self.finish(id, &Outcome::Failed);
            }
            return;
        };

        // If two completed releases fail in a row, the cause is probably in neither.
        if !self.service.is_probation_rollback(id) {
            self.quarantine(&bad_release.id, Some(id), &format!("failed on {host}: {reason}"));
        }

        // If a new push of the same release has superseded this one, that push fails too.
        let Some(active) = self.rollout_to(&bad_release.id) else { return };
        let id = active.id;
        let phase = active.phase.clone();
        match phase {
            RolloutPhase::Halted {
                during: HaltedPhase::Rolling,
                why: Halt::Failed { .. } | Halt::NoRevertPath { .. },
            } => (),
            RolloutPhase::Rolling => self.apply_failure_policy(id, host),
            _ if self.needs_rollback(id) => self.apply_failure_policy(id, host),
            _ => self.finish(id, &Outcome::Failed),
        }
    }

    /// Rolls back or halts a partly applied rollout, according to `on_failure`.
    pub(in crate::fleet) fn apply_failure_policy(&mut self, id: RolloutId, host: &HostId) {
        match self.service.policy.on_failure {
            _ if self.rollout(id).is_ok_and(|it| !self.service.may_undo(it)) => {
                self.halt(
                    id,
                    HaltedPhase::Rolling,
                    Halt::NoRevertPath { cause: format!("failed on {host}") },
                );
            }
            _ if self
                .rollout(id)
                .is_ok_and(|rollout| self.view().lacks_previous_apply(rollout)) =>
            {
                let reason =
                    "no release has completed, so there is no bin/apply to roll back to".into();
                self.halt(id, HaltedPhase::Rolling, Halt::Trial { host: host.clone(), reason });
            }
            OnFailure::Rollback => self.roll_back(id, false, &Operator::default()),
            OnFailure::Pause => {
                self.halt(id, HaltedPhase::Rolling, Halt::Failed { host: host.clone() });
            }
        }
    }

    pub(in crate::fleet) fn give_up(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Rolling)?;
        let rollout = self.rollout(id)?;
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        let failed = any(PartState::Failed);
        let changing = any(PartState::Changing);
        let may_succeed = !rollout.is_undo() && (any(PartState::Pending) || rollout.is_proven());
        if !failed || changing || may_succeed {
            return Err(Rejection::CanContinue.into());
        }
        if rollout.is_undo() {
            self.finish(id, &Outcome::RollbackFailed);
        } else if let Some((host, failure)) = rollout.failures.last().cloned() {
            self.fail(id, &host, &failure.reason);
        }
        Ok(())
    }
}
