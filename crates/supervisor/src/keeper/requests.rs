//! The keeper's request handlers. The keeper is the parent process of a service and its migration.
//!
//! Both locks are enforced here for the last time. A request to start or stop a program carries the
//! fence of its lock, and the keeper refuses a fence that is older than the newest on its disk. The
//! two locks have separate fences: `Writer::Service` selects that of the upgrade lock, and
//! `Writer::Migration` that of the migration lock.

use std::{
    io,
    time::{Duration, Instant},
};

use model::Fence;
use ports::{
    fault::Chain,
    supervisor::{KillMode, Launch, StopSignal},
};
use rustix::process::Signal;
use tokio::sync::oneshot;

use super::{held_socket::HeldSocket, state::Keeper};
use crate::{
    logs::Writer,
    processes,
    protocol::{KeeperReply, KeeperRequest},
    record::{NotifyState, Run, ServiceRecord, Stage},
};

/// The maximum grace period of a stop.
const MAX_GRACE: Duration = Duration::from_secs(24 * 60 * 60);

impl Keeper {
    /// Handles a request. The reply to a stop is deferred until all processes have exited.
    pub(super) async fn handle_request(
        &mut self,
        request: KeeperRequest,
        reply: oneshot::Sender<KeeperReply>,
    ) {
        let answer = match request {
            KeeperRequest::Start(launch) | KeeperRequest::StartWithOptions(launch) => {
                self.start(*launch, false).await
            }
            KeeperRequest::Rescue(launch) => self.rescue(*launch).await,
            KeeperRequest::CloseSocket => {
                self.socket = HeldSocket::default();
                Ok(self.observation_reply())
            }
            KeeperRequest::KeepRunning { fence, auto_restart } => {
                self.keep_running(fence, auto_restart)
            }
            KeeperRequest::Migrate(launch) | KeeperRequest::MigrateWithOptions(launch) => {
                self.migrate(*launch).await
            }
            KeeperRequest::Stop { fence, grace } => {
                return self.stop(Writer::Service, fence, grace, reply).await;
            }
            KeeperRequest::StopMigration { fence, grace } => {
                return self.stop(Writer::Migration, fence, grace, reply).await;
            }
            KeeperRequest::Quit { grace } => return self.quit(grace, reply).await,
            KeeperRequest::Tail { fence, migration, limit } => {
                let writer = if migration { Writer::Migration } else { Writer::Service };
                let read = self.logs.tail(writer, fence, limit);
                read.map(KeeperReply::Tail)
                    .map_err(|e| KeeperReply::fault(format!("read the log of {fence}"), &e))
            }
            KeeperRequest::Retire => self.retire(),
            // The connection task normally serves these two requests itself.
            KeeperRequest::Observe | KeeperRequest::Changed { .. } => Ok(self.observation_reply()),
        };
        // A client that has disconnected will retry.
        let _ = reply.send(answer.unwrap_or_else(|refusal| refusal));
    }

    /// Starts the release that was serving before a reboot. Does nothing if the record already has
    /// a service.
    async fn rescue(&mut self, launch: Launch) -> Result<KeeperReply, KeeperReply> {
        if self.record.service.is_some() {
            return Ok(self.observation_reply());
        }
        self.start(launch, true).await
    }

    /// Starts the service. A repeated request for the running process changes nothing.
    async fn start(
        &mut self,
        mut launch: Launch,
        is_rescue: bool,
    ) -> Result<KeeperReply, KeeperReply> {
        self.check_fence(Writer::Service, launch.fence)?;
        self.check_not_exiting(&launch)?;
        if let Some(reply) = self.check_running(Writer::Service, &launch)? {
            return Ok(reply);
        }

        self.kill_remaining(Writer::Service)
            .await
            .map_err(|e| KeeperReply::fault("clear what an earlier process left", &e))?;
        self.service.reset_backoff();
        // The fence is persisted with the run, before the program starts.
        *self.newest_fence(Writer::Service) = Some(launch.fence);
        let kill_mode = std::mem::take(&mut launch.options.kill_mode);
        let run = Run { launch, stage: Stage::Spawning { session: 0, ticks: 0 } };
        let before = self.record.service.replace(ServiceRecord {
            run,
            auto_restart: is_rescue,
            restarts: 0,
            notify: NotifyState::default(),
            note: None,
            kill_mode,
        });

        let started = self.start_run(Writer::Service);
        if let Err(refusal) = &started {
            // A failed exec leaves the service stopped. Any other fault restores the previous
            // state.
            self.record.service =
                if matches!(refusal, KeeperReply::Exec { .. }) { None } else { before };
            if self.record.service.as_ref().is_some_and(|service| service.auto_restart) {
                self.service.schedule_restart(Instant::now());
            }
        }
        self.publish();
        started.map(|_| self.observation_reply())
    }

