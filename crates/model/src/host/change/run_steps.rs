//! Runs a change while the host holds the upgrade lock: begins or resumes it, sends each step's
//! call, and reports its progress to the fleet.
//!
//! For each step of `steps.rs`, `next_action` gives the call to make, `step_outcome.rs` judges what
//! the host then observes, and `proceed` enters the next step. `finish` sends the report that frees
//! the lock.

use std::time::Duration;

use crate::{
    Timestamp,
    fleet::{ChangeGrant, PhaseKind, Report},
    host::{
        Change, ChangeStep, Denied, Effect, Exit, FaultKind, HostMachine, Observation, Phase,
        Process, Side, Stalls, Ticket,
        change::{ChangeConditions, Ending, Next, StepOutcome},
        observation::{Denial, Liveness, StallState},
        retries::{KEEPER_BACKOFF, STAGE_BACKOFF},
    },
};

impl HostMachine {
    /// Begins a change whose upgrade lock the fleet has just confirmed. From here on, the change
    /// does not depend on the fleet.
    pub(crate) fn begin(&mut self, grant: ChangeGrant, for_system: bool, now: Timestamp) {
        let registered = self.may_be_registered_at(&grant);
        let order = self.order_of(&grant);
        let rejoins = if order.replaces() { None } else { self.reusable_fence(&grant) };
        if order.replaces() {
            self.retire_leftover_side(now);
        } else {
            self.begin_overlap(now);
        }

        let phase = match rejoins {
            Some(_) => Phase::Updating { step: ChangeStep::Starting },
            None => Phase::first(registered && order.replaces()),
        };
        let planned = self.plan_batches(&grant);
        let batches = if order.replaces() { planned } else { None };
        self.monitors.clear();

        let ledger = self.ledger_mut();
        ledger.fence = Some(grant.fence);
        ledger.returning = false;
        ledger.change = Some(Change {
            fence: grant.fence,
            goal: grant.to,
            from: grant.from,
            fallback: grant.fallback,
            park: grant.park,
            phase,
            elapsed: Duration::ZERO,
            drain_limit: None,
            reported_phase: order.first(),
            stalls: Stalls::default(),
            order,
            rejoins,
            first_overlap: grant.first_overlap && !order.replaces(),
            batches,
            for_system,
        });

        match rejoins {
            Some(_) => self.proceed(StepOutcome::Done, now),
            None => self.enter_step(now),
        }
    }

    fn may_be_registered_at(&self, grant: &ChangeGrant) -> bool {
        // A registration can take effect late, so a host that has tried to join counts as
        // registered regardless of what the balancer reports. A stuck host may have joined
        // earlier.
        let has_joined = match &self.ledger.change {
            Some(Change { phase: Phase::Stuck { step, .. }, .. }) => ChangeStep::Starting <= *step,
            Some(Change { phase: Phase::Aborting { .. }, .. }) => true,
            Some(change) => change
                .phase
                .step()
                .is_some_and(|step| step.first_undo_step() == ChangeStep::Leaving),
            None => grant.from.is_some(),
        };

        self.setup.has_balancer && (has_joined || self.calls.action.is_outstanding())
    }

