//! The keeper's state: the record, the running processes, and the observation published to clients.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use ports::supervisor::{Exit, MigrationRun, Observation, Process};
use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::{
    io::Interest,
    sync::{mpsc, oneshot, watch},
    task::JoinHandle,
};

use super::{
    KeeperError,
    held_socket::HeldSocket,
    notify::{self, NotifyMessage, NotifySocket},
    output::{LogWatcher, PollSchedule},
    server::ClientCount,
    slot::ProcessSlot,
};
use crate::{
    cgroup::Group,
    logs::{Logs, Writer},
    processes::{self, GroupLeader, Identity, Stat},
    protocol::{KeeperReply, KeeperRequest},
    record::{Record, RecordError, RecordFile, Run, Stage},
};

/// The log size limit until a client sets one.
const LOG_LIMIT_BYTES: u64 = 8 << 20;

/// An input to the event loop, other than a signal or a timer.
#[derive(Debug)]
pub(super) enum Event {
    Request(KeeperRequest, oneshot::Sender<KeeperReply>),
    /// A program wrote output after being idle.
    LogWritten,
    /// An adopted process exited.
    Ended(Writer, Identity),
    /// An `sd_notify` message arrived. `done` is dropped once it has been handled.
    Notified {
        pid: u32,
        notification: NotifyMessage,
        done: oneshot::Sender<()>,
    },
}

#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) dir: PathBuf,
    pub(super) logs: Logs,
    pub(super) record: Record,
    pub(super) service: ProcessSlot,
    pub(super) migration: ProcessSlot,
    pub(super) socket: HeldSocket,
    /// The clients that are waiting for a `Quit` to finish.
    pub(super) quit_waiters: Vec<oneshot::Sender<KeeperReply>>,
    pub(super) exiting: bool,
    /// The last write of the record failed, and must be retried.
    pub(super) unsaved: bool,
    /// The time of the last event or client connection.
    pub(super) idle_since: Instant,
    pub(super) clients: ClientCount,
    pub(super) next_log_poll_at: Instant,
    /// When to next record the time of new output; `None` while all programs are idle.
    pub(super) next_timestamp_at: Option<Instant>,
    pub(super) log_poll_schedule: PollSchedule,
    /// Wakes the keeper when an idle program writes. `None` if inotify is unavailable.
    pub(super) log_watcher: Option<LogWatcher>,
    /// Present if the service uses `sd_notify`.
    pub(super) notify_socket: Option<NotifySocket>,
    /// When to retry binding an adopted service's notify socket.
    pub(super) rebind_at: Option<Instant>,
    /// When the service's status was last published.
    pub(super) status_published_at: Instant,
    /// When to publish a pending status update.
    pub(super) publish_status_at: Option<Instant>,
    file: RecordFile,
    log_limit: Arc<AtomicU64>,
    pub(super) events: mpsc::Sender<Event>,
    observed: watch::Sender<Observation>,
}

impl Keeper {
    /// Loads the record, and adopts the previous keeper's processes.
    pub(super) async fn open(
        dir: &Path,
        events: mpsc::Sender<Event>,
        clients: ClientCount,
    ) -> Result<Self, KeeperError> {
        let dir_error = |source| KeeperError::Directory { path: dir.join("logs"), source };
        let logs = Logs::open(dir).map_err(dir_error)?;
        let file = RecordFile::new(dir);
        let boot = processes::boot_id().map_err(KeeperError::Adopt)?;
        let mut record = file.load()?.unwrap_or_else(|| Record::new(boot.clone()));
        // Attempt numbers must keep growing even if the record was lost, because log readers use
        // them as cursors.
        record.attempts = record.attempts.max(logs.newest().map_err(dir_error)?);
        if record.boot != boot {
            let socket =
                record.service.as_ref().and_then(|service| service.notify.socket.as_deref());
            socket.into_iter().for_each(notify::clear);
            after_reboot(&mut record, boot);
        }
        let now = Instant::now();
        let log_watcher = LogWatcher::new(logs.dir(), &events)
            .inspect_err(
                |error| tracing::warn!(%error, "failed to watch the logs; polling them instead"),
            )
            .ok();
        let mut keeper = Self {
            dir: dir.to_owned(),
            logs,
            observed: watch::Sender::new(observe(&record)),
            record,
            service: ProcessSlot::new(),
            migration: ProcessSlot::new(),
            socket: HeldSocket::default(),
            quit_waiters: Vec::new(),
            exiting: false,
            unsaved: false,
            idle_since: now,
            clients,
            next_log_poll_at: now,
            next_timestamp_at: None,
            log_poll_schedule: PollSchedule::new(now),
            log_watcher,
            notify_socket: None,
            rebind_at: None,
            status_published_at: now,
            publish_status_at: None,
            file,
            log_limit: Arc::new(AtomicU64::new(LOG_LIMIT_BYTES)),
            events,
        };
        for writer in [Writer::Service, Writer::Migration] {
            keeper.adopt(writer).await.map_err(KeeperError::Adopt)?;
        }
        if keeper
            .record
            .service
            .as_ref()
            .is_some_and(|s| s.auto_restart && matches!(s.run.stage, Stage::Ended(_)))
        {
            keeper.service.schedule_restart(now);
        }
        keeper.resume_notify();
        // A failed write is not fatal. The keeper then rejects starts and migrations, but still
        // accepts a `Rescue` request, which starts the release that was serving before a
        // reboot.
        keeper.publish();
        Ok(keeper)
    }

