//! Decides from the observations whether the current step of a change has succeeded, has failed, or
//! must keep waiting.
//!
//! `steps.rs` has the order of the steps and their deadlines. Each `evaluate_` function here judges
//! one step, and returns `None` to keep waiting. Each failure has a `Cause`: the release, or the
//! infrastructure. Only the first counts against the release (P6).

use crate::{
    Fence, ReleaseId, Timestamp,
    fleet::{Cause, ChangeGrant},
    host::{
        Change, ChangeStep, Exit, HostMachine, Phase, TargetHealth,
        change::{RevertPath, StepOutcome},
        format_duration,
        observation::{Liveness, describe_target_health},
        retries::Call,
    },
};

/// The number of consecutive probe failures that fail a soak.
pub(crate) const SOAK_PROBE_FAILURES: u32 = 2;
/// The number of consecutive out-of-service readings that fail a soak, about five seconds' worth.
/// In that time, the balancer can see the host recover from a stall that was too short to detect.
const SOAK_BAD_READINGS: u32 = 10;
/// The total number of out-of-service readings that fail a soak. Each such reading pauses the
/// soak's timer, so without this limit a flapping host would soak forever.
const SOAK_BAD_READINGS_TOTAL: u32 = 60;
const PROBE_NOT_RUN: &str = "the probe could not be made";

impl Change {
    /// Builds a failure like [`Change::failed`], but without the hint that a second copy of the
    /// service may have caused it.
    fn failed_without_hint(&self, cause: Cause, reason: String) -> StepOutcome {
        let mut outcome = self.failed(cause, String::new());
        if let StepOutcome::Failed(failure) = &mut outcome {
            failure.reason = reason;
        }
        outcome
    }
}

impl HostMachine {
    /// The release that should be running now, and its fence if a specific one is required.
    pub(crate) fn expected_process(&self) -> Option<(ReleaseId, Option<Fence>)> {
        let Some(change) = &self.ledger.change else {
            return self.ledger.serving.as_ref().map(|release| (release.id.clone(), None));
        };
        match &change.phase {
            Phase::Aborting { .. } => {
                change.from.as_ref().map(|release| (release.id.clone(), None))
            }
            phase
                if matches!(
                    phase.step(),
                    Some(ChangeStep::Probing | ChangeStep::Joining | ChangeStep::Soaking)
                ) =>
            {
                self.target(change).map(|release| (release.id.clone(), change.required_fence()))
            }
            _ => None,
        }
    }

    /// The change's upgrade lock, as the host's latest assignment shows it.
    pub(super) fn grant_of(&self, change: &Change) -> Option<&ChangeGrant> {
        self.assigned.as_ref()?.1.change.as_ref().filter(|grant| grant.fence == change.fence)
    }

    /// Whether new code or new secrets are being put in service here.
    pub(crate) fn starts_new_release(&self) -> bool {
        self.ledger.change.as_ref().is_some_and(|change| {
            change.phase.is_updating()
                && change.from != change.goal
                && self.grant_of(change).is_none_or(|grant| !grant.is_known_release)
        })
    }

    /// The outcome of the current step, or `None` while it is in progress.
    pub(crate) fn step_outcome(&self, now: Timestamp) -> Option<StepOutcome> {
        let change = self.ledger.change.as_ref()?;
        if self.must_roll_back(change) {
            return Some(StepOutcome::TurnBack);
        }
        self.check_updated_instances(change, now)
            .or_else(|| self.evaluate_step(change, now))
            .or_else(|| self.check_surviving_batch(change, now))
    }

