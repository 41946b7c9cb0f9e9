//! Detects that the agent was stalled, for example by the hypervisor, SIGSTOP or a hung disk.
//! Messages call this "frozen"; it is unrelated to an operator's freeze of the fleet.
//!
//! Guarantees: stalled time does not count towards deadlines. The service may have stalled too, so
//! earlier results are discarded, the probe and join deadlines restart, and the service gets a
//! grace period to recover (P6). The exit of a process that starts later is not excused. A host that
//! stalls repeatedly is *unstable*: its deadlines are no longer extended, so every wait ends (P10),
//! and its failures count as infrastructure failures.
//!
//! Out of scope: distinguishing a stalled agent from a stalled host.

use std::{collections::BTreeMap, time::Duration};

use crate::{
    Fence, Timestamp,
    fleet::Cause,
    host::{ChangeStep, Exit, HostMachine, Process, Stalls, format_duration},
};

/// An agent that misses a deadline by more than this counts as stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(3);
/// Interval of the timer that detects stalls. Without a timer, an agent that waits for a response
/// would miss a stall.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The number of stalls in one step that extend its deadline. With more, the host is unstable.
const MAX_EXTENSIONS: u32 = 5;
/// Between changes, the stall count is reset after this long without a stall.
const RESET_AFTER: Duration = Duration::from_secs(600);

impl Stalls {
    /// Records a stall. Returns whether it extends the deadline.
    pub(crate) fn record(&mut self, gap: Duration) -> bool {
        (self.times, self.length) = (self.times.saturating_add(1), self.length.saturating_add(gap));
        !self.are_too_many()
    }

    /// Whether the host stalled too often for failures to be attributed to the release.
    pub(crate) fn are_too_many(&self) -> bool {
        self.times > MAX_EXTENSIONS
    }

    /// Whether to persist the count. Once the host is unstable, further stalls change nothing.
    fn should_persist(&self) -> bool {
        self.times <= MAX_EXTENSIONS + 1
    }

    /// A message suffix with the number and total duration of stalls. Empty if there were none.
    pub(crate) fn suffix(&self) -> String {
        let length = format_duration(self.length);
        match self.times {
            0 => String::new(),
            1 => format!("; the host was frozen for {length} meanwhile"),
            times => format!("; the host was frozen {times} times meanwhile, for {length} in all"),
        }
    }
}

/// The last known process of each instance at the most recent stall.
pub(crate) type Survivors = BTreeMap<u32, Launch>;

/// Orders the processes of an instance, by their fence and then by the keeper's restarts.
type Launch = Option<(Fence, u32)>;

fn launch(process: &Process) -> Launch {
    match process {
        Process::Running { fence, restarts, .. } | Process::Exited { fence, restarts, .. } => {
            Some((*fence, *restarts))
        }
        Process::Stopped => None,
    }
}

/// The stalls during the current wait.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StallState {
    stalls: Stalls,
    /// The end of the most recent stall.
    last: Option<Timestamp>,
    unstable_since: Option<Timestamp>,
    /// The start of the service's grace period.
    grace_since: Option<Timestamp>,
    /// Set while the soak timer is paused for the host to recover.
    soak_paused_at: Option<Timestamp>,
}

impl StallState {
    pub(crate) fn soak_paused_at(&self) -> Option<Timestamp> {
        self.soak_paused_at
    }

    /// Whether to poll the balancer faster, because the target's health may change at any moment.
    pub(crate) fn needs_fast_polling(&self) -> bool {
        self.soak_paused_at.is_some() || self.unstable_since.is_some()
    }

    /// Restores the state from the ledger after an agent restart.
    pub(crate) fn resumed(stalls: Stalls, now: Timestamp) -> Self {
        let too_many = stalls.are_too_many();
        let none = stalls.times == 0;
        Self {
            stalls,
            unstable_since: too_many.then_some(now),
            grace_since: (!too_many && !none).then_some(now),
            ..Self::default()
        }
    }

    /// The state for the next wait. Only the grace period carries over.
    pub(crate) fn carry_over(self) -> Self {
        Self { grace_since: self.grace_since, ..Self::default() }
    }

    /// Whether a grace period of length `limit` is still running.
    pub(crate) fn in_grace_period(&self, limit: Duration, now: Timestamp) -> bool {
        self.grace_since.is_some_and(|since| now.since(since) < limit)
    }

    /// Whether a failure does not count against the release: the grace period is running, or the
    /// host is unstable.
    pub(crate) fn exempts_release(&self, limit: Duration, now: Timestamp) -> bool {
        self.unstable_since.is_some() || self.in_grace_period(limit, now)
    }

