//! Detects that the agent was frozen, for example by the hypervisor, SIGSTOP or a hung disk. Unrelated to a fleet freeze.
//!
//! Guarantees: frozen time does not count towards deadlines. The service may have been frozen too, so earlier results
//! are discarded, the probe and join deadlines restart, and the service gets a grace period to recover (P6).
//! A host that freezes repeatedly is *unstable*: its deadlines are no longer extended, so every wait ends (P10), and
//! its failures count as infrastructure failures.
//!
//! Out of scope: distinguishing a frozen agent from a frozen host.

use std::time::Duration;

use crate::{
    Timestamp,
    fleet::Cause,
    host::{Freezes, Host, Step, format_duration},
};

/// An agent that misses a deadline by more than this counts as frozen.
const FREEZE_THRESHOLD: Duration = Duration::from_secs(3);
/// Interval of the timer that detects freezes. Without a timer, an agent that waits for a response would miss a freeze.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The number of freezes in one step that extend its deadline. With more, the host is unstable.
const MAX_EXTENSIONS: u32 = 5;
/// Between changes, the freeze count is reset after this long without a freeze.
const RESET_AFTER: Duration = Duration::from_secs(600);

impl Freezes {
    /// Records a freeze. Returns whether it extends the deadline.
    pub(crate) fn count(&mut self, gap: Duration) -> bool {
        (self.times, self.length) = (self.times.saturating_add(1), self.length.saturating_add(gap));
        !self.are_too_many()
    }

    /// Whether the host froze too often for failures to be attributed to the release.
    pub(crate) fn are_too_many(&self) -> bool {
        MAX_EXTENSIONS < self.times
    }

    /// Whether to persist the count. Once the host is unstable, further freezes change nothing.
    fn should_persist(&self) -> bool {
        self.times <= MAX_EXTENSIONS + 1
    }

    /// A message suffix with the number and total duration of freezes. Empty if there were none.
    pub(crate) fn suffix(&self) -> String {
        let length = format_duration(self.length);
        match self.times {
            0 => String::new(),
            1 => format!("; the host was frozen for {length} meanwhile"),
            times => format!("; the host was frozen {times} times meanwhile, for {length} in all"),
        }
    }
}

/// The freezes during the current wait.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct FreezeState {
    counted: Freezes,
    /// The end of the most recent freeze.
    last: Option<Timestamp>,
    unstable_since: Option<Timestamp>,
    /// The start of the service's grace period.
    grace_since: Option<Timestamp>,
    /// Set while the soak timer is paused for the host to recover.
    soak_paused_at: Option<Timestamp>,
}

impl FreezeState {
    pub(crate) fn soak_paused_at(&self) -> Option<Timestamp> {
        self.soak_paused_at
    }

    /// Whether to poll the balancer faster, because the target's health may change at any moment.
    pub(crate) fn needs_fast_polling(&self) -> bool {
        self.soak_paused_at.is_some() || self.unstable_since.is_some()
    }

    /// Restores the state from the ledger after an agent restart.
    pub(crate) fn resumed(counted: Freezes, now: Timestamp) -> Self {
        let (too_many, none) = (counted.are_too_many(), counted.times == 0);
        Self {
            counted,
            unstable_since: too_many.then_some(now),
            grace_since: (!too_many && !none).then_some(now),
            ..Self::default()
        }
    }

    /// The state for the next wait. Only the grace period carries over.
    pub(crate) fn carried(self) -> Self {
        Self { grace_since: self.grace_since, ..Self::default() }
    }

    /// Whether a grace period of length `limit` is still running.
    pub(crate) fn in_grace_period(&self, limit: Duration, now: Timestamp) -> bool {
        self.grace_since.is_some_and(|since| now.since(since) < limit)
    }

    /// Whether a failure does not count against the release: the grace period is running, or the host is unstable.
    pub(crate) fn excuses_release(&self, limit: Duration, now: Timestamp) -> bool {
        self.unstable_since.is_some() || self.in_grace_period(limit, now)
    }

