//! The queue behind the active rollout. It holds one rollout, which waits for the active one or
//! supersedes it.

use super::admission::{Admission, Claim};
use crate::{
    Release, RolloutId,
    fleet::{
        EventKind, Fleet, Operator, Outcome, PartState, PhaseKind, Refusal, Rollout, RolloutKind,
        RolloutPhase,
        context::{EventWriter, ServiceContext},
        since,
    },
};

impl ServiceContext<'_> {
    /// Leaves out an undo that a queued push has waited for or replaced. That push has a lower id,
    /// but ends later.
    pub(in crate::fleet) fn rollouts_newest_first(&self) -> impl Iterator<Item = &Rollout> {
        let current = self.service.last_completed().map(|release| &release.id);
        let is_outdated_undo = move |rollout: &Rollout| {
            let is_outdated = match rollout.outcome() {
                Some(Outcome::Completed) => rollout.target.as_ref().map(|it| &it.id) != current,
                Some(Outcome::Superseded { by }) => *by < rollout.id,
                _ => false,
            };
            self.level >= since::QUEUED_PUSHES && rollout.is_undo() && is_outdated
        };
        let rollouts = self.service.rollouts().values().rev().map(AsRef::as_ref);
        rollouts.filter(move |rollout| !is_outdated_undo(rollout))
    }

    /// The rollout that already targets this release: queued, active, or completed with no host
    /// left to update.
    pub(in crate::fleet) fn existing_rollout_to(&self, release: &Release) -> Option<RolloutId> {
        let same = |other: Option<&Release>| other.is_some_and(|other| other.id == release.id);
        let waiting = self.service.next().filter(|next| same(next.target.as_ref()));
        if let Some(next) = waiting {
            return Some(next.id);
        }
        let Some(active) = self.service.active() else {
            let all_on_target = self.members().all(|(_, host_service)| {
                let has_failed = self.level >= since::STUCK_TAKEOVER
                    && host_service.change.as_ref().is_some_and(|change| {
                        matches!(change.phase, PhaseKind::Reverting | PhaseKind::Stuck)
                    });
                // Without a slot, the log may not even know the release that the host is stuck on.
                let is_stuck = self.level >= since::HOST_RETRIES
                    && host_service.was_stuck
                    && host_service.parked.is_none();
                (same(host_service.current.as_ref())
                    && !host_service.needs_repair(false)
                    && !has_failed
                    && !is_stuck)
                    || host_service.excluded.is_some()
                    || host_service.stands_by
            });
            let mut rollouts = self.rollouts_newest_first();
            let last = rollouts.find(|rollout| rollout.outcome() == Some(&Outcome::Completed))?;
            return (all_on_target
                && !self.service.is_migration_undone(release)
                && !self.service.is_irreversible()
                && same(last.target.as_ref()))
            .then_some(last.id);
        };
        let moving = !active.is_undo() && self.service.next_id().is_none();
        (moving && same(active.target.as_ref())).then_some(active.id)
    }

    /// Creates a rollout, which becomes active or is queued. A queued rollout replaces any older
    /// one in the queue, and starts staging if it may supersede the active one.
    pub(in crate::fleet) fn enqueue(
        &mut self,
        release: Release,
        kind: RolloutKind,
        by: &Operator,
    ) -> RolloutId {
        let stages = self.view().may_stage_next();
        let phase = if stages { RolloutPhase::Staging } else { RolloutPhase::Queued };
        let id = self.begin(Some(release), kind, by, phase);
        if self.service.active_id().is_none() {
            self.service.rollouts.active = Some(id);
        } else if let Some(older) = self.service.rollouts.next.replace(id) {
            if self.level >= since::REVERTS {
                self.inherit_quarantine(older, id);
            }
            self.finish(older, &Outcome::Superseded { by: id });
        }
        id
    }

    /// Lets the queued rollout start staging once it may supersede the active one.
    pub(in crate::fleet) fn start_staging_next(&mut self) {
        let queued = self
            .service
            .next()
            .filter(|next| next.phase == RolloutPhase::Queued)
            .map(|next| next.id);
        if let Some(next) = queued.filter(|_| self.view().may_stage_next())
            && let Ok(rollout) = self.rollout_mut(next)
        {
            rollout.phase = RolloutPhase::Staging;
            // Restart the staging timeout. Time spent before the rollout was queued does not count.
            rollout.elapsed.clear();
            self.emit(
                Some(next),
                None,
                EventKind::RolloutPhaseChanged { phase: RolloutPhase::Staging },
            );
        }
    }

    /// Makes the queued rollout active, and recomputes its hosts and its previous release.
    pub(super) fn promote_next(&mut self) {
        let Some(id) = self.service.rollouts.next.take() else { return };
        self.service.rollouts.active = Some(id);
        self.update_secrets(id);
        let before = self.service.last_completed().cloned();
        let Ok(rollout) = self.rollout(id) else { return };
        let target = rollout.target.clone();
        let kind = rollout.kind;
        let queued = rollout.phase == RolloutPhase::Queued;
        let parts = self.initial_parts(target.as_ref(), kind);
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.before = before;
            rollout.parts = parts;
            if queued {
                rollout.elapsed.clear();
            }
        }
        if queued {
            self.set_phase(id, RolloutPhase::Staging);
        }
        self.touch();
    }

    /// Ends the rollout `old`, and passes its stopped hosts, armed alarms and pending quarantine on
    /// to `new`.
    pub(in crate::fleet) fn supersede(&mut self, old: RolloutId, new: RolloutId) {
        self.inherit_downtime(old, new);
        self.inherit_secrets(old, new);
        if self.level >= since::REVERTS {
            self.inherit_alarms(old, new);
            self.inherit_quarantine(old, new);
            if self.rollout(new).is_ok_and(|new| new.is_protected()) {
                self.service.record_undone_push(old, new);
            }
        }
        self.finish(old, &Outcome::Superseded { by: new });
    }

    /// Replaces the active rollout with a newer, fully staged push. Changes in progress finish, and
    /// no others start. A joint push does so in all its services at once.
    pub(super) fn take_over(&mut self, id: RolloutId) -> Result<(), Refusal> {
        let active = self.service.active_id().ok_or(Refusal::NoRollout)?;
        let current = self.rollout(active)?;
        if self.service.next_id() != Some(id) {
            return Err(Refusal::Busy { rollout: active, phase: current.phase.label().into() });
        }
        self.check_claim(current, Claim::Staged)?;
        self.view().check_joint_takeover(self.rollout(id)?)?;
        self.for_joint(id, |context| context.replace_active(id))
    }

    fn replace_active(&mut self, id: RolloutId) -> Result<(), Refusal> {
        let Some(active) = self.service.active_id().filter(|active| *active != id) else {
            return Ok(());
        };
        // Add no hosts, because staging was checked only for the current ones. Recompute their
        // states, since the old rollout may have changed them after the push.
        self.service.rollouts.next = None;
        self.service.rollouts.active = Some(id);
        self.supersede(active, id);
        self.update_secrets(id);
        self.reset_setbacks();
        let rollout = self.rollout(id)?;
        let mut fresh_parts = self.initial_parts(rollout.target.as_ref(), rollout.kind);
        let drops_absent = self.level >= since::RETURNING_HOSTS;
        for (host, part) in &mut self.rollout_mut(id)?.parts {
            if let Some(fresh) =
                fresh_parts.remove(host).filter(|_| part.state != PartState::Dropped)
            {
                *part = fresh;
            } else if drops_absent {
                // An excluded or drained host may no longer run the release that it had at the
                // push.
                part.state = PartState::Dropped;
            }
        }
        Ok(())
    }
}

impl Fleet {
    /// Lets a queued rollback supersede the active rollout, and lets a queued push start staging if
    /// the active rollback has stalled. Runs after each command, because many kinds of command
    /// can make them eligible.
    pub(in crate::fleet) fn review_queues(&mut self, writer: &mut EventWriter) {
        let blocked = self.services.iter().filter_map(|(name, service)| {
            let active = service.active()?;
            let rollback = service.next().filter(|next| service.is_exempt(next))?;
            let claim = if rollback.is_protected() { Claim::Revert } else { Claim::QueuedRollback };
            let admission = self.view(name, service).admit(active, claim);
            (admission == Admission::Now).then(|| (name.clone(), active.id, rollback.id))
        });
        for (name, active, rollback) in blocked.collect::<Vec<_>>() {
            if let Ok(mut context) = self.context(&name, writer) {
                context.supersede(active, rollback);
            }
        }
        let queued = self
            .services
            .iter()
            .filter(|(_, service)| self.level >= since::REVERTS && service.next_id().is_some());
        for name in queued.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            if let Ok(mut context) = self.context(&name, writer) {
                context.start_staging_next();
            }
        }
    }
}
