//! Detects that the agent was frozen, for example by the hypervisor, SIGSTOP or a hung disk. Unrelated to a fleet freeze.
//!
//! Guarantees: frozen time does not count towards deadlines. The service may have been frozen too, so earlier results
//! are discarded, the probe and join deadlines restart, and the service gets a grace period to recover (P6).
//! A host that freezes repeatedly is *unstable*: its deadlines are no longer extended, so every wait ends (P10), and
//! its failures count as infrastructure failures.
//!
//! Out of scope: distinguishing a frozen agent from a frozen host.

use std::time::Duration;

use crate::host::{Freezes, Host, Step, words};
use crate::{Timestamp, fleet::command::Cause};

/// An agent that misses a deadline by more than this counts as frozen.
const FROZEN: Duration = Duration::from_secs(3);
/// Interval of the timer that detects freezes. An agent that only waited for responses would not notice them.
const HEARTBEAT: Duration = Duration::from_secs(2);
/// The number of freezes in one step that extend its deadline. With more, the host is unstable.
const RENEWALS: u32 = 5;
/// Between changes, the freeze count is reset after this long without a freeze.
const FORGOTTEN: Duration = Duration::from_secs(600);

impl Freezes {
    /// Records a freeze. Returns whether it extends the deadline.
    pub(crate) fn count(&mut self, gap: Duration) -> bool {
        (self.times, self.length) = (self.times.saturating_add(1), self.length.saturating_add(gap));
        !self.are_too_many()
    }

    /// Whether the host froze too often for failures to be attributed to the release.
    pub(crate) fn are_too_many(&self) -> bool {
        RENEWALS < self.times
    }

    /// Whether to persist the count. Once the host is unstable, further freezes change nothing.
    fn are_news(&self) -> bool {
        self.times <= RENEWALS + 1
    }

    /// A message suffix with the number and total duration of freezes. Empty if there were none.
    pub(crate) fn words(&self) -> String {
        let length = words(self.length);
        match self.times {
            0 => String::new(),
            1 => format!("; the host was frozen for {length} meanwhile"),
            times => format!("; the host was frozen {times} times meanwhile, for {length} in all"),
        }
    }
}

/// The freezes during the current wait.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Frozen {
    counted: Freezes,
    /// The end of the most recent freeze.
    last: Option<Timestamp>,
    unfit: Option<Timestamp>,
    /// The start of the service's grace period.
    thawed: Option<Timestamp>,
    /// Set while the soak timer is paused for the host to recover.
    recovers: Option<Timestamp>,
}

impl Frozen {
    pub(crate) fn stands_at(&self) -> Option<Timestamp> {
        self.recovers
    }

    /// Whether to poll the balancer faster, because the target's health may change at any moment.
    pub(crate) fn hurries(&self) -> bool {
        self.recovers.is_some() || self.unfit.is_some()
    }

    /// Restores the state from the ledger after an agent restart.
    pub(crate) fn resumed(counted: Freezes, now: Timestamp) -> Self {
        let (too_many, none) = (counted.are_too_many(), counted.times == 0);
        Self {
            counted,
            unfit: too_many.then_some(now),
            thawed: (!too_many && !none).then_some(now),
            ..Self::default()
        }
    }

    /// The state for the next wait. Only the grace period carries over.
    pub(crate) fn carried(self) -> Self {
        Self { thawed: self.thawed, ..Self::default() }
    }

    /// Whether a grace period of length `limit` is still running.
    pub(crate) fn excuses(&self, limit: Duration, now: Timestamp) -> bool {
        self.thawed.is_some_and(|since| now.since(since) < limit)
    }

    /// Whether a failure does not count against the release: the grace period is running, or the host is unstable.
    pub(crate) fn acquits(&self, limit: Duration, now: Timestamp) -> bool {
        self.unfit.is_some() || self.excuses(limit, now)
    }

    /// Returns `cause`, or an infrastructure failure if a freeze may explain the failure.
    pub(crate) fn blame(&self, cause: Cause, limit: Duration, now: Timestamp) -> Cause {
        if self.acquits(limit, now) { Cause::Surroundings } else { cause }
    }

    pub(crate) fn is_unfit_for(&self, length: Duration, now: Timestamp) -> bool {
        self.unfit.is_some_and(|since| length <= now.since(since))
    }

    pub(crate) fn words(&self) -> String {
        self.counted.words()
    }
}

impl Host {
    /// The next wake-up for freeze detection.
    pub(crate) fn heartbeat(&self) -> Option<Timestamp> {
        let judges = self.ledger.change.is_some() || self.ledger.serving.is_some();
        (judges && self.seen.observed.is_some()).then(|| self.at + HEARTBEAT)
    }

    /// Whether the agent has missed its deadline by more than [`FREEZE_THRESHOLD`].
    pub(crate) fn was_frozen(&self, now: Timestamp) -> bool {
        self.seen.observed.is_some() && self.deadline().is_some_and(|due| FROZEN < now.since(due))
    }

