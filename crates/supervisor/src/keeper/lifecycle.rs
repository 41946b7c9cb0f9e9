//! Handles process exits and timers.

use std::{
    io,
    time::{Duration, Instant},
};

use ports::{
    fault::Chain,
    supervisor::{Exit, KillMode},
};
use rustix::process::{Signal, WaitOptions, WaitStatus};

use super::{
    exec,
    state::{Event, Keeper},
};
use crate::{logs::Writer, protocol::KeeperReply, record::Stage};

/// How often to check for remaining processes during a stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// An idle keeper exits after this long. The next one resumes from the record.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// An earlier exit is a failure even with `restart_on_success`, or the restarts would never pause.
const MIN_PLANNED_LIFE: Duration = Duration::from_secs(1);
const WRITERS: [Writer; 2] = [Writer::Service, Writer::Migration];

impl Keeper {
    pub(super) async fn handle(&mut self, event: Event) {
        self.idle_since = Instant::now();
        match event {
            Event::Request(request, reply) => self.handle_request(request, reply).await,
            Event::Ended(writer, identity) => {
                let slot = self.slot(writer);
                if slot.alive && !slot.owned && slot.identity == Some(identity) {
                    self.on_exit(writer, Exit::Unknown).await;
                }
            }
            Event::LogWritten => self.on_log_write(),
            Event::Notified { pid, notification, done } => {
                self.handle_notification(pid, notification);
                drop(done);
            }
        }
    }

