//! The deadlines of a change's steps, and the pauses between its checks.

use std::time::Duration;

use crate::Timestamp;
use crate::host::{Host, Phase, Step};

/// How often the length of a wait is written down.
const CHECKPOINT: Duration = Duration::from_secs(5);
/// Between two probes of a host that soaks.
const PROBE_SOAKING: Duration = Duration::from_secs(1);
/// Between two readings of the standing of a host that soaks, at the most.
const STANDING_SOAKING: Duration = Duration::from_secs(2);
/// The same at the least.
const STANDING_SOAKING_LEAST: Duration = Duration::from_millis(50);
/// A soak is so many times as long as the pause between them, but for these limits: one reading may be from before the host had left.
const SOAK_LOOKS: u32 = 4;
/// The same while it gets well after it was frozen.
const STANDING_RECOVERING: Duration = Duration::from_millis(500);

impl Host {
    /// Writes down how long the wait has lasted, so that a restarted agent goes on from there.
    pub(crate) fn checkpoint(&mut self, now: Timestamp) {
        if self.checkpoint_due().is_some_and(|due| due <= now) {
            self.wait.checkpoint = now;
            let soaks = self.setup.headful
                && self
                    .ledger
                    .change
                    .as_ref()
                    .is_some_and(|change| change.phase.step() == Some(Step::Soaking));
            // Of a soak, what somebody has seen: it cannot be taken back later.
            let until = if soaks { self.wait.was_in_service() } else { now };
            let elapsed = self.wait.elapsed(until);
            if let Some(change) = &mut self.remember().change {
                change.elapsed = elapsed;
            }
        }
    }

    fn checkpoint_due(&self) -> Option<Timestamp> {
        let change = self.ledger.change.as_ref()?;
        let timed = !matches!(change.phase, Phase::Parked | Phase::Stuck { .. });
        (timed && !self.waits_for_registration()).then(|| self.wait.checkpoint + CHECKPOINT)
    }

    /// How long the present step may last.
    pub(crate) fn limit(&self) -> Option<Duration> {
        let change = self.ledger.change.as_ref()?;
        let deadlines = &self.policy().deadlines;
        if matches!(change.phase, Phase::Stuck { .. }) {
            let soaking = change.phase.step() == Some(Step::Soaking);
            return soaking.then_some(self.policy().soak);
        }
        match change.phase.step() {
            Some(Step::Checking | Step::Leaving) => Some(self.drain_limit()),
            Some(Step::Settling) => Some(self.policy().settle),
            Some(Step::Starting | Step::Probing) => Some(deadlines.healthy),
            Some(Step::Joining) => Some(deadlines.join),
            Some(Step::Soaking) => Some(self.policy().soak),
            Some(Step::Stopping) => Some(self.stop_limit()),
            Some(Step::Idle) => None,
            None => matches!(change.phase, Phase::Aborting { .. }).then_some(deadlines.join),
        }
    }

    /// What is to be looked at when, of a change.
    pub(crate) fn change_deadlines(&self) -> [Option<Timestamp>; 3] {
        let limit = self.limit().map(|limit| self.wait.reaches(limit));
        [limit, self.unasked_until(), self.checkpoint_due()]
    }

    /// The pause before the next reading of the standing; none where something is awaited.
    pub(crate) fn standing_pause(&self) -> Option<Duration> {
        match &self.ledger.change {
            None => self.watch_standing_pause(),
            Some(change) if change.phase.step() != Some(Step::Soaking) => None,
            Some(_) if self.wait.frozen.hurries() || 0 < self.wait.not_in_service => {
                Some(STANDING_RECOVERING)
            }
            Some(_) if self.has_soaked(self.at) => Some(STANDING_SOAKING),
            Some(_) => {
                Some((self.policy().soak / SOAK_LOOKS).clamp(STANDING_SOAKING_LEAST, STANDING_SOAKING))
            }
        }
    }

    /// The pause before the next probe.
    pub(crate) fn probe_pause(&self, now: Timestamp) -> Duration {
        match &self.ledger.change {
            None => self.watch_probe_pause(now),
            Some(change) if change.phase.step() == Some(Step::Soaking) => PROBE_SOAKING,
            Some(_) => self.wait.poll(self.wait.probing, now),
        }
    }
}