    /// Resumes the change after a restart of the agent, from the ledger and the observed processes.
    pub(crate) fn resume(&mut self, now: Timestamp) {
        self.resume_batches();
        self.enter_step(now);
        self.enter_retirement(now);
        let Some(change) = &self.ledger.change else { return self.resume_steady(now) };
        (self.wait.prior_elapsed, self.wait.drain_limit) = (change.elapsed, change.drain_limit);
        self.wait.stalls = StallState::resumed(change.stalls, now);

        let wanted = match &change.phase {
            Phase::Aborting { .. } => change.from.as_ref().map(|release| (release, None)),
            _ => self.target(change).map(|release| (release, change.required_fence())),
        };
        let liveness = wanted.map(|(release, fence)| self.liveness(&release.id, fence));
        let exit_observed =
            matches!(liveness, Some(Liveness::Exited(Exit::Code(_) | Exit::Signal(_))));
        let stuck = matches!(change.phase, Phase::Stuck { .. });

        match (change.phase.step(), liveness) {
            (Some(ChangeStep::Starting), Some(Liveness::Running)) => self.wait.acted_at = Some(now),
            (Some(ChangeStep::Starting), Some(Liveness::Exited(_))) if exit_observed && !stuck => {
                self.wait.acted_at = Some(now);
            }
            (
                Some(ChangeStep::Probing | ChangeStep::Joining | ChangeStep::Soaking),
                Some(Liveness::Missing | Liveness::Exited(_)),
            ) if !exit_observed || stuck => {
                self.proceed(StepOutcome::Gone, now);
            }
            (None, Some(Liveness::Missing | Liveness::Exited(_)))
                if self.revert_path(change).restores()
                    && change.phase.kind() == PhaseKind::Aborting =>
            {
                self.proceed(self.missing_outcome(), now);
            }
            _ => {}
        }
    }

    fn conditions(&self, change: &Change) -> ChangeConditions {
        ChangeConditions {
            has_balancer: self.setup.has_balancer,
            park: change.park,
            has_goal: change.goal.is_some(),
            revert_path: self.revert_path(change),
            has_stopped_batch: change.has_stopped_batch(),
            has_pending_batch: change.has_pending(),
        }
    }

    /// Applies a step's outcome: enters the next phase, or ends the change.
    pub(crate) fn proceed(&mut self, outcome: StepOutcome, now: Timestamp) {
        let outcome = self.pause_rollback(&outcome, now).unwrap_or(outcome);
        let Some(change) = self.ledger.change.clone() else { return };
        let outcome = change.escalate(outcome, self.revert_path(&change));
        if change.for_system {
            self.record_suspension_failure(&outcome);
        }
        if (change.phase.step(), &outcome) == (Some(ChangeStep::Stopping), &StepOutcome::Done) {
            self.return_to_side_a(&change);
        }
        if let Some(phase) = change.restart_after(&outcome) {
            return self.move_to(phase, &change, StepOutcome::Gone, now);
        }
        match change.phase.after(outcome.clone(), self.conditions(&change)) {
            Ok(Next::Phase(phase)) => {
                let phase = self.select_batch(&change, phase, &outcome, now);
                self.move_to(phase, &change, outcome, now);
            }
            Ok(Next::End(ending)) => self.finish(ending, change, now),
            Err(refusal) => self.log(refusal.to_string()),
        }
    }

    /// Enters `phase`, and queues the reports that tell the fleet about it.
    fn move_to(&mut self, phase: Phase, change: &Change, outcome: StepOutcome, now: Timestamp) {
        let fence = change.fence;
        let kind = change.kind_of(&phase);
        let mut reported_phase = change.reported_phase;
        let tail = Some((change.process_fence(), false));
        let was_stuck = matches!(change.phase, Phase::Stuck { .. });

        if let StepOutcome::Failed(failure) = outcome {
            if change.phase.is_updating() {
                self.push_report(Report::Failed { fence, failure: failure.clone() }, tail, now);
                reported_phase = PhaseKind::Reverting;
            }
            if kind == PhaseKind::Stuck && !was_stuck {
                self.push_report(Report::Stuck { fence, failure }, tail, now);
                reported_phase = PhaseKind::Stuck;
            }
        }
        if kind == PhaseKind::Parked {
            self.push_report(Report::Parked { fence }, None, now);
            reported_phase = PhaseKind::Parked;
        }

        if should_report(reported_phase, kind) {
            let reason = match &phase {
                Phase::Aborting { reason } => Some(reason.clone()),
                _ => None,
            };
            self.push_report(
                Report::PhaseChanged { fence, from: reported_phase, to: kind, reason },
                None,
                now,
            );
            reported_phase = kind;
        }

        let phase = self.reverse_overlap(change, phase, now);
        if let Some(change) = &mut self.ledger_mut().change {
            change.rejoins.take_if(|_| phase.step() == Some(ChangeStep::Starting));
            change.reported_phase = reported_phase;
            change.enter(phase);
        }
        self.enter_step(now);
    }

