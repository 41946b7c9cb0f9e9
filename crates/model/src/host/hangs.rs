//! `restart_if_hung`: stops a steady service that answers no probe. The host then starts it again,
//! as it does after a reboot.

use std::time::Duration;

use super::{Effect, HostMachine};
use crate::{Timestamp, fleet::Report};

/// How long a restart counts as a hang for a probation. Hosts may hang at different times.
const SYMPTOM_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// Answering this long after a restart resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(10 * 60);
/// The limit doubles with each restart, this many times.
const MAX_DOUBLINGS: u32 = 4;

/// The restarts since the last change.
#[derive(Debug, Default)]
pub(super) struct Hangs {
    restarts: u32,
    last_restart: Timestamp,
    /// No instance answered before the last restart.
    was_total: bool,
}

impl Hangs {
    pub(super) fn is_symptom(&self, now: Timestamp) -> bool {
        self.was_total && now.since(self.last_restart) < SYMPTOM_LIFETIME
    }
}

impl HostMachine {
    /// Sets `restart_if_hung` of the release in service.
    pub fn set_hang_limit(&mut self, limit: Option<Duration>) {
        self.hang_limit = limit;
    }

    pub(super) fn restart_if_hung(&mut self, now: Timestamp) {
        let Some(limit) = self.hang_limit else { return };
        let hangs = &mut self.watch.hangs;
        if self.wait.probe_passes > 0 && now.since(hangs.last_restart) >= BACKOFF_RESET_AFTER {
            hangs.restarts = 0;
        }

        let limit = limit * 2_u32.pow(hangs.restarts.min(MAX_DOUBLINGS));
        let Some(limit) = self.with_time_to_start(limit) else { return };
        if self.unanswered_for().max(self.wait.timeouts.length()) < limit
            || self.wait.stalls.exempts_release(self.policy().deadlines.healthy, now)
            || self.calls.action.is_in_flight()
        {
            return;
        }

        let restarts = self.watch.hangs.restarts + 1;
        let was_total = self.wait.unanswered_since.is_some();
        self.watch.hangs = Hangs { restarts, last_restart: now, was_total };
        self.wait.forget_probes();
        self.push_report(Report::Hung { unanswered_for: limit }, None, now);

        let ticket = self.ticket();
        self.calls.action.sent(ticket);
        let fence = self.newest_fence(self.ledger.front());
        let grace = self.policy().stop_grace;
        self.emit_front(Effect::Stop { ticket, fence, grace, close_socket: false });
    }
}