    /// Adopts the recorded process if it is running, and otherwise records an unknown exit.
    async fn adopt(&mut self, writer: Writer) -> io::Result<()> {
        let other_process = match self.run(writer.other()).map(|run| &run.stage) {
            Some(Stage::Running(identity)) => Some(*identity),
            _ => None,
        };
        let Some(run) = self.run(writer) else { return Ok(()) };
        let found = match run.stage {
            Stage::Ended(_) => return Ok(()),
            Stage::Running(identity) => Some(identity),
            Stage::Spawning { session, ticks } => {
                processes::find_started(&processes::all()?, session, ticks, other_process)
            }
        };
        let exit_watcher = match found {
            Some(identity) => self.watch_exit(writer, identity)?,
            None => None,
        };
        self.slot_mut(writer).identity = found;
        let stage = match (found, exit_watcher) {
            (Some(identity), Some(exit_watcher)) => {
                tracing::info!(pid = identity.pid, "adopted");
                self.slot_mut(writer).output = self.logs.open_newest(writer);
                self.start_recording(writer);
                self.slot_mut(writer).set_running(identity, Some(exit_watcher));
                Stage::Running(identity)
            }
            _ => {
                if let Err(error) = self.kill_remaining(writer).await {
                    tracing::warn!(%error, "failed to clean up leftover processes");
                }
                Stage::Ended(Exit::Unknown)
            }
        };
        self.set_stage(writer, stage);
        Ok(())
    }

