//! Recognises a release that has failed for longer than a moment.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::crash_loop::LOOP_RESTARTS;
use crate::{
    Timestamp,
    host::{Host, Process},
};

/// A process hangs if it answers no probe for this long.
const HANG_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Symptom {
    CrashLoop,
    Hang,
}

impl Host {
    pub(crate) fn symptom(&self, now: Timestamp) -> Option<Symptom> {
        if self.ledger.change.is_some() {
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

        // A process that has not been healthy yet may still be starting.
        let mut limit = HANG_AFTER;
        if self.watch.healthy_process != Some(self.process_identity()?) {
            limit = limit.max(self.policy().deadlines.healthy);
        }
        let unanswered_for = self.wait.probed_at?.since(self.wait.unanswered_since?);
        (unanswered_for >= limit).then_some(Symptom::Hang)
    }

    /// The pid and restart count of the running process.
    pub(crate) fn process_identity(&self) -> Option<(u32, u32)> {
        self.process().and_then(super::polling::process_id)
    }
}