    /// Returns `cause`, or an infrastructure failure if a freeze may explain the failure.
    pub(crate) fn attribute(&self, cause: Cause, limit: Duration, now: Timestamp) -> Cause {
        if self.excuses_release(limit, now) { Cause::Surroundings } else { cause }
    }

    pub(crate) fn is_unstable_for(&self, length: Duration, now: Timestamp) -> bool {
        self.unstable_since.is_some_and(|since| length <= now.since(since))
    }

    pub(crate) fn suffix(&self) -> String {
        self.counted.suffix()
    }
}

impl Host {
    /// The next wake-up for freeze detection.
    pub(crate) fn heartbeat(&self) -> Option<Timestamp> {
        let is_monitoring = self.ledger.change.is_some() || self.ledger.serving.is_some();
        (is_monitoring && self.seen.observed.is_some()).then(|| self.at + HEARTBEAT_INTERVAL)
    }

    /// Whether the agent has missed its deadline by more than [`FREEZE_THRESHOLD`].
    pub(crate) fn was_frozen(&self, now: Timestamp) -> bool {
        let is_missed = |due| FREEZE_THRESHOLD < now.since(due);
        // Every deadline is later than the last event, so most events need not compute it.
        self.seen.observed.is_some() && is_missed(self.at) && self.deadline().is_some_and(is_missed)
    }

    /// Discounts the time since the last event, and discards earlier results. Must run before the next event is handled,
    /// because that may be a stale response. An unstable host keeps its deadlines and results.
    pub(crate) fn on_freeze(&mut self, now: Timestamp) {
        let gap = now.since(self.at);
        self.extend_migration_deadline(gap);
        let step = self.step();
        let frozen = &mut self.wait.frozen;
        frozen.last = Some(now);
        let renewed = frozen.counted.count(gap);
        let counted = frozen.counted;
        if !renewed {
            frozen.unstable_since.get_or_insert(now);
            let soaks = step == Some(Step::Soaking) && frozen.soak_paused_at.is_none();
            if soaks || step == Some(Step::Settling) {
                // These are minimum durations. Unobserved time does not count as soaked, and in-flight work made no progress.
                self.wait.skip(gap);
            }
            self.log(format!(
                "frozen for {} once more: too often for that time not to count",
                format_duration(gap)
            ));
            return self.persist_freezes(counted);
        }
        frozen.grace_since = Some(now);
        if step == Some(Step::Soaking) {
            frozen.soak_paused_at = frozen.soak_paused_at.map(|since| since + gap).or(Some(now));
        }
        self.log(format!("frozen for {}: that time does not count", format_duration(gap)));
        self.wait.skip(gap);
        if matches!(step, Some(Step::Probing | Step::Joining)) {
            self.restart_deadline(now);
        }
        self.restart_checks(now);
        self.persist_freezes(counted);
    }

    /// Persists the count. Otherwise agent restarts would let freezes extend a deadline forever.
    fn persist_freezes(&mut self, counted: Freezes) {
        if self.ledger.change.is_some()
            && counted.should_persist()
            && let Some(change) = &mut self.ledger_mut().change
        {
            change.frozen = counted;
        }
    }

    /// Resets the freeze count of a steady host after a quiet period.
    pub(crate) fn expire_freezes(&mut self, now: Timestamp) {
        let quiet = RESET_AFTER.max(self.policy().deadlines.healthy);
        if self.wait.frozen.last.is_some_and(|last| quiet <= now.since(last)) {
            self.wait.frozen = FreezeState::default();
        }
    }

    /// Restarts the step's deadline, in memory and in the ledger.
    fn restart_deadline(&mut self, now: Timestamp) {
        (self.wait.began, self.wait.before, self.wait.checkpoint) = (now, Duration::ZERO, now);
        if let Some(change) = &mut self.ledger_mut().change {
            change.elapsed = Duration::ZERO;
        }
    }