    /// Ends the change, and queues the report that frees the upgrade lock.
    fn finish(&mut self, ending: Ending, change: Change, now: Timestamp) {
        let fence = change.fence;
        let revert_path = self.revert_path(&change);
        // A process that has only exited does not count, because the keeper restarts it.
        let has_stopped =
            |side: &Observation| side.processes().iter().all(|it| *it == Process::Stopped);
        let is_stopped = change.order.replaces() && self.front().is_some_and(has_stopped);
        let ledger = self.ledger_mut();
        ledger.change = None;
        ledger.returning = false;
        ledger.sides.take_if(|sides| sides.front == Side::A && sides.other.is_none());

        let report = match ending {
            Ending::Changed => {
                ledger.serve(change.goal);
                Report::Changed { fence }
            }
            Ending::Reverted => {
                ledger.serving = if revert_path.restores() { change.from } else { None };
                Report::Reverted { fence }
            }
            Ending::Abandoned(reason) => {
                // The host restarted the grant's old release, which may differ from
                // `ledger.serving` after `locks break`.
                if matches!(change.phase, Phase::Reverting { .. }) && revert_path.restores() {
                    ledger.serving = change.from;
                } else if is_stopped && !revert_path.restores() {
                    // P6, P14: a steady host would restart the release that the grant rules out.
                    ledger.serve(None);
                }
                Report::Abandoned { fence, reason }
            }
        };

        let is_queued =
            self.ledger.reports.iter().any(|it| matches!(it.report, Report::Overlap(_)));
        if !change.order.replaces()
            && (is_queued || self.reported_overlap() != Some(&self.overlap()))
        {
            // The planner must know that the other side is still draining before the upgrade lock
            // is freed.
            self.push_report(Report::Overlap(self.overlap()), None, now);
        }
        if !change.for_system {
            self.push_report(report, None, now);
            self.reports.suppress_end_corrections(now);
        }
        self.calls.collect.schedule(now);
        self.begin_watch(now);
    }

    /// Resets the per-step state and schedules the step's calls.
    pub(crate) fn enter_step(&mut self, now: Timestamp) {
        self.begin_wait(now);
        if self.step() == Some(ChangeStep::Starting) {
            self.end_grace_period();
        }
        let Some(change) = &self.ledger.change else { return };
        let stuck = matches!(change.phase, Phase::Stuck { .. });
        match change.phase.step() {
            Some(ChangeStep::Checking) => self.calls.target_health.schedule(now),
            // For a parked host, `next_action` returns `None`.
            Some(
                ChangeStep::Leaving
                | ChangeStep::Stopping
                | ChangeStep::Starting
                | ChangeStep::Joining,
            )
            | None => {
                self.calls.action.schedule(now);
            }
            Some(ChangeStep::Probing) => self.calls.probe.schedule(now),
            Some(ChangeStep::Soaking) => {
                self.calls.probe.schedule(now);
                self.calls.target_health.schedule(now);
            }
            Some(ChangeStep::Settling | ChangeStep::Idle) => {}
        }
        if stuck && self.expected_process().is_some() {
            self.calls.keep_running.schedule(now);
        }
    }

    /// Sends the current step's leave, stop, start or join call when it is due.
    pub(crate) fn send_action(&mut self, now: Timestamp) {
        let starts = self
            .ledger
            .change
            .as_ref()
            .is_some_and(|change| change.phase.step() == Some(ChangeStep::Starting));
        // A start waits until the previous process's output has been read, because the next process
        // logs under the same fence.
        if !self.calls.action.is_due(now) || (starts && self.reads_tail(now)) {
            return;
        }
        let ticket = self.ticket();
        let Some(effect) = self.next_action(ticket) else { return self.calls.action.reset() };
        self.calls.action.sent(ticket);
        self.wait.denied = None;
        self.emit_front(effect);
    }

