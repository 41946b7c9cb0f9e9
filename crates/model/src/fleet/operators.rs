//! What operators and CI ask of a service.

use super::{
    command::{Operator, Refusal, Reply, Request},
    context::ServiceContext,
    event::EventKind,
    host::Change,
    levels::LEVEL_3,
    pushes::Push,
    rollout::{Halt, Halting, Outcome, PartState, Rollout, RolloutKind, RolloutPhase},
};
use crate::{HostId, Policy, Release, RolloutId};

impl ServiceContext<'_> {
    pub(super) fn ask(&mut self, by: &Operator, request: &Request, proposer: &str) -> Result<Reply, Refusal> {
        if request.overrides_a_promise() && by.reason.trim().is_empty() {
            return Err(Refusal::ReasonMissing);
        }
        self.check_fits(request)?;
        if matches!(request, Request::Follow(_) | Request::Restart) {
            self.check_not_stopped()?;
        }
        match request {
            Request::Push { release, policy, provenance, options } => {
                self.push(&Push { release, policy: policy.as_ref(), provenance, options, by })
            }
            Request::Follow(word) => self.follow(word, by),
            Request::Rollback => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.go_back(by)
            }),
            Request::RollbackAndQuarantine => self.atomically(|context| {
                context.start_if_restored(None, by)?;
                context.go_back_and_quarantine(by)
            }),
            Request::Quarantine { release } => self.add_quarantine(release, by),
            Request::Approve { rollout, gate } => self.approve(*rollout, gate.as_deref(), by),
            Request::OpenGate { rollout, gate } => self.open_gate(*rollout, gate, by),
            Request::Restart => self.restart(by),
            Request::Reboot(reboot) => self.reboot(*reboot, by),
            Request::AllowLevel => self.allow_level(by),
            Request::Pause => self.pause(by),
            Request::Resume => self.resume_all(by),
            Request::Abort { leave } => self.abort(*leave, by),
            Request::SetPolicy { policy } => self.set_policy(policy, by),
            Request::ResolveMigration { release, verdict } => self.resolve(release, *verdict, by),
            Request::ReleaseQuarantine { release } => self.release_quarantine(release, by),
            Request::BreakSlot { host } => self.break_slot(host, by),
            Request::BreakMigrationLock => self.break_migration_lock(by),
            Request::BreakGrant { lock, fence } => self.break_grant(lock, *fence, by),
            Request::Exclude { host } => self.exclude(host, by),
            Request::Include { host } => self.include(host, by),
            Request::Drain { host } => self.drain(host, by),
            Request::Admit { host } => self.admit(host, by),
            Request::Contract => self.request_contract(by),
            Request::SetSchema { generation, undo, keep_migrations } => {
                self.set_schema(*generation, undo, *keep_migrations, by)
            }
            Request::Stop => self.stop(by),
            Request::Start => Ok(self.start(by)),
            Request::Sign { release, signature } => self.sign(release, signature, by, proposer),
        }
    }

    /// The rollout that has this release as its target: under way, waiting, or completed with nothing left to do.
    pub(super) fn already_moving_to(&self, release: &Release) -> Option<RolloutId> {
        let same = |other: Option<&Release>| other.is_some_and(|other| other.id == release.id);
        let waiting = self.service.next().filter(|next| same(next.target.as_ref()));
        if let Some(next) = waiting {
            return Some(next.id);
        }
        let Some(active) = self.service.active() else {
            let all_there = self.members().all(|(_, here)| {
                same(here.current.as_ref()) && !here.needs_repair(false) || here.excluded.is_some()
            });
            let mut completed = self.service.rollouts.values().rev();
            let last = completed.find(|rollout| rollout.outcome() == Some(&Outcome::Completed))?;
            return (all_there && !self.service.is_forgotten(release) && same(last.target.as_ref()))
                .then_some(last.id);
        };
        let moving = !active.is_rollback() && self.service.next.is_none();
        (moving && same(active.target.as_ref())).then_some(active.id)
    }

    /// Begins a rollout: at once, staging behind one that it may supersede, or waiting. The queue has one place, for the newest.
    pub(super) fn enqueue(&mut self, release: Release, kind: RolloutKind, by: &Operator) -> RolloutId {
        let stages = self.service.may_be_superseded();
        let phase = if stages { RolloutPhase::Staging } else { RolloutPhase::Queued };
        let id = self.begin(Some(release), kind, by, phase);
        if self.service.active.is_none() {
            self.service.active = Some(id);
        } else if let Some(older) = self.service.next.replace(id) {
            self.finish(older, &Outcome::Superseded { by: id });
        }
        id
    }

    pub(super) fn go_back(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        if let Some(active) = self.service.active() {
            let id = active.id;
            // To abort an operator's roll back would go forward again.
            if active.is_rollback() || (LEVEL_3 <= self.level && active.kind == RolloutKind::Rollback) {
                return Ok(Reply::Joined(id));
            }
            self.for_joint(id, |context| context.check_way_back(id))?;
            // The newest word counts: what was pushed before it and waits is not begun after it.
            if let Some(next) = self.service.next {
                self.finish(next, &Outcome::Aborted);
            }
            self.abort(false, by)?;
            return Ok(Reply::Accepted(self.service.active.unwrap_or(id)));
        }
        let present = self.service.last_completed().map(|release| release.id.clone());
        let mut earlier = self.service.completed.iter().rev();
        let fits = |release: &&Release| {
            Some(&release.id) != present.as_ref() && !self.service.quarantine.contains_key(&release.id)
        };
        let release = earlier.find(fits).cloned().ok_or(Refusal::NothingBefore)?;
        self.check_floor(&release)?;
        Ok(Reply::Accepted(self.enqueue(release, RolloutKind::Rollback, by)))
    }

    fn restart(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        self.check_idle()?;
        let release = self.service.last_completed().cloned();
        let release = release.ok_or_else(|| Refusal::NotNow("no release has completed yet".into()))?;
        self.check_floor(&release)?;
        Ok(Reply::Accepted(self.enqueue(release, RolloutKind::Restart, by)))
    }

    pub(super) fn check_idle(&self) -> Result<(), Refusal> {
        self.service
            .active()
            .map_or(Ok(()), |it| Err(Refusal::Busy { rollout: it.id, phase: it.phase.word().into() }))
    }

    fn active_id(&self) -> Result<RolloutId, Refusal> {
        self.service
            .active()
            .filter(|active| active.outcome().is_none())
            .map(|active| active.id)
            .ok_or(Refusal::NoRollout)
    }

    fn pause(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.active_id()?;
        self.revoke_unbegun(id);
        self.rollout_mut(id)?.paused = Some(by.clone());
        self.note(Some(id), None, EventKind::Paused { by: by.clone() });
        Ok(Reply::Done)
    }

    /// What `resume` is about: the rollout under way, or the one behind it when only that one is halted.
    fn resumable(&self) -> Result<RolloutId, Refusal> {
        let halted = |rollout: &&Rollout| matches!(rollout.phase, RolloutPhase::Halted { .. });
        let waits = |rollout: &&Rollout| rollout.paused.is_some() || halted(rollout);
        let active = self.service.active().filter(waits);
        let found = active.or_else(|| self.service.next().filter(halted));
        found.map_or_else(|| self.active_id(), |rollout| Ok(rollout.id))
    }

    /// Resumes each paused or halted rollout of the push, or none of them.
    fn resume_all(&mut self, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.resumable()?;
        let waits = |it: &Rollout| it.paused.is_some() || matches!(it.phase, RolloutPhase::Halted { .. });
        if !self.view().joint_members(self.rollout(id)?).any(waits) {
            return self.resume(id, by);
        }
        let resume = |context: &mut Self| {
            if waits(context.rollout(id)?) { context.resume(id, by).map(drop) } else { Ok(()) }
        };
        self.atomically(|context| context.for_joint(id, resume)).map(|()| Reply::Done)
    }

    fn resume(&mut self, id: RolloutId, by: &Operator) -> Result<Reply, Refusal> {
        let rollout = self.rollout(id)?;
        let goes_on = match rollout.phase {
            RolloutPhase::Halted { why: Halt::BackupFailed { .. }, .. } => {
                Some(if rollout.waves == 0 { RolloutPhase::Staging } else { RolloutPhase::Rolling })
            }
            // These answers are a part of the replicated state, and stay as they were released.
            RolloutPhase::Halted { during: Halting::Migrating, .. } => {
                let release = rollout.target.as_ref().map_or("RELEASE", |target| target.id.as_str());
                let of = self.name;
                return Err(Refusal::NotNow(format!(
                    "the end of the migration is unknown; say how it ended: \
                     `deployinator migration resolve {release} succeeded|failed|retry --service {of} --reason WHY`"
                )));
            }
            RolloutPhase::Halted { during: Halting::Rolling, .. } => {
                let target = rollout.target.as_ref().map(|target| &target.id);
                if let Some(release) = target.filter(|target| self.service.quarantine.contains_key(*target)) {
                    let of = self.name;
                    return Err(Refusal::NotNow(format!(
                        "the release is quarantined; `deployinator abort --service {of}` rolls back, or release it first: \
                         `deployinator quarantine release {release} --service {of} --reason WHY`"
                    )));
                }
                // After a downtime, a failed or forgotten migration must run again with all hosts stopped.
                let starts_over = rollout.waves == 0
                    || rollout.target.as_ref().is_some_and(|it| self.service.will_migrate(it));
                Some(if rollout.downtime.stopped && starts_over {
                    RolloutPhase::Staging
                } else {
                    RolloutPhase::Rolling
                })
            }
            RolloutPhase::Halted { during: Halting::Staging, .. } => Some(RolloutPhase::Staging),
            _ if rollout.paused.is_none() => {
                return Err(Refusal::NotNow("it is neither paused nor halted".into()));
            }
            _ => None,
        };
        let is_ours = |change: &Change| change.purpose.rollout() == Some(id);
        if goes_on == Some(RolloutPhase::Staging)
            && let Some((host, _)) =
                self.members().find(|(_, here)| here.change.as_ref().is_some_and(is_ours))
        {
            return Err(Refusal::HostNotFree { host: host.clone(), state: "still changing".into() });
        }
        // Nothing was touched yet: who is there now takes part.
        let anew = (goes_on == Some(RolloutPhase::Staging))
            .then(|| self.parts(rollout.target.as_ref(), rollout.kind));
        let rollout = self.rollout_mut(id)?;
        rollout.paused = None;
        if goes_on.is_some() {
            rollout.reset_after_halt(anew);
        }
        let failed = rollout.parts.iter().filter(|(_, part)| part.state == PartState::Failed);
        let failed: Vec<HostId> = failed.map(|(host, _)| host.clone()).collect();
        for host in failed.iter().filter(|_| goes_on.is_some()) {
            self.set_part(id, host, PartState::Changing);
            // Who still goes back has its turn afterwards.
            if !self.host(host).is_ok_and(|here| here.change.as_ref().is_some_and(is_ours)) {
                self.turn_again(id, host);
            }
        }
        self.note(Some(id), None, EventKind::Resumed { by: by.clone() });
        if let Some(phase) = goes_on {
            self.set_phase(id, phase);
        }
        Ok(Reply::Done)
    }

    fn abort(&mut self, leave: bool, by: &Operator) -> Result<Reply, Refusal> {
        let id = self.active_id()?;
        let rollout = self.rollout(id)?;
        if rollout.is_rollback() {
            return Err(Refusal::Busy { rollout: id, phase: "a roll back, which cannot be aborted".into() });
        }
        self.for_joint(
            id,
            |context| if leave { context.check_may_leave(id) } else { context.check_way_back(id) },
        )?;
        self.for_joint(id, |context| context.abort_one(id, leave, by)).map(|()| Reply::Done)
    }

    fn abort_one(&mut self, id: RolloutId, leave: bool, by: &Operator) -> Result<(), Refusal> {
        let restarts = self.rollout(id)?.kind == RolloutKind::Restart;
        let touched = self.has_touched(id) && self.rollout(id)?.reboot.is_none();
        self.note(Some(id), None, EventKind::Asked { what: "abort".into(), by: by.clone() });
        if touched && !leave {
            self.roll_back(id, true, by);
        } else {
            // A restart leaves every host on the release that it had.
            self.service.mixed |= touched && !restarts;
            self.finish(id, &Outcome::Aborted);
        }
        Ok(())
    }

    pub(super) fn set_policy(&mut self, policy: &Policy, by: &Operator) -> Result<Reply, Refusal> {
        if self.service.policy != *policy {
            self.adopt_policy(policy)?;
            self.disarm_changed(policy);
            self.service.policy = policy.clone();
            self.note(None, None, EventKind::Asked { what: "new policy".into(), by: by.clone() });
            self.recall_unaffordable();
        }
        Ok(Reply::Done)
    }

    fn exclude(&mut self, host: &HostId, by: &Operator) -> Result<Reply, Refusal> {
        self.host_mut(host)?.excluded = Some(by.clone());
        self.revoke(host);
        for id in [self.service.active, self.service.next].into_iter().flatten() {
            if self.part(id, host).is_some_and(|part| part != PartState::Changed) {
                self.set_part(id, host, PartState::Dropped);
            }
        }
        self.recall_after_shrinking();
        self.note(None, Some(host), EventKind::Asked { what: "exclude".into(), by: by.clone() });
        Ok(Reply::Done)
    }

    fn include(&mut self, host: &HostId, by: &Operator) -> Result<Reply, Refusal> {
        self.host_mut(host)?.excluded = None;
        self.goes_back_too(host);
        self.recall_unaffordable();
        self.note(None, Some(host), EventKind::Asked { what: "include".into(), by: by.clone() });
        Ok(Reply::Done)
    }

    /// Who is let in again during a roll back takes part in it, if it serves what is taken back: else that would be said to be
    /// rolled back (P12) while it serves. So does who is in mid-step: it may end there. And so does who turns out to serve it, as its slot
    /// was broken in mid-step.
    pub(super) fn goes_back_too(&mut self, host: &HostId) {
        let Some(rollout) = self.service.active() else { return };
        let takes_part = rollout.parts.get(host).is_some_and(|part| part.state != PartState::Dropped);
        if takes_part || !matches!(rollout.kind, RolloutKind::RollbackOf { .. }) {
            return;
        }
        let (id, kind, target) = (rollout.id, rollout.kind, rollout.target.clone());
        let Some(part) = self.parts(target.as_ref(), kind).remove(host) else { return };
        let change = self.host(host).ok().and_then(|here| here.change.as_ref());
        let has_slot = change.is_some_and(|change| change.purpose.rollout() == Some(id));
        if LEVEL_3 <= self.level && has_slot && part.state == PartState::Pending {
            // The host was excluded during its turn, which is still going on.
            self.set_part(id, host, PartState::Changing);
        } else if let Ok(rollout) = self.rollout_mut(id) {
            rollout.parts.insert(host.clone(), part);
        }
    }
}