    fn evaluate_step(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        match &change.phase {
            Phase::Parked => (!change.park).then_some(StepOutcome::Admitted),
            Phase::Aborting { .. } => self.evaluate_aborting(change, now),
            Phase::Updating { step }
            | Phase::Reverting { step, .. }
            | Phase::Stuck { step, .. } => match step {
                ChangeStep::Checking => self.evaluate_checking(change, now),
                ChangeStep::Leaving => self.evaluate_leaving(change, now),
                ChangeStep::Settling => (self.step_limit(ChangeStep::Settling)
                    <= self.wait.elapsed(now))
                .then_some(StepOutcome::Done),
                ChangeStep::Stopping => self.evaluate_stopping(change, now),
                ChangeStep::Starting => self.evaluate_starting(change, now),
                ChangeStep::Probing => self
                    .check_liveness(change, now)
                    .unwrap_or_else(|| self.evaluate_probing(change, now)),
                ChangeStep::Joining => self
                    .check_liveness(change, now)
                    .unwrap_or_else(|| self.evaluate_joining(change, now)),
                ChangeStep::Soaking => self
                    .check_liveness(change, now)
                    .unwrap_or_else(|| self.evaluate_soaking(change, now)),
                ChangeStep::Idle => None,
            },
        }
    }

    /// Whether the fleet has requested a rollback that the host can perform now.
    fn must_roll_back(&self, change: &Change) -> bool {
        let revert_path = self.revert_path(change);
        if change.must_finish_drain(revert_path) {
            return false;
        }
        let requested =
            change.phase.is_updating() && self.grant_of(change).is_some_and(|grant| grant.revert);
        let is_before_stop = change.phase.step().is_some_and(|step| step < ChangeStep::Stopping);
        let can_abort = is_before_stop && !change.has_stopped_batch();
        requested && (can_abort || !revert_path.is_barred())
    }

    /// Whether the step's deadline has passed, but the last result predates it and so cannot decide
    /// the step. The host does not wait for a balancer whose API is failing. A probe that cannot
    /// run has its own timeout.
    fn needs_final_check(&self, change: &Change, now: Timestamp) -> bool {
        let Some(limit) = self.limit().filter(|limit| self.has_elapsed(*limit, now)) else {
            return false;
        };
        match change.phase.step() {
            // A start or stop in flight has its own timeout. Verifying a large release is slow, and
            // the response may already be queued.
            Some(ChangeStep::Starting | ChangeStep::Stopping) => self.calls.action.is_in_flight(),
            Some(ChangeStep::Probing) => !self.wait.checked_after(self.wait.probed_at, limit),
            Some(ChangeStep::Checking | ChangeStep::Leaving | ChangeStep::Joining) => {
                self.calls.target_health.fault().is_none()
                    && !self.wait.checked_after(self.wait.read_at, limit)
            }
            // Out-of-service readings keep their normal interval: they add up to a failure, so they
            // must be spread over time.
            Some(ChangeStep::Soaking) => {
                self.is_in_service() && !self.wait.checked_after(self.wait.read_at, limit)
            }
            _ => false,
        }
    }

    /// Moves the next check forward if the step's outcome depends on it.
    pub(crate) fn request_final_check(&mut self, now: Timestamp) {
        let Some(change) = self.ledger.change.as_ref().filter(|change| !change.is_stuck()) else {
            return;
        };
        if self.needs_final_check(change, now) {
            let probing = change.phase.step() == Some(ChangeStep::Probing);
            let check = if probing { &mut self.calls.probe } else { &mut self.calls.target_health };
            // A failing call keeps its backoff. The retry serves as the final check.
            if check.fault().is_none() {
                check.advance(now);
            }
        }
    }

    fn evaluate_checking(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if !self.setup.has_balancer {
            return Some(StepOutcome::Done);
        }
        if self.wait.health_query_ok {
            let absent = self.latest.target_health == Some(TargetHealth::Absent);
            return Some(if absent { StepOutcome::Done } else { StepOutcome::Registered });
        }
        self.check_drain_deadline(change, now)
    }

    fn evaluate_leaving(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if !self.setup.has_balancer {
            return Some(StepOutcome::Done);
        }
        let drained = match &self.latest.target_health {
            Some(TargetHealth::Absent) => true,
            // Without a process, there are no requests in flight.
            Some(TargetHealth::Draining) => self.nothing_runs(),
            _ => false,
        };
        // The host polls the balancer only after it has tried to deregister, so a reading in this
        // step cannot predate that attempt.
        if self.wait.health_query_ok && drained {
            return Some(StepOutcome::Done);
        }
        if let (Phase::Updating { .. }, Some(denial)) = (&change.phase, &self.wait.denied) {
            return Some(StepOutcome::GaveUp(denial.reason.clone()));
        }
        self.check_drain_deadline(change, now)
    }