    /// The current step's call to the balancer or the keeper, if the step has one.
    fn next_action(&self, ticket: Ticket) -> Option<Effect> {
        let Some(change) = &self.ledger.change else { return self.returning_action(ticket) };
        let fence = change.fence;
        let has_balancer = self.setup.has_balancer;
        match change.phase.step() {
            Some(ChangeStep::Leaving) => {
                // A host can stay parked for a long time, so its release is verified when it is
                // admitted.
                let target = if change.park { None } else { self.target(change) };
                let next = target.map(|release| release.id.clone());
                has_balancer.then_some(Effect::Leave { ticket, next })
            }
            Some(ChangeStep::Stopping) => {
                let close_socket = change.park || self.target(change).is_none();
                Some(Effect::Stop { ticket, fence, grace: self.policy().stop_grace, close_socket })
            }
            Some(ChangeStep::Starting) => Some(Effect::VerifyAndStart {
                ticket,
                fence,
                release: self.target(change)?.clone(),
            }),
            Some(ChangeStep::Joining) => has_balancer.then_some(Effect::Join { ticket }),
            None if matches!(change.phase, Phase::Aborting { .. }) => {
                has_balancer.then_some(Effect::Join { ticket })
            }
            _ => None,
        }
    }

    pub(crate) fn on_stopped(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, Denied>,
        now: Timestamp,
    ) {
        if !self.calls.action.answered(ticket) {
            return;
        }
        match result {
            Ok(observed) => {
                self.record_observation(observed, now);
                self.calls.action.succeeded();
                // Outside a change, a set `acted_at` would mean that the next process has joined
                // the balancer.
                self.wait.acted_at = self.ledger.change.is_some().then_some(now);
            }
            Err(denied) => self.on_denied("stop", denied, now),
        }
    }

    pub(crate) fn on_started(
        &mut self,
        ticket: Ticket,
        result: Result<Observation, Denied>,
        now: Timestamp,
    ) {
        if !self.calls.action.answered(ticket) {
            return;
        }
        match result {
            Ok(observed) => {
                self.record_observation(observed, now);
                self.calls.action.succeeded();
                if self.ledger.change.is_some() {
                    self.wait.acted_at = Some(now);
                } else {
                    self.on_restarted(now);
                }
            }
            Err(denied) => self.on_denied("start", denied, now),
        }
    }

    /// Handles an error from the keeper or the store. A permanent error fails the step. After any
    /// other error, the call is retried until the step's deadline.
    fn on_denied(&mut self, operation: &str, denied: Denied, now: Timestamp) {
        let (caused_by_release, is_permanent, reason) = match denied {
            Denied::Stale { newest } => (
                false,
                true,
                format!("{operation}: the supervisor has seen fence {newest}, which is newer"),
            ),
            Denied::Occupied { text } => (false, true, format!("{operation}: {text}")),
            Denied::Exec { text } => (true, true, text),
            Denied::Fault(fault) => (false, fault.kind == FaultKind::Permanent, fault.text),
        };
        if is_permanent {
            // The store may have lost the release.
            self.calls.query_staged.schedule(now);
            self.wait.denied = Some(Denial { caused_by_release, reason: reason.clone() });
        }
        let backoff = if is_permanent { STAGE_BACKOFF } else { KEEPER_BACKOFF };
        self.calls.action.failed(reason, now, backoff, self.setup.seed);
    }
}

/// Whether to report a phase. Steps repeated after a reboot are not reported, because the fleet's
/// phases only advance.
fn should_report(reported_phase: PhaseKind, kind: PhaseKind) -> bool {
    match (reported_phase, kind) {
        (_, PhaseKind::Stuck | PhaseKind::Parked) => false,
        (PhaseKind::Parked, _) | (PhaseKind::Aborting, PhaseKind::Reverting) => true,
        (reported_phase, kind) => reported_phase < kind,
    }
}