    /// Starts a migration at most once per fence (P2). The run is on disk before the program
    /// starts, so a repeated request gets that run's state, even after a crash.
    async fn migrate(&mut self, launch: Launch) -> Result<KeeperReply, KeeperReply> {
        self.check_fence(Writer::Migration, launch.fence)?;
        if let Some(reply) = self.check_running(Writer::Migration, &launch)? {
            return Ok(reply);
        }
        if let Some(last) =
            self.run(Writer::Migration).filter(|last| last.launch.fence == launch.fence)
        {
            if last.launch.release == launch.release {
                return Ok(self.observation_reply());
            }
            return Err(KeeperReply::Occupied {
                release: last.launch.release.clone(),
                fence: launch.fence,
            });
        }

        self.check_not_exiting(&launch)?;
        self.kill_remaining(Writer::Migration)
            .await
            .map_err(|e| KeeperReply::fault("clear what an earlier process left", &e))?;
        // The fence is persisted with the run, before the program starts.
        *self.newest_fence(Writer::Migration) = Some(launch.fence);
        let before = self.record.migrations.clone();
        self.record.push_migration(Run { launch, stage: Stage::Spawning { session: 0, ticks: 0 } });

        let started = self.start_run(Writer::Migration);
        if started.is_err() {
            self.record.migrations = before;
        }
        self.publish();
        started.map(|_| self.observation_reply())
    }

    /// Sets whether the keeper restarts the service when it exits.
    fn keep_running(
        &mut self,
        fence: Fence,
        auto_restart: bool,
    ) -> Result<KeeperReply, KeeperReply> {
        self.check_fence(Writer::Service, fence)?;
        let Some(service) = &mut self.record.service else {
            self.accept_fence(Writer::Service, fence)?;
            return Ok(self.observation_reply());
        };
        let previous_auto_restart = std::mem::replace(&mut service.auto_restart, auto_restart);
        let ended = matches!(service.run.stage, Stage::Ended(_));
        if let Err(refusal) = self.accept_fence(Writer::Service, fence) {
            if let Some(service) = &mut self.record.service {
                service.auto_restart = previous_auto_restart;
            }
            return Err(refusal);
        }
        if !auto_restart {
            self.service.restart_at = None;
        } else if ended && self.service.restart_at.is_none() {
            self.service.schedule_restart(Instant::now());
        }
        Ok(self.observation_reply())
    }

    async fn stop(
        &mut self,
        writer: Writer,
        fence: Fence,
        grace: Duration,
        reply: oneshot::Sender<KeeperReply>,
    ) {
        let accepted =
            self.check_fence(writer, fence).and_then(|()| self.forbid_restart(writer, fence));
        match accepted {
            Ok(()) => self.stop_now(writer, grace, Some(reply)).await,
            Err(refusal) => drop(reply.send(refusal)),
        }
    }

    /// Turns off automatic restarts, and persists that with the fence. A stop calls this before
    /// its first signal, so that the next keeper does not restart the service if this one dies.
    fn forbid_restart(&mut self, writer: Writer, fence: Fence) -> Result<(), KeeperReply> {
        if writer == Writer::Service
            && let Some(service) = &mut self.record.service
        {
            service.auto_restart = false;
            self.service.restart_at = None;
        }
        self.accept_fence(writer, fence)
    }

    /// Sends the stop signal, and schedules SIGKILL after `grace`. If a stop is in progress, the
    /// earlier deadline wins.
    pub(super) async fn stop_now(
        &mut self,
        writer: Writer,
        grace: Duration,
        reply: Option<oneshot::Sender<KeeperReply>>,
    ) {
        let deadline = Instant::now() + grace.min(MAX_GRACE);
        let slot = self.slot_mut(writer);
        if let Some(stopping) = &mut slot.stopping {
            stopping.deadline = stopping.deadline.min(deadline);
            stopping.waiting.extend(reply);
            return;
        }

        if slot.alive {
            slot.begin_stop(deadline, reply);
            if let Err(error) = self.send_stop_signal(writer) {
                tracing::warn!(%error, ?writer, "failed to send the stop signal");
            }
            return;
        }

        if let Err(error) = self.kill_remaining(writer).await {
            send_reply(reply, KeeperReply::fault("clear what an earlier process left", &error));
            return;
        }
        if writer == Writer::Service && self.record.service.take().is_some() {
            self.service.reset_backoff();
            self.publish();
        }
        send_reply(reply, self.observation_reply());
    }