    /// Handles a drain timeout. An update aborts, because the old release can rejoin. A rollback
    /// keeps waiting, unless no process is left to drain.
    fn check_drain_deadline(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        let limit = self.step_limit(ChangeStep::Leaving);
        if !self.has_elapsed(limit, now) || self.needs_final_check(change, now) {
            return None;
        }
        if matches!(change.phase, Phase::Updating { .. }) {
            let state = match &self.latest.target_health {
                Some(target_health) if self.wait.health_query_ok => {
                    format!("the balancer says {}", describe_target_health(target_health))
                }
                _ => self
                    .calls
                    .target_health
                    .fault()
                    .or(self.calls.action.fault())
                    .unwrap_or("no answer from the balancer")
                    .to_owned(),
            };
            return Some(StepOutcome::GaveUp(format!(
                "the drain was not over at its deadline of {}: {state}",
                format_duration(limit)
            )));
        }
        self.nothing_runs().then_some(StepOutcome::Done)
    }

    fn evaluate_stopping(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if self.wait.acted_at.is_some() {
            return (!self.awaits_other(change)).then_some(StepOutcome::Done);
        }
        let limit = self.step_limit(ChangeStep::Stopping);
        if self.has_elapsed(limit, now)
            && !change.is_stuck()
            && !self.needs_final_check(change, now)
        {
            let why = self.calls.action.fault().unwrap_or("no answer from the supervisor");
            let reason = format!("not stopped within {}: {why}", format_duration(limit));
            return Some(change.failed(Cause::Infrastructure, reason));
        }
        self.check_denial(change)
    }

    fn check_denial(&self, change: &Change) -> Option<StepOutcome> {
        if change.is_stuck() {
            return None;
        }
        let denial = self.wait.denied.as_ref()?;
        let cause = if denial.caused_by_release { Cause::Release } else { Cause::Infrastructure };
        Some(change.failed_without_hint(cause, denial.reason.clone()))
    }

    fn evaluate_starting(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        let Some(wanted) = self.target(change) else { return Some(StepOutcome::Done) };
        if self.wait.acted_at.is_some() {
            return match self.liveness(&wanted.id, change.required_fence()) {
                Liveness::Running => Some(StepOutcome::Done),
                Liveness::Exited(_) if change.is_stuck() => Some(StepOutcome::Done),
                Liveness::Exited(exit) => Some(self.exited(change, exit, now)),
                Liveness::Missing if change.is_stuck() => Some(StepOutcome::Gone),
                Liveness::Missing => Some(missing_process(change)),
                Liveness::Unconfirmed => self.check_unconfirmed(change, now),
            };
        }
        let limit = self.step_limit(ChangeStep::Starting);
        if self.has_elapsed(limit, now)
            && !change.is_stuck()
            && !self.needs_final_check(change, now)
        {
            let why = self.calls.action.fault().unwrap_or("no answer from the supervisor");
            return Some(change.failed(
                Cause::Infrastructure,
                format!("not started within {}: {why}", format_duration(limit)),
            ));
        }
        self.check_denial(change)
    }

    /// Returns `None` if the process is running, `Some(None)` to keep waiting, and otherwise the
    /// step's outcome.
    fn check_liveness(&self, change: &Change, now: Timestamp) -> Option<Option<StepOutcome>> {
        let wanted = self.target(change)?;
        let probing = change.phase.step() == Some(ChangeStep::Probing);
        match self.liveness(&wanted.id, change.required_fence()) {
            Liveness::Running => None,
            Liveness::Unconfirmed => Some(self.check_unconfirmed(change, now)),
            // The keeper will restart the process.
            Liveness::Exited(_) if change.is_stuck() && probing => Some(None),
            Liveness::Exited(exit) => Some(Some(self.exited(change, exit, now))),
            Liveness::Missing if change.is_stuck() => Some(Some(StepOutcome::Gone)),
            Liveness::Missing => Some(Some(missing_process(change))),
        }
    }

