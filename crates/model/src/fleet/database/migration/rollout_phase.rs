//! Moves a rollout into and out of the *migrating* phase.

use crate::{
    Release, ReleaseId, RolloutId,
    fleet::{
        Availability, Halt, HaltedPhase, MigrationState, PartState, Refusal, Rollout, RolloutPhase,
        context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    /// Whether the rollout needs the *migrating* phase. Entering it needlessly would suggest a
    /// schema change.
    pub(in crate::fleet) fn has_to_migrate(&self, id: RolloutId, target: &Release) -> bool {
        let Some(rollout) = self.rollout(id).ok().filter(|_| self.level >= since::DATABASES) else {
            return target.migrates;
        };
        let mut pending = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
        pending.any(|(host, _)| !self.service.migration(target, host).allows_start())
    }

    /// Halts the rollout if an earlier attempt left its migration's result unknown.
    pub(in crate::fleet) fn halt_on_unknown_migration(&mut self, id: RolloutId) {
        let Ok(rollout) = self.rollout(id) else { return };
        let Some(target) =
            rollout.target.as_ref().filter(|_| rollout.phase == RolloutPhase::Migrating)
        else {
            return;
        };
        let pending = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending);
        let unknown =
            pending.map(|(host, _)| self.service.migration(target, host)).find_map(|state| {
                match state {
                    MigrationState::Unknown { host, .. } => Some(host),
                    _ => None,
                }
            });
        if let Some(host) = unknown {
            self.halt(id, HaltedPhase::Migrating, Halt::MigrationUnknown { host });
        }
    }

    /// Resumes a rollout that waits for a verdict, once all migration results of this release are
    /// known.
    pub(in crate::fleet) fn resume_if_resolved(&mut self, release: &ReleaseId) {
        let unknown =
            |(_, state): (_, &MigrationState)| matches!(state, MigrationState::Unknown { .. });
        if self
            .service
            .migrations()
            .get(release)
            .is_some_and(|migrations| migrations.states().any(unknown))
        {
            return;
        }
        let has_stopped = |rollout: &Rollout| {
            rollout.downtime.stopped
                || (self.level >= since::JOINT_DOWNTIME_REVIEWS
                    && self.view().push_members(rollout).any(|member| member.downtime.stopped))
        };
        if let Some(rollout) = self.rollout_to(release).filter(|rollout| !has_stopped(rollout)) {
            self.review_downtime(rollout.id);
        }
        let waits = |rollout: &&Rollout| {
            matches!(rollout.phase, RolloutPhase::Halted { why: Halt::MigrationUnknown { .. }, .. })
        };
        if let Some(id) = self.rollout_to(release).filter(waits).map(|rollout| rollout.id) {
            self.set_phase(id, RolloutPhase::Migrating);
        }
    }

    pub(in crate::fleet) fn end_migrating(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Migrating)?;
        let rollout = self.rollout(id)?;
        if rollout.downtime.requested {
            self.view().check_stopped()?;
        }
        if let Some(target) = &rollout.target {
            self.view().check_contracted(target)?;
            for (host, _) in
                rollout.parts.iter().filter(|(_, part)| part.state == PartState::Pending)
            {
                let state = self.service.migration(target, host);
                let silent = self.host(host)?.availability == Availability::Unknown;
                if !state.allows_start() && !silent {
                    return Err(Refusal::NotMigrated {
                        release: target.id.clone(),
                        state: state.label().into(),
                    });
                }
            }
        }
        if rollout.downtime.requested {
            self.reopen_parts(id)?;
        }
        self.set_phase(id, RolloutPhase::Rolling);
        Ok(())
    }
}
