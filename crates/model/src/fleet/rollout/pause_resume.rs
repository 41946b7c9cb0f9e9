//! Pauses a rollout, and resumes one that is paused or halted.

use crate::{
    HostId, RolloutId,
    fleet::{
        EventKind, Halt, HaltedPhase, Operator, PartState, Refusal, Rejection, Reply, Rollout,
        RolloutPhase, UpgradeLock, context::ServiceContext,
    },
};

impl ServiceContext<'_> {
    pub(in crate::fleet) fn pause(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.active_id()?;
        self.revoke_unstarted(id);
        self.rollout_mut(id)?.paused = Some(by.clone());
        self.emit(Some(id), None, EventKind::Paused { by: by.clone() });
        Ok(Reply::Done)
    }

    /// The rollout that `resume` applies to: the active one, unless only the queued one is halted.
    fn resumable(&self) -> Result<RolloutId, Refusal> {
        let halted = |rollout: &&Rollout| matches!(rollout.phase, RolloutPhase::Halted { .. });
        let is_suspended = |rollout: &&Rollout| rollout.paused.is_some() || halted(rollout);
        let active = self.service.active().filter(is_suspended);
        let found = active.or_else(|| self.service.next().filter(halted));
        found.map_or_else(|| self.active_id(), |rollout| Ok(rollout.id))
    }

    /// Resumes each paused or halted rollout of the push, or none of them.
    pub(in crate::fleet) fn resume_all(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.resumable()?;
        let is_suspended =
            |it: &Rollout| it.paused.is_some() || matches!(it.phase, RolloutPhase::Halted { .. });
        if !self.view().joint_members(self.rollout(id)?).any(is_suspended) {
            return self.resume(id, by);
        }
        let resume = |context: &mut Self| {
            if is_suspended(context.rollout(id)?) {
                context.resume(id, by).map(drop)
            } else {
                Ok(())
            }
        };
        self.atomically(|context| context.for_joint(id, resume)).map(|()| Reply::Done)
    }

    fn resume(&mut self, id: RolloutId, by: &Operator) -> Result<Reply, Refusal> {
        self.check_not_stopped()?;
        let rollout = self.rollout(id)?;
        let next_phase = match rollout.phase {
            RolloutPhase::Halted { why: Halt::BackupFailed { .. }, .. } => {
                Some(if rollout.waves == 0 { RolloutPhase::Staging } else { RolloutPhase::Rolling })
            }
            RolloutPhase::Halted { during: HaltedPhase::Migrating, .. } => {
                let release =
                    rollout.target.as_ref().map_or("RELEASE", |target| target.id.as_str());
                let service = self.name;
                return Err(Rejection::MigrationResultUnknown {
                    target: release.into(),
                    service: service.clone(),
                }
                .into());
            }
            RolloutPhase::Halted { during: HaltedPhase::Rolling, .. } => {
                let target = rollout.target.as_ref().map(|target| &target.id);
                if let Some(target) = target.filter(|_| rollout.is_protected()) {
                    self.check_not_quarantined(target)?;
                }
                if let Some(release) =
                    target.filter(|target| self.service.quarantine().contains_key(*target))
                {
                    let service = self.name;
                    return Err(Rejection::TargetQuarantined {
                        release: release.clone(),
                        service: service.clone(),
                    }
                    .into());
                }
                // After a downtime, a failed or undone migration must run again with all hosts
                // stopped.
                let starts_over = rollout.waves == 0
                    || rollout.target.as_ref().is_some_and(|it| self.service.will_migrate(it));
                Some(if rollout.downtime.stopped && starts_over {
                    RolloutPhase::Staging
                } else {
                    RolloutPhase::Rolling
                })
            }
            RolloutPhase::Halted { during: HaltedPhase::Staging, .. } => {
                Some(RolloutPhase::Staging)
            }
            _ if rollout.paused.is_none() => {
                return Err(Rejection::NothingToResume.into());
            }
            _ => None,
        };
        let is_ours = |change: &UpgradeLock| change.purpose.rollout() == Some(id);
        if next_phase == Some(RolloutPhase::Staging)
            && let Some((host, _)) = self
                .members()
                .find(|(_, host_service)| host_service.change.as_ref().is_some_and(is_ours))
        {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: "still changing".into(),
            });
        }
        // The rollout starts over, so recompute its hosts.
        let new_parts = (next_phase == Some(RolloutPhase::Staging))
            .then(|| self.initial_parts(rollout.target.as_ref(), rollout.kind));
        let rollout = self.rollout_mut(id)?;
        rollout.paused = None;
        if next_phase.is_some() {
            rollout.reset_after_halt(new_parts);
        }
        let failed = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Failed);
        let failed: Vec<HostId> = failed.map(|(host, _)| host.clone()).collect();
        for host in failed.iter().filter(|_| next_phase.is_some()) {
            self.set_part(id, host, PartState::Changing);
            // A host that is still reverting is requeued when it finishes.
            if !self
                .host(host)
                .is_ok_and(|host_service| host_service.change.as_ref().is_some_and(is_ours))
            {
                self.requeue_host(id, host);
            }
        }
        self.emit(Some(id), None, EventKind::Resumed { by: by.clone() });
        if let Some(phase) = next_phase {
            self.set_phase(id, phase);
        }
        Ok(Reply::Done)
    }
}
