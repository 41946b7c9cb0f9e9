//! Registration with the load balancer: handles the results of leave and join calls, and repeats
//! those without effect.

use std::time::Duration;

use crate::{
    Timestamp,
    host::{
        Change, ChangeStep, FaultKind, HostMachine, ObservedFault, TargetHealth, Ticket,
        observation::{Denial, MIN_POLL_INTERVAL},
        retries::BALANCER_BACKOFF,
    },
};

/// A leave or join call without effect is repeated after this long, because another agent may have
/// undone it.
pub(crate) const REPEAT_AFTER: Duration = Duration::from_secs(10);
/// Extra time after a drain's expected end, for the balancer to report it.
pub(crate) const DRAIN_MARGIN: Duration = Duration::from_secs(30);

impl HostMachine {
    /// Repeats the leave or join call if the target's health still does not reflect it.
    pub(crate) fn repeat_if_ineffective(&mut self, now: Timestamp) {
        let Some(acted_at) =
            self.wait.acted_at.filter(|acted_at| now.since(*acted_at) >= REPEAT_AFTER)
        else {
            return;
        };
        let current_phase = self.ledger.change.as_ref().map(|change| &change.phase);
        let leaving = current_phase.is_some_and(|phase| phase.step() == Some(ChangeStep::Leaving));
        let should_repeat = match &self.latest.target_health {
            Some(TargetHealth::Absent) => !leaving,
            Some(TargetHealth::Draining) => !leaving && self.ledger.change.is_some(),
            Some(
                TargetHealth::Initial
                | TargetHealth::InService
                | TargetHealth::Unhealthy { .. }
                | TargetHealth::Unused { .. },
            ) => leaving,
            None => false,
        };
        if should_repeat {
            self.wait.acted_at = Some(acted_at.max(now));
            self.calls.action.schedule(now);
        }
    }

    pub(crate) fn on_left(
        &mut self,
        ticket: Ticket,
        result: Result<Option<Duration>, ObservedFault>,
        now: Timestamp,
    ) {
        if !self.calls.action.answered(ticket) {
            return;
        }
        let result = match result {
            Err(fault) if self.drains_missing_group(&fault) => Ok(None),
            result => result,
        };
        // Keep the first limit, so that the drain times out even if something keeps registering the
        // target.
        if let (Ok(Some(drain)), None) = (&result, self.wait.drain_limit) {
            let limit = Some(self.wait.elapsed(now).saturating_add(*drain));
            self.wait.drain_limit = limit;
            if let Some(change) = &mut self.ledger_mut().change {
                change.drain_limit = limit;
            }
        }
        self.on_registration_result(result.map(drop), now);
    }

    /// A deleted group sends no requests, so a host that only leaves it has nothing to wait for. An
    /// update gives up instead, because its new process could not join.
    pub(crate) fn drains_missing_group(&self, fault: &ObservedFault) -> bool {
        let is_drain =
            |change: &Change| change.park && change.phase.step() == Some(ChangeStep::Leaving);
        fault.kind == FaultKind::MissingGroup && self.ledger.change.as_ref().is_some_and(is_drain)
    }

    pub(crate) fn on_joined(
        &mut self,
        ticket: Ticket,
        result: Result<(), ObservedFault>,
        now: Timestamp,
    ) {
        if self.calls.action.answered(ticket) {
            self.on_registration_result(result, now);
        }
    }

    fn on_registration_result(&mut self, result: Result<(), ObservedFault>, now: Timestamp) {
        match result {
            Ok(()) => {
                self.calls.action.succeeded();
                if self.waits_for_registration() && self.wait.prior_elapsed.is_zero() {
                    // The deadline counts from the registration, however long that took.
                    (self.wait.began, self.wait.checkpoint) = (now, now);
                }
                self.wait.acted_at = Some(now);
                self.calls.target_health.schedule_by(now + MIN_POLL_INTERVAL);
            }
            Err(fault) => {
                if fault.kind.is_permanent() {
                    self.wait.denied =
                        Some(Denial { caused_by_release: false, reason: fault.text.clone() });
                }
                self.calls.action.failed(fault.text, now, BALANCER_BACKOFF, self.setup.seed);
                // The call may have succeeded even though its response was lost.
                self.calls.target_health.schedule(now + MIN_POLL_INTERVAL);
            }
        }
    }

    /// Whether the host is joining and its register call has not succeeded yet.
    pub(crate) fn waits_for_registration(&self) -> bool {
        let step = self.ledger.change.as_ref().and_then(|change| change.phase.step());
        step == Some(ChangeStep::Joining) && self.wait.acted_at.is_none()
    }

    /// Whether the balancer reports the target as unused, or last did so less than `deadlines.join`
    /// ago. The host then waits instead of rolling back: the release is not at fault, and the
    /// old release would get no requests either.
    pub(crate) fn is_unused(&self, now: Timestamp) -> bool {
        let is_unused_now = matches!(self.latest.target_health, Some(TargetHealth::Unused { .. }));
        self.wait
            .unused_at
            .is_some_and(|last| is_unused_now || now.since(last) < self.policy().deadlines.join)
    }

    /// The policy's drain deadline, extended to cover the drain time that the balancer reported.
    /// There is no extension if no process is running.
    pub(crate) fn drain_limit(&self) -> Duration {
        let expected = self
            .wait
            .drain_limit
            .filter(|_| !self.nothing_runs())
            .map(|limit| limit.saturating_add(DRAIN_MARGIN));
        self.policy().deadlines.drain.max(expected.unwrap_or_default())
    }
}