    /// With `KillMode::Mixed`, signals only the main process while it is alive. Otherwise signals
    /// all remaining processes.
    pub(super) fn send_stop_signal(&self, writer: Writer) -> io::Result<()> {
        let signal = self
            .run(writer)
            .map_or(Signal::TERM, |run| signal_number(run.launch.options.stop_signal));
        let slot = self.slot(writer);
        let only_main = slot.alive && self.kill_mode(writer) == KillMode::Mixed;
        match slot.identity {
            Some(main) if only_main => processes::signal(main, signal),
            _ => self.signal(writer, signal).map(drop),
        }
    }

    pub(super) fn kill_mode(&self, writer: Writer) -> KillMode {
        match (writer, &self.record.service) {
            (Writer::Service, Some(service)) => service.kill_mode,
            (Writer::Service, None) | (Writer::Migration, _) => KillMode::default(),
        }
    }

    async fn quit(&mut self, grace: Duration, reply: oneshot::Sender<KeeperReply>) {
        self.quit_waiters.push(reply);
        if let Some(service) = &mut self.record.service {
            service.auto_restart = false;
            self.service.restart_at = None;
            if let Err(error) = self.save() {
                tracing::error!(error = %Chain(&error), "record that the service is stopped");
            }
        }
        self.stop_now(Writer::Service, grace, None).await;
        self.stop_now(Writer::Migration, grace, None).await;
    }

    fn retire(&mut self) -> Result<KeeperReply, KeeperReply> {
        for writer in [Writer::Service, Writer::Migration] {
            if let Some(run) = self.run(writer)
                && self.slot(writer).is_busy()
            {
                return Err(KeeperReply::Occupied {
                    release: run.launch.release.clone(),
                    fence: run.launch.fence,
                });
            }
        }
        self.exiting = true;
        Ok(KeeperReply::Leaving)
    }

    /// Returns the current state if this launch is already running, or `Occupied` if a different
    /// one is.
    fn check_running(
        &self,
        writer: Writer,
        launch: &Launch,
    ) -> Result<Option<KeeperReply>, KeeperReply> {
        let Some(run) = self.run(writer) else { return Ok(None) };
        if !self.slot(writer).is_busy() {
            return Ok(None);
        }
        let same = (run.launch.fence, &run.launch.release) == (launch.fence, &launch.release);
        if same && self.slot(writer).stopping.is_none() {
            return Ok(Some(self.observation_reply()));
        }
        Err(KeeperReply::Occupied { release: run.launch.release.clone(), fence: run.launch.fence })
    }

    /// Refuses to start anything in a keeper that is about to exit.
    fn check_not_exiting(&self, launch: &Launch) -> Result<(), KeeperReply> {
        if self.quit_waiters.is_empty() && !self.exiting {
            return Ok(());
        }
        Err(KeeperReply::fault(
            format!("start {}", launch.program.display()),
            &io::Error::other("the supervisor is about to exit"),
        ))
    }

    fn newest_fence(&mut self, writer: Writer) -> &mut Option<Fence> {
        match writer {
            Writer::Service => &mut self.record.fence,
            Writer::Migration => &mut self.record.migration_fence,
        }
    }

    /// Refuses a fence older than the newest.
    fn check_fence(&mut self, writer: Writer, offered: Fence) -> Result<(), KeeperReply> {
        match *self.newest_fence(writer) {
            Some(newest) if offered < newest => Err(KeeperReply::Stale { offered, newest }),
            _ => Ok(()),
        }
    }

    /// Persists `fence` as the newest one. A handler calls this before it acts on the request.
    fn accept_fence(&mut self, writer: Writer, fence: Fence) -> Result<(), KeeperReply> {
        let before = self.newest_fence(writer).replace(fence);
        self.save().map_err(|error| {
            *self.newest_fence(writer) = before;
            KeeperReply::fault(format!("accept fence {fence}"), &error)
        })
    }
}

pub(crate) fn signal_number(signal: StopSignal) -> Signal {
    match signal {
        StopSignal::Hup => Signal::HUP,
        StopSignal::Int => Signal::INT,
        StopSignal::Quit => Signal::QUIT,
        StopSignal::Term => Signal::TERM,
        StopSignal::Usr1 => Signal::USR1,
        StopSignal::Usr2 => Signal::USR2,
        StopSignal::Winch => Signal::WINCH,
    }
}

/// Sends a reply, and ignores an error: a client that has disconnected will retry.
fn send_reply(reply: Option<oneshot::Sender<KeeperReply>>, message: KeeperReply) {
    if let Some(reply) = reply {
        let _ = reply.send(message);
    }
}
