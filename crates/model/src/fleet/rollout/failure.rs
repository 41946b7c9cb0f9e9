//! Decides when host failures fail a rollout, and applies the `on_failure` policy.

use std::sync::Arc;

use crate::{
    HostId, RolloutId,
    fleet::{
        Failure, Halt, Halting, Operator, Outcome, PartState, Refusal, RolloutKind, RolloutPhase,
        context::ServiceContext,
    },
    policy::OnFailure,
};

impl ServiceContext<'_> {
    /// A host failed on the release of a rollout: the rollout fails with it, once that is more than the policy tolerates, or when it
    /// can succeed nowhere else.
    pub(in crate::fleet) fn count_failure(&mut self, id: RolloutId, host: &HostId, failure: &Failure) {
        self.set_part(id, host, PartState::Failed);
        let tolerance = self.service.policy.failure_tolerance as usize;
        let hope = [PartState::Pending, PartState::Changing, PartState::Changed];
        let hopeless = !self.peer_states(id, host).iter().any(|state| hope.contains(state));
        let Some(rollout) = self.service.rollouts.get_mut(&id).map(Arc::make_mut) else { return };
        rollout.failures.push((host.clone(), failure.clone()));
        if tolerance < rollout.failures.len() || hopeless {
            self.fail(id, host, &failure.reason);
        }
    }

    /// A rollout has failed by its release.
    fn fail(&mut self, id: RolloutId, host: &HostId, reason: &str) {
        let Some(rollout) = self.service.rollouts.get(&id) else { return };
        let (kind, target, phase) = (rollout.kind, rollout.target.clone(), rollout.phase.clone());
        // A superseded push condemns its release all the same; a roll back or a restart runs what was good before.
        let condemned = target.filter(|target| {
            matches!(kind, RolloutKind::Push | RolloutKind::Rollback) && !self.is_good(&target.id)
        });
        let Some(condemned) = condemned else {
            let open = matches!(
                phase,
                RolloutPhase::Rolling | RolloutPhase::Halted { why: Halt::SetBack { .. }, .. }
            );
            if open && !matches!(kind, RolloutKind::RollbackOf { .. }) {
                self.finish(id, &Outcome::Failed);
            }
            return;
        };
        self.quarantine(&condemned.id, Some(id), &format!("failed on {host}: {reason}"));
        // When it was superseded by a new push of the same release, that one fails with it.
        let Some(active) = self.rollout_to(&condemned.id) else { return };
        let (id, phase) = (active.id, active.phase.clone());
        match phase {
            RolloutPhase::Halted {
                during: Halting::Rolling,
                why: Halt::Failed { .. } | Halt::NoWayBack { .. },
            } => (),
            RolloutPhase::Rolling => self.undo(id, host),
            _ if self.has_touched(id) => self.undo(id, host),
            _ => self.finish(id, &Outcome::Failed),
        }
    }

    /// What the policy says is done about a mixed fleet.
    pub(in crate::fleet) fn undo(&mut self, id: RolloutId, host: &HostId) {
        match self.service.policy.on_failure {
            _ if self.rollout(id).is_ok_and(|it| !self.service.may_undo(it)) => {
                self.halt(id, Halting::Rolling, Halt::NoWayBack { cause: format!("failed on {host}") });
            }
            _ if self.lacks_previous_apply(id) => {
                let reason = "no release has completed, so there is no bin/apply to roll back to".into();
                self.halt(id, Halting::Rolling, Halt::Trial { host: host.clone(), reason });
            }
            OnFailure::Rollback => self.roll_back(id, false, &Operator::default()),
            OnFailure::Pause => self.halt(id, Halting::Rolling, Halt::Failed { host: host.clone() }),
        }
    }

    pub(in crate::fleet) fn give_up(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.in_phase(id, &RolloutPhase::Rolling)?;
        let rollout = self.rollout(id)?;
        let any = |state| rollout.parts.values().any(|part| part.state == state);
        let (failed, changing) = (any(PartState::Failed), any(PartState::Changing));
        if !failed || changing || (!rollout.is_rollback() && (any(PartState::Pending) || rollout.is_proven()))
        {
            return Err(Refusal::NotNow("it can go on".into()));
        }
        if rollout.is_rollback() {
            self.finish(id, &Outcome::RollbackFailed);
        } else if let Some((host, failure)) = rollout.failures.last().cloned() {
            self.fail(id, &host, &failure.reason);
        }
        Ok(())
    }
}