    /// Discounts the time since the last event, and discards earlier results. Must run before the next event is handled,
    /// because that may be a stale response. An unstable host keeps its deadlines and results.
    pub(crate) fn thaw(&mut self, now: Timestamp) {
        let gap = now.since(self.at);
        self.thaw_migration(gap);
        let step = self.step();
        let frozen = &mut self.wait.frozen;
        frozen.last = Some(now);
        let renewed = frozen.counted.count(gap);
        let counted = frozen.counted;
        if !renewed {
            frozen.unfit.get_or_insert(now);
            let soaks = step == Some(Step::Soaking) && frozen.recovers.is_none();
            if soaks || step == Some(Step::Settling) {
                // These are minimum durations. Unobserved time does not count as soaked, and in-flight work made no progress.
                self.wait.skip(gap);
            }
            self.log(format!("frozen for {} once more: too often for that time not to count", words(gap)));
            return self.note_freezes(counted);
        }
        frozen.thawed = Some(now);
        if step == Some(Step::Soaking) {
            frozen.recovers = frozen.recovers.map(|since| since + gap).or(Some(now));
        }
        self.log(format!("frozen for {}: that time does not count", words(gap)));
        self.wait.skip(gap);
        if matches!(step, Some(Step::Probing | Step::Joining)) {
            self.renew(now);
        }
        self.look_anew(now);
        self.note_freezes(counted);
    }

    /// Persists the count. Otherwise agent restarts would let freezes extend a deadline forever.
    fn note_freezes(&mut self, counted: Freezes) {
        if self.ledger.change.is_some()
            && counted.are_news()
            && let Some(change) = &mut self.remember().change
        {
            change.frozen = counted;
        }
    }

    /// Resets the freeze count of a steady host after a quiet period.
    pub(crate) fn forget_freezes(&mut self, now: Timestamp) {
        let quiet = FORGOTTEN.max(self.policy().deadlines.healthy);
        if self.wait.frozen.last.is_some_and(|last| quiet <= now.since(last)) {
            self.wait.frozen = Frozen::default();
        }
    }

    /// Restarts the step's deadline, in memory and in the ledger.
    fn renew(&mut self, now: Timestamp) {
        (self.wait.began, self.wait.before, self.wait.checkpoint) = (now, Duration::ZERO, now);
        if let Some(change) = &mut self.remember().change {
            change.elapsed = Duration::ZERO;
        }
    }

    /// Discards this wait's probe results and balancer readings, and repeats the active checks.
    fn look_anew(&mut self, now: Timestamp) {
        let wait = &mut self.wait;
        (wait.passes, wait.misses, wait.miss) = (0, 0, None);
        (wait.readings, wait.not_in_service, wait.ever_not_in_service) = (0, 0, 0);
        wait.standing_ok = false;
        (wait.probed, wait.read) = (None, None);
        for call in [&mut self.calls.probe, &mut self.calls.standing] {
            if call.is_wanted() {
                call.reset();
                call.plan(now);
            }
        }
        self.monitors.clear();
        self.calls.observe.fails_anew(now);
    }

    /// Pauses the soak timer while the host is recovering from a freeze or is out of service, and resumes it afterwards.
    pub(crate) fn recover(&mut self, now: Timestamp) {
        if self.step() != Some(Step::Soaking) {
            return;
        }
        let healthy = !self.setup.probe || 0 < self.wait.passes;
        let well = healthy && self.is_in_service();
        let deadlines = &self.policy().deadlines;
        let excused = self.wait.frozen.excuses(deadlines.healthy.max(deadlines.join), now);
        let has_left = 0 < self.wait.not_in_service;
        let stands = excused || has_left;
        match self.wait.frozen.recovers {
            Some(since) if well => {
                self.wait.began = self.wait.began + now.since(since);
                self.wait.frozen.recovers = None;
            }
            // Only the time up to the last in-service reading counts as soaked.
            Some(since) => {
                self.wait.frozen.recovers = Some(since.min(self.wait.was_in_service()));
            }
            None if !well && stands && self.wait.frozen.unfit.is_none() => {
                self.wait.frozen.recovers = Some(if has_left { self.wait.was_in_service() } else { now });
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

    fn resumed(times: u32) -> Frozen {
        Frozen::resumed(Freezes { times, length: Duration::from_secs(9) }, Timestamp(1_000))
    }

    #[test]
    fn an_agent_that_is_started_anew_knows_what_the_one_before_knew_of_freezes() {
        let (now, over) = (Timestamp(1_000), Timestamp(1_000) + LIMIT);
        let (never, once, too_often) = (resumed(0), resumed(1), resumed(RENEWALS + 1));
        assert_eq!(never.blame(Cause::Release, LIMIT, now), Cause::Release);
        assert!(once.excuses(LIMIT, now) && !once.excuses(LIMIT, over), "it has its time, and no more");
        assert_eq!(once.blame(Cause::Release, LIMIT, now), Cause::Surroundings);
        assert_eq!(once.blame(Cause::Release, LIMIT, over), Cause::Release);
        assert!(!once.is_unfit_for(Duration::ZERO, over) && !once.hurries());
        assert!(!too_often.excuses(LIMIT, now), "it has no time to get well any more");
        assert_eq!(too_often.blame(Cause::Release, LIMIT, over), Cause::Surroundings);
        assert!(too_often.is_unfit_for(LIMIT, over) && !too_often.is_unfit_for(LIMIT, now));
    }

    #[test]
    fn that_it_was_too_often_is_written_down_and_what_comes_after_is_not() {
        let news = |times| Freezes { times, length: Duration::ZERO }.are_news();
        assert!(news(1) && news(RENEWALS + 1));
        assert!(!news(RENEWALS + 2));
    }
}