    /// Builds the failure for a process exit. The release is not blamed if the host has just
    /// stalled, because a stall can break a connection and so cause the exit.
    fn exited(&self, change: &Change, exit: Exit, now: Timestamp) -> StepOutcome {
        let stalls = &self.wait.stalls;
        let reason = format!("{}{}", self.describe_process_exit(exit), stalls.suffix());
        self.failed(change, self.cause_of_exit(exit, now), reason)
    }

    /// Reports an infrastructure failure once `call` has been failing for the length of the health
    /// deadline.
    fn check_failing_call(
        &self,
        change: &Change,
        call: &Call,
        problem: &str,
        now: Timestamp,
    ) -> Option<StepOutcome> {
        let limit = self.policy().deadlines.healthy;
        let since = call.failing_since()?;
        if change.is_stuck() || now.since(since) < limit {
            return None;
        }
        let why = call.fault().unwrap_or("no answer");
        let reason =
            format!("{problem} for {}: {why}{}", format_duration(limit), self.wait.stalls.suffix());
        Some(change.failed(Cause::Infrastructure, reason))
    }

    /// The time at which the step fails because its probe cannot run. `None` if the probe runs or
    /// is not needed.
    pub(crate) fn probe_error_deadline(&self) -> Option<Timestamp> {
        let change = self.ledger.change.as_ref().filter(|change| !change.is_stuck())?;
        let probes = matches!(change.phase.step(), Some(ChangeStep::Probing | ChangeStep::Soaking));
        let since = self.calls.probe.failing_since()?;
        if probes { Some(since + self.policy().deadlines.healthy) } else { None }
    }

    fn check_unconfirmed(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        self.check_failing_call(
            change,
            &self.calls.observe,
            "the supervisor did not say what runs",
            now,
        )
    }

    fn evaluate_probing(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if !self.setup.probe || self.wait.probe_passes > 0 {
            return Some(StepOutcome::Done);
        }
        if let Some(outcome) =
            self.check_failing_call(change, &self.calls.probe, PROBE_NOT_RUN, now)
        {
            return Some(outcome);
        }
        let limit = self.step_limit(ChangeStep::Probing);
        if !self.has_elapsed(limit, now) || change.is_stuck() || self.needs_final_check(change, now)
        {
            return None;
        }
        let why = self.wait.probe_error.as_deref().unwrap_or("no answer yet");
        let stalls = &self.wait.stalls;
        let deadline = format_duration(limit);
        let stall_suffix = stalls.suffix();
        let reason =
            format!("the probe did not pass until its deadline of {deadline}: {why}{stall_suffix}");
        let cause = stalls.attribute(Cause::Release, limit, now);
        if self.wait.is_probe_rejected {
            return Some(change.failed_without_hint(cause, reason));
        }
        Some(change.failed(cause, reason))
    }

    fn evaluate_joining(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if !(self.wait.health_query_ok && self.wait.acted_at.is_some()) {
            // Balancer API errors do not count against the release. If the new port is rejected
            // permanently, fail the step while the old side still serves.
            let may_fail = self.other_serves() && change.rejoins.is_none();
            return if may_fail { self.check_denial(change) } else { None };
        }

        let target_health = self.latest.target_health.as_ref()?;
        if *target_health == TargetHealth::InService {
            return Some(StepOutcome::Done);
        }
        let limit = self.step_limit(ChangeStep::Joining);
        let timed_out = self.has_elapsed(limit, now) && !self.is_unused(now);
        if !timed_out || change.is_stuck() || self.needs_final_check(change, now) {
            return None;
        }

        let stalls = &self.wait.stalls;
        let health_text = describe_target_health(target_health);
        let stall_suffix = stalls.suffix();
        let reason = format!(
            "not in service until the deadline of {}: the balancer says {health_text}{stall_suffix}",
            format_duration(limit)
        );
        Some(change.failed(stalls.attribute(target_health.cause(), limit, now), reason))
    }

