//! Creates rollouts, changes their phase, and ends them.

use std::sync::Arc;

use crate::{
    Release, RolloutId,
    fleet::{
        Advance, Downtime, EventKind, Gating, Halt, HaltedPhase, Host, Operator, Outcome,
        OverlapTest, PartState, Provenance, Refusal, Rejection, Rollout, RolloutKind, RolloutPhase,
        RolloutSecrets, Timer, context::ServiceContext, since,
    },
};

impl ServiceContext<'_> {
    /// A rollout's id is the revision of its log entry, so one entry can begin only one rollout per
    /// service.
    pub(in crate::fleet) fn new_rollout_id(&self) -> RolloutId {
        RolloutId(self.writer.revision.0)
    }

    /// Creates a rollout in `phase`. Hosts that need no update start as changed.
    pub(in crate::fleet) fn begin(
        &mut self,
        target: Option<Release>,
        kind: RolloutKind,
        by: &Operator,
        phase: RolloutPhase,
    ) -> RolloutId {
        let id = self.new_rollout_id();
        if self.level < since::RELEASE_PROBATIONS {
            self.interrupt_probation();
        }
        self.service.adoption = None;
        self.service.presence.forget_former_owner();
        self.choose_data_host(target.as_ref());
        let target =
            target.map(|release| Release { secrets: self.secrets_for(&release, kind), ..release });
        let rollout = Rollout {
            id,
            service: self.name.clone(),
            before: self.service.last_completed().cloned(),
            kind,
            by: by.clone(),
            provenance: Provenance::default(),
            phase,
            paused: None,
            parts: self.initial_parts(target.as_ref(), kind),
            waves: 0,
            wave_soaked: true,
            failures: Vec::new(),
            elapsed: Vec::new(),
            began: self.writer.at,
            ended: None,
            joint: Vec::new(),
            downtime: Downtime::default(),
            reboot: None,
            gating: Gating::default(),
            quarantines: None,
            intent: (self.level >= since::REVERTS).then(|| kind.into()),
            warnings: Vec::new(),
            secrets: RolloutSecrets::default(),
            urgent: false,
            overlap_test: OverlapTest::Pending,
            probation: None,
            target,
        };

        let release = rollout.target.as_ref().map(|release| release.id.clone());
        self.service.rollouts.history.insert(id, Arc::new(rollout));
        self.emit(Some(id), None, EventKind::RolloutBegan { release, why: kind, by: by.clone() });
        self.prune_rollouts();
        id
    }

    pub(in crate::fleet) fn set_phase(&mut self, id: RolloutId, phase: RolloutPhase) {
        if let Ok(rollout) = self.rollout_mut(id) {
            rollout.phase = phase.clone();
            self.emit(Some(id), None, EventKind::RolloutPhaseChanged { phase });
        }
        self.start_staging_next();
    }

    pub(in crate::fleet) fn halt(&mut self, id: RolloutId, during: HaltedPhase, why: Halt) {
        self.revoke_unstarted(id);
        self.set_phase(id, RolloutPhase::Halted { during, why });
    }

    pub(in crate::fleet) fn halt_step(&mut self, id: RolloutId, why: &Halt) -> Result<(), Refusal> {
        let (phase, during) = match why {
            Halt::Trial { .. } => (RolloutPhase::Rolling, HaltedPhase::Rolling),
            _ => (RolloutPhase::Staging, HaltedPhase::Staging),
        };
        self.check_phase(id, &phase)?;
        match why {
            Halt::Trial { host, reason } if self.rollout(id)?.is_undo() => {
                self.skip_in_rollback(id, host, reason)?;
            }
            // Fail the rollback instead of halting it, because no alarm monitors the canary hosts
            // while it is open. Once it has ended, those hosts return to the completed
            // release.
            _ if during == HaltedPhase::Staging
                && self.view().leaves_canaries_unguarded(self.rollout(id)?) =>
            {
                self.finish(id, &Outcome::Failed);
            }
            _ => self.halt(id, during, why.clone()),
        }
        Ok(())
    }

    pub(in crate::fleet) fn checkpoint_timer(
        &mut self,
        id: RolloutId,
        timer: Timer,
        elapsed_ms: u64,
    ) -> Result<(), Refusal> {
        let rollout = self.rollout_mut(id)?;
        rollout.elapsed.retain(|(other, _)| *other != timer);
        rollout.elapsed.push((timer, elapsed_ms));
        self.touch();
        Ok(())
    }

    pub(in crate::fleet) fn complete(&mut self, id: RolloutId) -> Result<(), Refusal> {
        self.check_phase(id, &RolloutPhase::Rolling)?;
        let rollout = self.rollout(id)?;
        let open = rollout
            .parts
            .iter()
            .find(|(_, part)| matches!(part.state, PartState::Pending | PartState::Changing));
        if let Some((host, part)) = open {
            return Err(Refusal::HostNotFree {
                host: host.clone(),
                state: part.state.label().into(),
            });
        }

        let failed = rollout.parts.values().any(|part| part.state == PartState::Failed);
        if failed && rollout.is_undo() {
            return Err(Rejection::HostsNotRestored.into());
        }
        // P7: new hosts must not get a release that has never run.
        if !rollout.is_proven() && !rollout.is_undo() {
            return Err(Rejection::NoHostChanged.into());
        }

        self.view().check_completes(rollout)?;
        self.view().check_no_straggler(rollout)?;
        self.check_gates(id, Advance::Done)?;
        self.for_joint(id, |context| {
            // The completion clears the database's own record of an earlier downtime.
            if context.level >= since::PROBATION && context.service.is_irreversible() {
                context.rollout_mut(id)?.downtime.irreversible = true;
            }
            context.finish(id, &Outcome::Completed);
            Ok(())
        })?;
        self.begin_probation(id);
        Ok(())
    }

    /// Ends a rollout, and promotes the queued one. Ending a rollback also ends the rollout that it
    /// undid.
    pub(in crate::fleet) fn finish(&mut self, id: RolloutId, outcome: &Outcome) {
        self.revoke_unstarted(id);
        if self.level >= since::REVERTS && *outcome == Outcome::Completed {
            self.service.update_retreats(id);
        }

        let at = self.writer.at;
        let Ok(rollout) = self.rollout_mut(id) else { return };
        rollout.phase = RolloutPhase::Ended { outcome: outcome.clone() };
        rollout.ended = Some(at);
        let kind = rollout.kind;
        let target = rollout.target.clone();
        self.emit(Some(id), None, EventKind::RolloutEnded { outcome: outcome.clone() });

        if *outcome == Outcome::Completed {
            self.record_completion(id, kind, target);
        } else if !matches!(outcome, Outcome::Superseded { .. })
            && self.service.is_probation_rollback(id)
        {
            // The release stays, and no operator has rejected it. Later rollbacks must not skip it.
            self.service.cancel_retreats(id);
        }
        if let RolloutKind::RollbackOf { rollout: cause, aborted } = kind {
            let is_first_release =
                self.service.rollouts().get(&cause).is_some_and(|cause| cause.before.is_none());
            self.finish(cause, &outcome_after_rollback(outcome, aborted, is_first_release));
        }

        if self.service.active_id() == Some(id) {
            self.service.rollouts.active = None;
            self.reset_setbacks();
            self.promote_next();
        } else if self.service.next_id() == Some(id) {
            self.service.rollouts.next = None;
        }
        self.prune_staged();
        self.prune_secrets();
    }

    /// Resets the setback counters. They belong to the active rollout, so replacing the queued one
    /// must not reset them.
    pub(super) fn reset_setbacks(&mut self) {
        let name = self.name;
        let has_setbacks = |record: &Arc<Host>| {
            record.services.get(name).is_some_and(|host_service| host_service.setbacks != 0)
        };
        for record in self.hosts.values_mut().filter(|record| has_setbacks(record)) {
            if let Some(host_service) = Arc::make_mut(record).services.get_mut(name) {
                host_service.setbacks = 0;
            }
        }
    }

    fn record_completion(&mut self, id: RolloutId, kind: RolloutKind, target: Option<Release>) {
        let Some(target) = target else { return };
        self.service.rollouts.mixed = false;
        self.service.database.clear_broken();
        if matches!(kind, RolloutKind::Push | RolloutKind::Rollback | RolloutKind::Restart) {
            self.replace_probation(&target);
            self.schedule_contract(id, &target);
            self.revoke_outdated(&target);
            let secrets = target.secrets;
            self.service.releases.complete(target);
            if self.level >= since::FORMER_FOLDERS {
                self.service.releases.record_folders(self.name);
            }
            self.record_changed_secrets(id, secrets);
            self.adopt_secrets(secrets);
            self.quarantine_predecessor(id);
            self.move_jobs(id);
        }
    }
}

fn outcome_after_rollback(rollback: &Outcome, aborted: bool, is_first_release: bool) -> Outcome {
    match rollback {
        Outcome::Completed if aborted => Outcome::Aborted,
        Outcome::Completed if is_first_release => Outcome::Failed,
        Outcome::Completed => Outcome::RolledBack,
        _ => Outcome::RollbackFailed,
    }
}