    /// Returns `cause`, or an infrastructure failure if a stall may explain the failure.
    pub(crate) fn attribute(&self, cause: Cause, limit: Duration, now: Timestamp) -> Cause {
        if self.exempts_release(limit, now) { Cause::Infrastructure } else { cause }
    }

    pub(crate) fn is_unstable_for(&self, length: Duration, now: Timestamp) -> bool {
        self.unstable_since.is_some_and(|since| length <= now.since(since))
    }

    pub(crate) fn suffix(&self) -> String {
        self.stalls.suffix()
    }
}

impl HostMachine {
    /// The next wake-up for stall detection.
    pub(crate) fn heartbeat(&self) -> Option<Timestamp> {
        let is_monitoring = self.ledger.change.is_some() || self.ledger.serving.is_some();
        (is_monitoring && self.latest.observed.is_some())
            .then(|| self.last_event_at + HEARTBEAT_INTERVAL)
    }

    /// Whether the agent has missed its deadline by more than [`STALL_THRESHOLD`].
    pub(crate) fn has_stalled(&self, now: Timestamp) -> bool {
        let is_missed = |due| now.since(due) > STALL_THRESHOLD;
        // Every deadline is later than the last event, so checking that event first usually avoids
        // `deadline()`.
        self.latest.observed.is_some()
            && is_missed(self.last_event_at)
            && self.deadline().is_some_and(is_missed)
    }

    /// Discounts the time since the last event, and discards earlier results. Must run before the
    /// next event is handled, because that may be a stale response. An unstable host keeps its
    /// deadlines and results.
    pub(crate) fn on_stall(&mut self, now: Timestamp) {
        let gap = now.since(self.last_event_at);
        self.extend_migration_deadline(gap);
        let step = self.step();
        self.record_survivors();
        let state = &mut self.wait.stalls;
        state.last = Some(now);
        let extends_deadline = state.stalls.record(gap);
        let stalls = state.stalls;
        if !extends_deadline {
            state.unstable_since.get_or_insert(now);
            let soaks = step == Some(ChangeStep::Soaking) && state.soak_paused_at.is_none();
            if soaks || step == Some(ChangeStep::Settling) {
                // Even an unstable host must soak and settle in full. During the stall, the service
                // was not observed and its in-flight work made no progress.
                self.wait.skip(gap);
            }
            self.log(format!(
                "frozen for {} once more: too often for that time not to count",
                format_duration(gap)
            ));
            return self.persist_stalls(stalls);
        }
        state.grace_since = Some(now);
        if step == Some(ChangeStep::Soaking) {
            state.soak_paused_at = state.soak_paused_at.map(|since| since + gap).or(Some(now));
        }
        self.log(format!("frozen for {}: that time does not count", format_duration(gap)));
        self.wait.skip(gap);
        if matches!(step, Some(ChangeStep::Probing | ChangeStep::Joining)) {
            self.restart_deadline(now);
        }
        self.restart_checks(now);
        self.persist_stalls(stalls);
    }

    /// Ends the grace period before a start, unless an earlier batch of the release still needs it.
    pub(crate) fn end_grace_period(&mut self) {
        if self.updated_liveness().is_empty() {
            self.wait.stalls.grace_since = None;
        }
    }

    /// Omits the instances that are being started, because their new processes may exist already.
    fn record_survivors(&mut self) {
        let is_starting = |number: &u32| {
            self.step() == Some(ChangeStep::Starting)
                && self.batches().is_none_or(|batches| batches.current.contains(number))
        };
        let settled = self.processes().filter(|(number, _)| !is_starting(number));
        self.stall_survivors = settled.map(|(number, process)| (number, launch(process))).collect();
    }

    /// The cause of an exit. A stall excuses it only if the process lived through that stall.
    pub(crate) fn cause_of_exit(&self, exit: Exit, now: Timestamp) -> Cause {
        let started_later = self.processes().any(|(number, process)| {
            matches!(process, Process::Exited { exit: own, .. } if *own == exit)
                && self.stall_survivors.get(&number).is_some_and(|seen| *seen < launch(process))
        });
        let mut stalls = self.wait.stalls;
        if started_later {
            stalls.grace_since = None;
        }
        stalls.attribute(exit.cause(), self.policy().deadlines.healthy, now)
    }

    /// Persists the count. Otherwise agent restarts would let stalls extend a deadline forever.
    fn persist_stalls(&mut self, stalls: Stalls) {
        if self.ledger.change.is_some()
            && stalls.should_persist()
            && let Some(change) = &mut self.ledger_mut().change
        {
            change.stalls = stalls;
        }
    }