    fn evaluate_soaking(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        if let Some(failed) = self.check_soak_failure(change, now) {
            return Some(failed);
        }

        let stalls = &self.wait.stalls;
        let deadlines = &self.policy().deadlines;
        let healthy =
            !self.setup.probe || (self.wait.probe_passes > 0 && self.calls.probe.fault().is_none());
        // The soak needs a reading of the balancer from its end. Earlier readings may be stale,
        // even from before the host deregistered.
        let has_final_reading =
            !self.setup.has_balancer || self.wait.checked_after(self.wait.read_at, self.soak());
        if self.has_soaked(now) && healthy && has_final_reading && self.is_in_service() {
            let is_proven = !self.is_first_overlap() || self.has_outlived_other(now);
            return (!self.other_is_registered() && is_proven).then_some(StepOutcome::Done);
        }

        let timeout = self.soak() + deadlines.healthy.max(deadlines.join);
        if stalls.is_unstable_for(timeout, now) && !change.is_stuck() {
            let reason = format!("the soak does not come to an end{}", stalls.suffix());
            return Some(change.failed(Cause::Infrastructure, reason));
        }
        self.check_failing_call(change, &self.calls.probe, PROBE_NOT_RUN, now)
    }

    fn check_soak_failure(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        let stalls = &self.wait.stalls;
        let deadlines = &self.policy().deadlines;
        if self.wait.probe_failures >= SOAK_PROBE_FAILURES
            && !self.wait.timeouts.may_be_busy()
            && !stalls.in_grace_period(deadlines.healthy, now)
        {
            let why = self.wait.probe_error.as_deref().unwrap_or("no answer");
            let reason =
                format!("the probe failed again after it had passed: {why}{}", stalls.suffix());
            return Some(self.failed(
                change,
                stalls.attribute(Cause::Release, deadlines.healthy, now),
                reason,
            ));
        }

        let flaps =
            self.wait.total_not_in_service >= SOAK_BAD_READINGS_TOTAL && !self.is_in_service();
        if (flaps || self.wait.not_in_service >= SOAK_BAD_READINGS)
            && !stalls.in_grace_period(deadlines.join, now)
            && !self.is_unused(now)
            && let Some(target_health) = &self.latest.target_health
        {
            let health_text = describe_target_health(target_health);
            let stall_suffix = stalls.suffix();
            let reason = format!(
                "left service while soaking: the balancer says {health_text}{stall_suffix}"
            );
            return Some(
                change.failed(stalls.attribute(target_health.cause(), deadlines.join, now), reason),
            );
        }
        None
    }

    pub(crate) fn has_soaked(&self, now: Timestamp) -> bool {
        self.has_elapsed(self.soak(), now)
    }

    /// Whether the balancer's last reading in this step showed the host in service. A service
    /// without a balancer always counts as in service.
    pub(crate) fn is_in_service(&self) -> bool {
        !self.setup.has_balancer || (self.wait.health_query_ok && self.wait.not_in_service == 0)
    }

    /// The outcome when the expected process is not running.
    pub(crate) fn missing_outcome(&self) -> StepOutcome {
        if self.nothing_runs() { StepOutcome::Gone } else { StepOutcome::Occupied }
    }

    fn evaluate_aborting(&self, change: &Change, now: Timestamp) -> Option<StepOutcome> {
        match self.revert_path(change) {
            RevertPath::Empty => return Some(StepOutcome::Done),
            // The host rejoins the balancer, but starts no process.
            RevertPath::Unlisted | RevertPath::Barred { .. } => {}
            RevertPath::StillServing(_) | RevertPath::Rejoin(_) | RevertPath::Restart => {
                if change
                    .from
                    .as_ref()
                    .is_some_and(|from| self.liveness(&from.id, None) == Liveness::Missing)
                {
                    return Some(self.missing_outcome());
                }
            }
        }

        if !self.setup.has_balancer {
            return Some(StepOutcome::Done);
        }
        // A host that was already out of service need not recover now. Its availability is reported
        // afterwards. But the host must be registered, however long that takes, because a steady
        // host does not register itself.
        let is_registered = self.wait.acted_at.is_some();
        let waited = self.has_elapsed(self.policy().deadlines.join, now)
            && self.wait.health_query_ok
            && is_registered;
        // The host polls the balancer only after it has tried to register, so the reading cannot
        // predate that attempt.
        (waited || self.is_in_service()).then_some(StepOutcome::Done)
    }
}

fn missing_process(change: &Change) -> StepOutcome {
    change.failed(Cause::Infrastructure, "the supervisor no longer runs it".to_owned())
}
