//! Handles `sd_notify` messages: checks the sender, then records and publishes readiness and
//! status.

use std::{
    io,
    time::{Duration, Instant},
};

use ports::supervisor::{ExecOptions, Readiness};

use super::{
    notify::{NotifyMessage, NotifySocket},
    state::Keeper,
};
use crate::{
    logs::Writer,
    record::{NotifyState, Stage},
};

/// The delay before retrying a failed bind of the notify socket.
const REBIND_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between published status updates while the service is not ready.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The interval once the service is ready. Longer, because each update is written to disk.
const READY_STATUS_INTERVAL: Duration = Duration::from_secs(10);

impl Keeper {
    /// Returns the initial state for a starting service, and opens a notify socket if the service
    /// uses one.
    pub(super) fn prepare_notify(&mut self, options: &ExecOptions) -> io::Result<NotifyState> {
        self.rebind_at = None;
        self.publish_status_at = None;
        if options.readiness == Readiness::Up {
            self.notify_socket = None;
            return Ok(NotifyState::default());
        }
        // Use a new socket for each start, so that messages from the previous process are
        // discarded.
        let notify_socket = NotifySocket::open(&self.dir, options.account.as_ref(), &self.events)?;
        let socket = Some(notify_socket.name.clone());
        self.notify_socket = Some(notify_socket);
        Ok(NotifyState { ready: false, status: None, socket, readiness_unknown: false })
    }

    /// Resumes listening to an adopted service. Messages sent while no keeper was running are lost.
    pub(super) fn resume_notify(&mut self) {
        if let Some(service) = &mut self.record.service {
            service.notify.readiness_unknown =
                !service.notify.ready && service.notify.socket.is_some();
        }
        self.rebind_notify();
    }

    /// Handles all queued messages. Must run before reaping, because a reaped sender can no longer
    /// be identified.
    pub(super) fn drain_notifications(&mut self) {
        let messages = self.notify_socket.as_ref().map(NotifySocket::drain).unwrap_or_default();
        for (pid, notification) in messages {
            self.handle_notification(pid, notification);
        }
    }

    /// Binds an adopted service's notify socket, and schedules a retry if that fails.
    pub(super) fn rebind_notify(&mut self) {
        self.rebind_at = None;
        let Some(service) = &self.record.service else { return };
        let Some(name) = service
            .notify
            .socket
            .clone()
            .filter(|_| matches!(service.run.stage, Stage::Running(_)))
        else {
            return;
        };
        self.notify_socket = None;
        match NotifySocket::named(name, &self.events) {
            Ok(notify_socket) => self.notify_socket = Some(notify_socket),
            Err(error) => {
                tracing::warn!(%error, "failed to open the service's notify socket");
                self.rebind_at = Some(Instant::now() + REBIND_INTERVAL);
            }
        }
    }

    /// Records a notification if its sender belongs to the service.
    pub(super) fn handle_notification(&mut self, pid: u32, notification: NotifyMessage) {
        if !self.service.alive || !self.belongs_to_service(pid) {
            tracing::debug!(pid, word = ?notification, "ignored a notification from outside the service");
            return;
        }
        let Some(service) = &mut self.record.service else { return };
        let previous = service.notify.clone();
        if let Some(ready) = notification.ready {
            (service.notify.ready, service.notify.readiness_unknown) = (ready, false);
        }
        if let Some(status) = notification.status {
            service.notify.status = Some(status).filter(|status| !status.is_empty());
        }
        let ready = service.notify.ready;
        if ready != previous.ready {
            tracing::info!(pid, ready, "the service reported its readiness");
            self.publish_status_at = None;
            self.status_published_at = Instant::now();
            self.publish();
        } else if service.notify.status != previous.status && self.publish_status_at.is_none() {
            let pause = if ready { READY_STATUS_INTERVAL } else { STATUS_INTERVAL };
            self.publish_status_at = Some(Instant::now().max(self.status_published_at + pause));
        }
    }

    /// Publishes the latest status after the rate limit's delay.
    pub(super) fn publish_status(&mut self) {
        self.publish_status_at = None;
        self.status_published_at = Instant::now();
        self.publish();
    }

    fn belongs_to_service(&self, pid: u32) -> bool {
        let Some(leader) = self.leader(Writer::Service) else { return false };
        let migration = self
            .slot(Writer::Migration)
            .is_busy()
            .then(|| self.leader(Writer::Migration))
            .flatten();
        crate::processes::belongs(pid, leader, migration, std::process::id())
    }
}