    /// Spawns a task that waits for a non-child process to exit. Returns `None` if it has already
    /// exited.
    fn watch_exit(&self, writer: Writer, identity: Identity) -> io::Result<Option<JoinHandle<()>>> {
        let Some(pid) = Pid::from_raw(identity.pid.cast_signed()) else { return Ok(None) };
        // Older kernels reject flags, and polling does not need any.
        let fd = match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
            Ok(fd) => fd,
            Err(rustix::io::Errno::SRCH) => return Ok(None),
            Err(e) => return Err(e.into()),
        };
        // Check after opening the pidfd, to avoid a race with pid reuse.
        if !processes::is_alive(identity)? {
            return Ok(None);
        }
        let fd = super::watch_fd(fd, Interest::READABLE)?;
        let events = self.events.clone();
        Ok(Some(tokio::spawn(async move {
            if fd.readable().await.is_ok() {
                let _ = events.send(Event::Ended(writer, identity)).await;
            }
        })))
    }

    pub(super) fn run(&self, writer: Writer) -> Option<&Run> {
        match writer {
            Writer::Service => self.record.service.as_ref().map(|service| &service.run),
            Writer::Migration => self.record.migrations.last(),
        }
    }

    pub(super) fn set_stage(&mut self, writer: Writer, stage: Stage) {
        let run = match writer {
            Writer::Service => self.record.service.as_mut().map(|service| &mut service.run),
            Writer::Migration => self.record.migrations.last_mut(),
        };
        if let Some(run) = run {
            run.stage = stage;
        }
    }

    pub(super) fn slot(&self, writer: Writer) -> &ProcessSlot {
        match writer {
            Writer::Service => &self.service,
            Writer::Migration => &self.migration,
        }
    }

    pub(super) fn slot_mut(&mut self, writer: Writer) -> &mut ProcessSlot {
        match writer {
            Writer::Service => &mut self.service,
            Writer::Migration => &mut self.migration,
        }
    }

    pub(super) fn leader(&self, writer: Writer) -> Option<GroupLeader<'_>> {
        let run = self.run(writer)?;
        let slot = self.slot(writer);
        let environment = slot.environment.as_ref().unwrap_or(&run.launch.environment);
        Some(GroupLeader { identity: slot.identity?, environment })
    }

    /// All live processes of the most recently started program.
    pub(super) fn members(&self, writer: Writer) -> io::Result<Vec<Stat>> {
        let Some(leader) = self.leader(writer) else { return Ok(Vec::new()) };
        let other = writer.other();
        let other_leader = if self.slot(other).is_busy() { self.leader(other) } else { None };
        // Orphans are reparented only to the keeper that started the program.
        let candidates =
            if self.slot(writer).owned { processes::descendants()? } else { processes::all()? };
        let mut members = processes::members(&candidates, leader, other_leader, std::process::id());
        // Only the cgroup can identify processes that were orphaned under a previous keeper.
        let mut cgroup_pids = self.cgroup(writer).map_or_else(BTreeSet::new, |group| group.pids());
        for known in members.iter().map(|member| member.pid).chain([std::process::id()]) {
            cgroup_pids.remove(&known);
        }
        for pid in cgroup_pids {
            members.extend(processes::stat(pid)?);
        }
        Ok(members)
    }

    /// The cgroup of the latest run, if one is configured.
    pub(super) fn cgroup(&self, writer: Writer) -> Option<Group> {
        let base = self.run(writer)?.launch.options.cgroup.as_ref()?;
        Some(Group::new(base, &self.dir, writer))
    }

    /// Signals all live processes of the program. Returns whether there were any.
    pub(super) fn signal(&self, writer: Writer, signo: Signal) -> io::Result<bool> {
        let members = self.members(writer)?;
        if let Some(identity) = self.slot(writer).identity {
            processes::signal_all(&members, identity, signo)?;
        }
        Ok(!members.is_empty())
    }

    /// Writes the record durably. [`Keeper::tick`] retries a failed write.
    pub(super) fn save(&mut self) -> Result<(), RecordError> {
        let saved = self.file.save(&self.record);
        self.unsaved = saved.is_err();
        saved
    }

    /// Increments the change counter, saves the record and notifies waiting clients.
    pub(super) fn publish(&mut self) {
        self.record.change_count += 1;
        self.record.clear_finished_environments();
        if let Err(error) = self.save() {
            tracing::error!(error = %ports::fault::Chain(&error), "failed to record a change");
        }
        self.notify_clients();
    }

    fn notify_clients(&self) {
        self.observed.send_replace(self.observation());
    }

    pub(super) fn observation(&self) -> Observation {
        observe(&self.record)
    }

    /// A reply with the current observation.
    pub(super) fn observation_reply(&self) -> KeeperReply {
        KeeperReply::Observed(Box::new(self.observation()))
    }

    pub(super) fn watch(&self) -> watch::Receiver<Observation> {
        self.observed.subscribe()
    }

    pub(super) fn log_limit(&self) -> Arc<AtomicU64> {
        self.log_limit.clone()
    }

    pub(super) fn log_limit_bytes(&self) -> u64 {
        self.log_limit.load(Ordering::Relaxed)
    }
}

/// Clears the recorded processes, whose pids are meaningless after a reboot.
fn after_reboot(record: &mut Record, boot: String) {
    record.boot = boot;
    record.service = None;
    for run in &mut record.migrations {
        if !matches!(run.stage, Stage::Ended(_)) {
            run.stage = Stage::Ended(Exit::Unknown);
        }
    }
}

/// Converts the record to an [`Observation`].
fn observe(record: &Record) -> Observation {
    let process = match &record.service {
        None => Process::Stopped,
        Some(service) => {
            let release = service.run.launch.release.clone();
            let fence = service.run.launch.fence;
            let restarts = service.restarts;
            match &service.run.stage {
                // Clients never see this stage: both a start and an adoption replace it before
                // publishing.
                Stage::Spawning { .. } => Process::Stopped,
                Stage::Running(identity) => Process::Running {
                    release,
                    fence,
                    pid: identity.pid,
                    restarts,
                    ready: service.notify.ready,
                    status: service.notify.status.clone(),
                    readiness_unknown: service.notify.readiness_unknown && !service.notify.ready,
                },
                Stage::Ended(exit) => {
                    let note = service.note.clone();
                    Process::Exited { release, fence, exit: *exit, restarts, note }
                }
            }
        }
    };
    let migration = record.migrations.last().map(|run| {
        let fence = run.launch.fence;
        let state = match &run.stage {
            Stage::Spawning { .. } => MigrationRun::Ended { fence, exit: Exit::Unknown },
            Stage::Running(identity) => MigrationRun::Running { fence, pid: identity.pid },
            Stage::Ended(exit) => MigrationRun::Ended { fence, exit: *exit },
        };
        (run.launch.release.clone(), state)
    });
    Observation {
        change_count: record.change_count,
        process,
        migration,
        fence: record.fence,
        beside: None,
        instances: Vec::new(),
    }
}

#[cfg(test)]
mod tests;
