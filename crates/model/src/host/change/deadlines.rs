//! When a change must next be looked at: the current step's deadline, which `steps.rs` defines, and
//! the intervals between its checks.

use std::time::Duration;

use crate::{
    Timestamp,
    host::{ChangeStep, HostMachine, Phase},
};

/// How often a step's elapsed time is persisted.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
const SOAK_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between balancer readings during a soak.
const MAX_SOAK_POLL_INTERVAL: Duration = Duration::from_secs(2);
const MIN_SOAK_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The target number of balancer readings per soak. A single one might be stale, from before the
/// host deregistered.
const POLLS_PER_SOAK: u32 = 4;
/// Interval between balancer readings while a soaking host is recovering.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(500);

impl HostMachine {
    /// Persists the step's elapsed time, so that a restarted agent can resume from it.
    pub(crate) fn checkpoint(&mut self, now: Timestamp) {
        if self.checkpoint_due().is_some_and(|due| due <= now) {
            self.wait.checkpoint = now;
            let soaks = self.setup.has_balancer && self.step() == Some(ChangeStep::Soaking);
            // Persist only the soak time that a reading has confirmed, because it cannot be
            // subtracted later.
            let until = if soaks { self.wait.last_in_service() } else { now };
            let elapsed = self.wait.elapsed(until);
            if let Some(change) = &mut self.ledger_mut().change {
                change.elapsed = elapsed;
            }
        }
    }

    fn checkpoint_due(&self) -> Option<Timestamp> {
        let change = self.ledger.change.as_ref()?;
        let timed = !matches!(change.phase, Phase::Parked | Phase::Stuck { .. });
        (timed && !self.waits_for_registration())
            .then(|| self.wait.checkpoint + CHECKPOINT_INTERVAL)
    }

    /// The length of the current change's soak. A revert to a process that never stopped has nothing
    /// to test.
    pub(crate) fn soak(&self) -> Duration {
        if let Some(change) = &self.ledger.change
            && matches!(change.phase, Phase::Reverting { .. })
            && change.rejoins.is_some()
            && let Some(soak) = self.grant_of(change).and_then(|grant| grant.rejoin_soak)
        {
            return soak;
        }
        self.policy().soak
    }

    pub(crate) fn has_elapsed(&self, limit: Duration, now: Timestamp) -> bool {
        limit <= self.wait.elapsed(now)
    }

    /// The timeout or duration of the current step.
    pub(crate) fn limit(&self) -> Option<Duration> {
        let change = self.ledger.change.as_ref()?;
        let deadlines = &self.policy().deadlines;
        if matches!(change.phase, Phase::Stuck { .. }) {
            let soaking = change.phase.step() == Some(ChangeStep::Soaking);
            return soaking.then_some(self.soak());
        }
        match change.phase.step() {
            Some(ChangeStep::Idle) => None,
            Some(step) => Some(self.step_limit(step)),
            None => matches!(change.phase, Phase::Aborting { .. }).then_some(deadlines.join),
        }
    }

    /// The step's deadline, the timeout of a probe that cannot run, and the next checkpoint.
    pub(crate) fn change_deadlines(&self) -> [Option<Timestamp>; 3] {
        let limit = self.limit().map(|limit| self.wait.deadline_after(limit));
        [limit, self.probe_error_deadline(), self.checkpoint_due()]
    }

    /// The interval until the next balancer reading. `None` selects adaptive polling.
    pub(crate) fn health_poll_interval(&self) -> Option<Duration> {
        match &self.ledger.change {
            None => self.steady_health_poll_interval(),
            Some(change) if change.phase.step() != Some(ChangeStep::Soaking) => None,
            Some(_) if self.wait.stalls.needs_fast_polling() || self.wait.not_in_service > 0 => {
                Some(RECOVERY_POLL_INTERVAL)
            }
            Some(_) if self.has_soaked(self.last_event_at) => Some(MAX_SOAK_POLL_INTERVAL),
            Some(_) => Some(
                (self.soak() / POLLS_PER_SOAK)
                    .clamp(MIN_SOAK_POLL_INTERVAL, MAX_SOAK_POLL_INTERVAL),
            ),
        }
    }

    pub(crate) fn probe_interval(&self, now: Timestamp) -> Duration {
        match &self.ledger.change {
            None => self.steady_probe_interval(now),
            Some(change) if change.phase.step() == Some(ChangeStep::Soaking) => SOAK_PROBE_INTERVAL,
            Some(_) => self.wait.poll_interval(self.wait.probe_sent_at, now),
        }
    }
}