    /// Reaps all exited children, including orphans.
    pub(super) async fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            let pid = pid.as_raw_nonzero().get().cast_unsigned();
            let is_main = |writer: &Writer| {
                let slot = self.slot(*writer);
                slot.alive
                    && slot.owned
                    && slot.identity.is_some_and(|identity| identity.pid == pid)
            };
            if let Some(writer) = WRITERS.into_iter().find(is_main) {
                let is_container =
                    self.run(writer).is_some_and(|run| run.launch.options.container.is_some());
                let exit = match exit(status) {
                    // A container's init cannot re-raise the signal that killed its program, so it
                    // exits with 128 + signal.
                    Exit::Code(code @ 129..=159) if is_container => Exit::Signal(code - 128),
                    exit => exit,
                };
                self.on_exit(writer, exit).await;
            }
        }
    }

    /// Handles the exit of a main process. The remaining processes are stopped too, so that no
    /// partial service keeps running.
    async fn on_exit(&mut self, writer: Writer, exit: Exit) {
        tracing::info!(?writer, ?exit, "ended");
        if let Some(run) = self.run(writer) {
            exec::remove_root(&run.launch);
        }
        // Trim the log once more before closing it.
        self.poll_logs();
        let slot = self.slot_mut(writer);
        (slot.alive, slot.output) = (false, None);
        if let Some(stopping) = &mut slot.stopping {
            stopping.exit = exit;
            // In mixed mode, the remaining processes have not received the stop signal yet.
            if self.kill_mode(writer) == KillMode::Mixed
                && let Err(error) = self.send_stop_signal(writer)
            {
                tracing::warn!(%error, "failed to send the stop signal to leftover processes");
            }
            self.finish_stop(writer);
            return;
        }
        let is_success = writer == Writer::Service && exit == Exit::Code(0);
        let may_exit = self.run(writer).is_some_and(|run| run.launch.options.restart_on_success);
        if is_success && may_exit && self.service.started.elapsed() >= MIN_PLANNED_LIFE {
            self.service.reset_backoff();
            return self.start_again(exit).await;
        }

        let leftovers = self.members(writer).map_or(0, |members| members.len());
        if let Err(error) = self.signal(writer, Signal::KILL) {
            tracing::warn!(%error, "failed to kill leftover processes");
        }
        let oom = self
            .cgroup(writer)
            .and_then(|group| oom_note(group.oom_kills(), group.hit_memory_limit()));
        let mut notes: Vec<String> =
            oom.into_iter().chain(leftover_note(&exit, leftovers)).collect();
        if is_success && may_exit {
            notes.push("restart_on_success does not cover the first second".into());
        } else if is_success && notes.is_empty() {
            notes.push(
                "if it is meant to, set restart_on_success = true in deployinator.toml".into(),
            );
        }
        let note = Some(notes.join("; ")).filter(|note| !note.is_empty());
        if writer == Writer::Service
            && let Some(service) = &mut self.record.service
        {
            service.note = note;
        }
        self.set_stage(writer, Stage::Ended(exit));
        // Persist the exit now, but publish it only after the remaining processes are gone.
        if let Err(error) = self.save() {
            tracing::error!(error = %Chain(&error), "failed to record an exit");
        }
        if let Err(error) = self.kill_remaining(writer).await {
            tracing::warn!(%error, "failed to clean up leftover processes");
        }
        self.poll_logs();
        if writer == Writer::Service
            && self.record.service.as_ref().is_some_and(|service| service.auto_restart)
        {
            self.service.schedule_restart(Instant::now());
        }
        self.publish();
    }

    /// Kills the remaining processes of a program, and waits for them to exit.
    pub(super) async fn kill_remaining(&mut self, writer: Writer) -> io::Result<()> {
        let deadline = Instant::now() + KILL_TIMEOUT;
        while self.signal(writer, Signal::KILL)? {
            if Instant::now() >= deadline {
                let pids: Vec<u32> =
                    self.members(writer)?.iter().map(|member| member.pid).collect();
                return Err(io::Error::other(format!("processes {pids:?} do not die")));
            }
            tokio::time::sleep(STOP_POLL_INTERVAL / 4).await;
        }
        if let Some(group) = self.cgroup(writer) {
            group.remove();
        }
        Ok(())
    }

    /// Completes a stop once all processes have exited. Sends SIGKILL after the grace period.
    fn finish_stop(&mut self, writer: Writer) {
        let slot = self.slot(writer);
        let Some(stopping) = &slot.stopping else { return };
        let alive = slot.alive;
        let overdue = Instant::now() >= stopping.deadline;
        if alive && !overdue {
            return;
        }
        let has_leftovers = if overdue {
            self.signal(writer, Signal::KILL)
        } else {
            self.members(writer).map(|members| !members.is_empty())
        };
        match has_leftovers {
            Ok(false) if !alive => self.on_stopped(writer),
            Ok(_) => (),
            Err(error) => tracing::warn!(%error, "failed to check for leftover processes"),
        }
    }

    /// Records a completed stop, and replies to the waiting clients.
    fn on_stopped(&mut self, writer: Writer) {
        let Some(stopping) = self.slot_mut(writer).stopping.take() else { return };
        if let Some(group) = self.cgroup(writer) {
            group.remove();
        }
        match writer {
            Writer::Service => {
                self.record.service = None;
                self.service.reset_backoff();
            }
            Writer::Migration => self.set_stage(writer, Stage::Ended(stopping.exit)),
        }
        self.poll_logs();
        self.publish();
        for reply in stopping.waiting {
            // A client that has disconnected will retry.
            let _ = reply.send(self.observation_reply());
        }
    }

    /// Restarts the service after an unexpected exit.
    async fn restart(&mut self) {
        self.service.restart_at = None;
        let Some(service) = &mut self.record.service else { return };
        let Stage::Ended(exit) = service.run.stage.clone() else { return };
        service.restarts += 1;
        self.start_again(exit).await;
    }

    /// If the start fails, the service counts as ended with `exit`.
    async fn start_again(&mut self, exit: Exit) {
        let cleared = self.kill_remaining(Writer::Service).await;
        let cleanup =
            cleared.map_err(|e| KeeperReply::fault("clear what an earlier process left", &e));
        if let Err(refusal) = cleanup.and_then(|()| self.start_run(Writer::Service)) {
            tracing::warn!(?refusal, "failed to restart the service");
            if let Some(service) = &mut self.record.service {
                service.note =
                    Some(format!("it could not be started again: {}", refusal.message()));
            }
            self.set_stage(Writer::Service, Stage::Ended(exit));
            self.service.started = Instant::now();
            if self.record.service.as_ref().is_some_and(|service| service.auto_restart) {
                self.service.schedule_restart(Instant::now());
            }
        }
        self.publish();
    }

    /// The time at which [`Keeper::tick`] must next be called.
    pub(super) fn next_deadline(&self) -> Instant {
        let now = Instant::now();
        let mut due = now + SAVE_RETRY_INTERVAL;
        if !self.unsaved {
            due = if self.is_idle() { self.idle_since + IDLE_TIMEOUT } else { now + IDLE_TIMEOUT };
        }
        for slot in [&self.service, &self.migration] {
            if slot.alive {
                due = due.min(self.next_log_poll_at).min(self.next_timestamp_at.unwrap_or(due));
            }
            if let Some(stopping) = &slot.stopping {
                let in_grace_period = slot.alive && now < stopping.deadline;
                due = due.min(if in_grace_period {
                    stopping.deadline
                } else {
                    now + STOP_POLL_INTERVAL
                });
            }
            due = slot.restart_at.map_or(due, |at| due.min(at));
        }
        [self.rebind_at, self.publish_status_at, self.socket.next_deadline()]
            .into_iter()
            .flatten()
            .fold(due, Instant::min)
    }

    /// Handles all expired timers.
    pub(super) async fn tick(&mut self) {
        let now = Instant::now();
        WRITERS.into_iter().for_each(|writer| self.finish_stop(writer));
        if self.service.restart_at.is_some_and(|at| at <= now) {
            self.restart().await;
        }
        if self.next_log_poll_at <= now {
            self.poll_logs();
        } else if self.next_timestamp_at.is_some_and(|at| at <= now) {
            self.record_timestamps();
        }
        if self.rebind_at.is_some_and(|at| at <= now) {
            self.rebind_notify();
        }
        if self.publish_status_at.is_some_and(|at| at <= now) {
            self.publish_status();
        }
        if self.unsaved
            && let Err(error) = self.save()
        {
            tracing::error!(error = %Chain(&error), "failed to write the record");
        }
        if self.clients.any() {
            self.idle_since = now;
        }
    }

    /// Best effort: without reserved space, the program's writes fail when the disk is full.
    pub(super) fn reserve_log_space(&self, writer: Writer) {
        if let Err(error) = self.logs.reserve_log_space(writer, self.log_limit_bytes()) {
            tracing::warn!(%error, ?writer, "failed to reserve disk space for a log");
        }
    }

    fn is_idle(&self) -> bool {
        !self.service.is_busy() && !self.migration.is_busy() && self.service.restart_at.is_none()
    }

    /// Whether the keeper should exit. Also replies to pending `Quit` requests once everything has
    /// stopped.
    pub(super) fn is_done(&mut self) -> bool {
        if !self.quit_waiters.is_empty() && self.is_idle() {
            for reply in self.quit_waiters.drain(..) {
                let _ = reply.send(KeeperReply::Leaving);
            }
            self.exiting = true;
        }
        let idle = self.is_idle() && !self.unsaved && !self.clients.any();
        self.exiting || (idle && self.idle_since.elapsed() >= IDLE_TIMEOUT)
    }
}

/// Describes OOM kills, caused by either the service's limit or the host's memory.
fn oom_note(processes: u64, hit_limit: bool) -> Option<String> {
    let why =
        if hit_limit { "it had reached limits.memory_bytes" } else { "the host was out of memory" };
    match processes {
        0 => None,
        1 => Some(format!("the kernel killed one of its processes because {why}")),
        count => Some(format!("the kernel killed {count} of its processes because {why}")),
    }
}

/// Describes the processes that remained after the main process exited.
fn leftover_note(exit: &Exit, leftovers: usize) -> Option<String> {
    let processes = match leftovers {
        0 => return None,
        1 => "1 process".to_owned(),
        count => format!("{count} processes"),
    };
    // Exit code 0 with leftover processes suggests that the program tried to daemonize.
    let advice = match exit {
        Exit::Code(0) => ": bin/serve must stay in the foreground",
        _ if leftovers == 1 => ", which was killed",
        _ => ", which were killed",
    };
    Some(format!("it left {processes} behind{advice}"))
}

pub(super) fn exit(status: WaitStatus) -> Exit {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => Exit::Code(code),
        (None, Some(signal)) => Exit::Signal(signal),
        (None, None) => Exit::Unknown,
    }
}