    /// Discards this wait's probe results and balancer readings, and repeats the active checks.
    fn restart_checks(&mut self, now: Timestamp) {
        let wait = &mut self.wait;
        (wait.probe_passes, wait.probe_failures, wait.probe_error) = (0, 0, None);
        (wait.readings, wait.not_in_service, wait.total_not_in_service) = (0, 0, 0);
        wait.standing_ok = false;
        (wait.probed_at, wait.read_at) = (None, None);
        for call in [&mut self.calls.probe, &mut self.calls.standing] {
            if call.is_active() {
                call.reset();
                call.schedule(now);
            }
        }
        self.monitors.clear();
        self.calls.observe.restart_failure_timer(now);
    }

    /// Pauses the soak timer while the host is recovering from a freeze or is out of service, and resumes it afterwards.
    pub(crate) fn update_soak_timer(&mut self, now: Timestamp) {
        if self.step() != Some(Step::Soaking) {
            return;
        }
        let healthy = !self.setup.probe || 0 < self.wait.probe_passes;
        let has_recovered = healthy && self.is_in_service();
        let deadlines = &self.policy().deadlines;
        let excused = self.wait.frozen.in_grace_period(deadlines.healthy.max(deadlines.join), now);
        let has_left = 0 < self.wait.not_in_service;
        let should_pause = excused || has_left;
        match self.wait.frozen.soak_paused_at {
            Some(since) if has_recovered => {
                self.wait.began = self.wait.began + now.since(since);
                self.wait.frozen.soak_paused_at = None;
            }
            // Only the time up to the last in-service reading counts as soaked.
            Some(since) => {
                self.wait.frozen.soak_paused_at = Some(since.min(self.wait.last_in_service()));
            }
            None if !has_recovered && should_pause && self.wait.frozen.unstable_since.is_none() => {
                self.wait.frozen.soak_paused_at =
                    Some(if has_left { self.wait.last_in_service() } else { now });
            }
            None => {}
        }
    }

    pub(crate) fn step(&self) -> Option<Step> {
        self.ledger.change.as_ref().and_then(|change| change.phase.step())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn resumed(times: u32) -> FreezeState {
        FreezeState::resumed(Freezes { times, length: Duration::from_secs(9) }, Timestamp(1_000))
    }

    #[test]
    fn restarted_agent_restores_the_freeze_state() {
        let now = Timestamp(1_000);
        let over = Timestamp(1_000) + LIMIT;
        let never = resumed(0);
        let once = resumed(1);
        let too_often = resumed(MAX_EXTENSIONS + 1);
        assert_eq!(never.attribute(Cause::Release, LIMIT, now), Cause::Release);
        assert!(
            once.in_grace_period(LIMIT, now) && !once.in_grace_period(LIMIT, over),
            "the grace period ends at the limit"
        );
        assert_eq!(once.attribute(Cause::Release, LIMIT, now), Cause::Surroundings);
        assert_eq!(once.attribute(Cause::Release, LIMIT, over), Cause::Release);
        assert!(!once.is_unstable_for(Duration::ZERO, over) && !once.needs_fast_polling());
        assert!(!too_often.in_grace_period(LIMIT, now), "no grace period is left");
        assert_eq!(too_often.attribute(Cause::Release, LIMIT, over), Cause::Surroundings);
        assert!(too_often.is_unstable_for(LIMIT, over) && !too_often.is_unstable_for(LIMIT, now));
    }

    #[test]
    fn freezes_are_persisted_until_the_limit_is_exceeded() {
        let persists = |times| Freezes { times, length: Duration::ZERO }.should_persist();
        assert!(persists(1) && persists(MAX_EXTENSIONS + 1));
        assert!(!persists(MAX_EXTENSIONS + 2));
    }
}