    /// Resets the stall count of a steady host after a quiet period.
    pub(crate) fn expire_stalls(&mut self, now: Timestamp) {
        let quiet = RESET_AFTER.max(self.policy().deadlines.healthy);
        if self.wait.stalls.last.is_some_and(|last| quiet <= now.since(last)) {
            self.wait.stalls = StallState::default();
        }
    }

    /// Restarts the step's deadline, in memory and in the ledger.
    fn restart_deadline(&mut self, now: Timestamp) {
        (self.wait.began, self.wait.prior_elapsed, self.wait.checkpoint) =
            (now, Duration::ZERO, now);
        if let Some(change) = &mut self.ledger_mut().change {
            change.elapsed = Duration::ZERO;
        }
    }

    /// Discards this wait's probe results and balancer readings, and repeats the active checks.
    fn restart_checks(&mut self, now: Timestamp) {
        let wait = &mut self.wait;
        wait.forget_probes();
        (wait.readings, wait.not_in_service, wait.total_not_in_service) = (0, 0, 0);
        wait.health_query_ok = false;
        (wait.probed_at, wait.read_at) = (None, None);
        for call in [&mut self.calls.probe, &mut self.calls.target_health] {
            if call.is_active() {
                call.reset();
                call.schedule(now);
            }
        }
        self.monitors.clear();
        self.calls.observe.restart_failure_timer(now);
    }

    /// Pauses the soak timer while the host is recovering from a stall or is out of service, and
    /// resumes it afterwards.
    pub(crate) fn update_soak_timer(&mut self, now: Timestamp) {
        if self.step() != Some(ChangeStep::Soaking) {
            return;
        }
        let healthy = !self.setup.probe || self.wait.probe_passes > 0;
        let has_recovered = healthy && self.is_in_service();
        let deadlines = &self.policy().deadlines;
        let in_grace = self.wait.stalls.in_grace_period(deadlines.healthy.max(deadlines.join), now);
        let has_left = self.wait.not_in_service > 0;
        let should_pause = in_grace || has_left;
        match self.wait.stalls.soak_paused_at {
            Some(since) if has_recovered => {
                self.wait.began = self.wait.began + now.since(since);
                self.wait.stalls.soak_paused_at = None;
            }
            // Only the time up to the last in-service reading counts as soaked.
            Some(since) => {
                self.wait.stalls.soak_paused_at = Some(since.min(self.wait.last_in_service()));
            }
            None if !has_recovered && should_pause && self.wait.stalls.unstable_since.is_none() => {
                self.wait.stalls.soak_paused_at =
                    Some(if has_left { self.wait.last_in_service() } else { now });
            }
            None => {}
        }
    }

    pub(crate) fn step(&self) -> Option<ChangeStep> {
        self.ledger.change.as_ref().and_then(|change| change.phase.step())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn resumed(times: u32) -> StallState {
        StallState::resumed(Stalls { times, length: Duration::from_secs(9) }, Timestamp(1_000))
    }

    #[test]
    fn restarted_agent_restores_the_stall_state() {
        let now = Timestamp(1_000);
        let at_limit = Timestamp(1_000) + LIMIT;
        let never = resumed(0);
        let once = resumed(1);
        let too_often = resumed(MAX_EXTENSIONS + 1);
        assert_eq!(never.attribute(Cause::Release, LIMIT, now), Cause::Release);
        assert!(
            once.in_grace_period(LIMIT, now) && !once.in_grace_period(LIMIT, at_limit),
            "the grace period ends at the limit"
        );
        assert_eq!(once.attribute(Cause::Release, LIMIT, now), Cause::Infrastructure);
        assert_eq!(once.attribute(Cause::Release, LIMIT, at_limit), Cause::Release);
        assert!(!once.is_unstable_for(Duration::ZERO, at_limit) && !once.needs_fast_polling());
        assert!(!too_often.in_grace_period(LIMIT, now), "no grace period is left");
        assert_eq!(too_often.attribute(Cause::Release, LIMIT, at_limit), Cause::Infrastructure);
        assert!(
            too_often.is_unstable_for(LIMIT, at_limit) && !too_often.is_unstable_for(LIMIT, now)
        );
    }

    #[test]
    fn stalls_are_persisted_until_the_limit_is_exceeded() {
        let persists = |times| Stalls { times, length: Duration::ZERO }.should_persist();
        assert!(persists(1) && persists(MAX_EXTENSIONS + 1));
        assert!(!persists(MAX_EXTENSIONS + 2));
    }
}
