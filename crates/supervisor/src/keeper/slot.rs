//! The in-memory state of a supervised program. State that must outlive the keeper is in the
//! record.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use model::Backoff;
use ports::supervisor::Exit;
use tokio::{sync::oneshot, task::JoinHandle};

use crate::{logs::Recorder, processes::Identity, protocol::KeeperReply};

/// The backoff for restarting a service that exited unexpectedly.
const BACKOFF: Backoff =
    Backoff { first: Duration::from_millis(100), max: Duration::from_secs(10) };
/// Running for this long resets the backoff.
const BACKOFF_RESET_AFTER: Duration = Duration::from_secs(30);

/// The state of the service or of the migration. Each has at most one main process.
#[derive(Debug)]
pub(super) struct ProcessSlot {
    /// The latest main process. Kept after its exit, to find the rest of its process group.
    pub(super) identity: Option<Identity>,
    pub(super) alive: bool,
    /// The program's log file.
    pub(super) output: Option<std::fs::File>,
    /// Records timestamps for the log.
    pub(super) timestamps: Option<Recorder>,
    /// Whether the process is our child. The exit status of an adopted process is not available.
    pub(super) owned: bool,
    /// The task that waits for an adopted process to exit.
    pub(super) exit_watcher: Option<JoinHandle<()>>,
    /// The full environment, including environment files. `None` for an adopted process.
    pub(super) environment: Option<BTreeMap<String, String>>,
    pub(super) started: Instant,
    pub(super) stopping: Option<Stopping>,
    pub(super) restart_at: Option<Instant>,
    /// The number of restarts since the backoff was last reset.
    quick_restarts: u32,
}

/// A stop in progress.
#[derive(Debug)]
pub(super) struct Stopping {
    /// The deadline after which SIGKILL is sent.
    pub(super) deadline: Instant,
    /// The main process's exit status, once known.
    pub(super) exit: Exit,
    /// The clients that are waiting for the stop.
    pub(super) waiting: Vec<oneshot::Sender<KeeperReply>>,
}

impl ProcessSlot {
    pub(super) fn new() -> Self {
        Self {
            identity: None,
            alive: false,
            output: None,
            timestamps: None,
            owned: false,
            exit_watcher: None,
            environment: None,
            started: Instant::now(),
            stopping: None,
            restart_at: None,
            quick_restarts: 0,
        }
    }

    /// Records a started or adopted process.
    pub(super) fn set_running(&mut self, identity: Identity, exit_watcher: Option<JoinHandle<()>>) {
        self.identity = Some(identity);
        self.alive = true;
        self.owned = exit_watcher.is_none();
        self.exit_watcher = exit_watcher;
        self.started = Instant::now();
        self.restart_at = None;
    }

    /// Whether the program is running or stopping.
    pub(super) fn is_busy(&self) -> bool {
        self.alive || self.stopping.is_some()
    }

    /// Starts tracking a stop. SIGKILL is due at `deadline`, and `reply` is sent once all processes
    /// have exited.
    pub(super) fn begin_stop(
        &mut self,
        deadline: Instant,
        reply: Option<oneshot::Sender<KeeperReply>>,
    ) {
        self.stopping =
            Some(Stopping { deadline, exit: Exit::Unknown, waiting: reply.into_iter().collect() });
    }

    /// Schedules a restart with exponential backoff.
    pub(super) fn schedule_restart(&mut self, now: Instant) {
        if now.duration_since(self.started) >= BACKOFF_RESET_AFTER {
            self.quick_restarts = 0;
        }
        self.restart_at = Some(now + BACKOFF.next(&mut self.quick_restarts));
    }

    /// Cancels a scheduled restart and resets the backoff.
    pub(super) fn reset_backoff(&mut self) {
        self.restart_at = None;
        self.quick_restarts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_to_limit_and_resets() {
        let mut slot = ProcessSlot::new();
        let mut pauses = Vec::new();
        for _ in 0..9 {
            let now = slot.started + Duration::from_secs(1);
            slot.schedule_restart(now);
            pauses.push(slot.restart_at.unwrap().duration_since(now).as_millis());
        }
        assert_eq!(pauses, [100, 200, 400, 800, 1600, 3200, 6400, 10_000, 10_000]);
        let now = slot.started + BACKOFF_RESET_AFTER;
        slot.schedule_restart(now);
        assert_eq!(slot.restart_at.unwrap().duration_since(now), BACKOFF.first);
    }
}
