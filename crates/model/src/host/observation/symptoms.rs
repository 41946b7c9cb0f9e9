//! Recognises a release that has failed for longer than a moment.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::crash_loop::LOOP_RESTARTS;
use crate::{
    Timestamp,
    host::{HostMachine, Process},
};

/// A process hangs if it answers no probe for this long.
const HANG_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    CrashLoop,
    Hang,
}

impl HostMachine {
    pub(crate) fn symptom(&self, now: Timestamp) -> Option<Symptom> {
        // A restart of a failing release leaves its host stuck.
        if self.ledger.change.as_ref().is_some_and(|change| !change.is_stuck()) {
            return None;
        }

        // One exit of each of several instances is not enough.
        let keeps_exiting = self.processes().any(|(_, process)| match process {
            Process::Running { restarts, .. } | Process::Exited { restarts, .. } => {
                *restarts as usize >= LOOP_RESTARTS
            }
            Process::Stopped => false,
        });
        if keeps_exiting && self.watch.restarts.is_loop(now) {
            return Some(Symptom::CrashLoop);
        }

        if self.watch.hangs.is_symptom(now) {
            return Some(Symptom::Hang);
        }
        let limit = self.with_time_to_start(HANG_AFTER)?;
        let unanswered_for = self.unanswered_for();
        (unanswered_for >= limit).then_some(Symptom::Hang)
    }

    /// Extends `limit` for a process that has not been healthy yet. `None` if none runs.
    pub(crate) fn with_time_to_start(&self, limit: Duration) -> Option<Duration> {
        let has_started = self.watch.healthy_process == Some(self.process_identity()?);
        Some(if has_started { limit } else { limit.max(self.policy().deadlines.healthy) })
    }

    pub(crate) fn unanswered_for(&self) -> Duration {
        let probes = self.wait.probed_at.zip(self.wait.unanswered_since);
        probes.map_or(Duration::ZERO, |(last, first)| last.since(first))
    }

    /// The pid and restart count of the running process.
    pub(crate) fn process_identity(&self) -> Option<(u32, u32)> {
        self.process().and_then(super::polling::process_id)
    }
}
