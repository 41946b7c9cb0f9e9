//! Handles `sd_notify` messages: checks the sender, then records and publishes readiness and status.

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
    record::{Said, Stage},
};

/// The delay before retrying a failed bind of the notify socket.
const LISTEN_AGAIN: Duration = Duration::from_secs(1);
/// The minimum interval between published status updates while the service is not ready.
const STATUS_PAUSE: Duration = Duration::from_secs(1);
/// The interval once the service is ready. Longer, because each update is written to disk.
const READY_STATUS_PAUSE: Duration = Duration::from_secs(10);

impl Keeper {
    /// Returns the initial state for a starting service, and opens a notify socket if the service uses one.
    pub(super) fn before_a_word(&mut self, manner: &ExecOptions) -> io::Result<Said> {
        self.listen_again = None;
        self.tell_at = None;
        if manner.readiness == Readiness::Up {
            self.ears = None;
            return Ok(Said::default());
        }
        // Use a new socket for each start, so that messages from the previous process are discarded.
        let ears = NotifySocket::open(&self.dir, manner.account.as_ref(), &self.events)?;
        let socket = Some(ears.name.clone());
        self.ears = Some(ears);
        Ok(Said { ready: false, status: None, socket, unheard: false })
    }

    /// Resumes listening to an adopted service. Messages sent while no keeper was running are lost.
    pub(super) fn listen_again_to(&mut self) {
        if let Some(service) = &mut self.record.service {
            service.said.unheard = !service.said.ready && service.said.socket.is_some();
        }
        self.listen_on();
    }

    /// Handles all queued messages. Must run before reaping, because a reaped sender can no longer be identified.
    pub(super) fn hear_out(&mut self) {
        let said = self.ears.as_ref().map(NotifySocket::waiting).unwrap_or_default();
        for (pid, word) in said {
            self.heard(pid, word);
        }
    }

    /// Binds an adopted service's notify socket, and schedules a retry if that fails.
    pub(super) fn listen_on(&mut self) {
        self.listen_again = None;
        let Some(service) = &self.record.service else { return };
        let Some(name) =
            service.said.socket.clone().filter(|_| matches!(service.run.stage, Stage::Running(_)))
        else {
            return;
        };
        self.ears = None;
        match NotifySocket::named(name, &self.events) {
            Ok(ears) => self.ears = Some(ears),
            Err(error) => {
                tracing::warn!(%error, "failed to open the service's notify socket");
                self.listen_again = Some(Instant::now() + LISTEN_AGAIN);
            }
        }
    }

    /// Records a notification if its sender belongs to the service.
    pub(super) fn heard(&mut self, pid: u32, word: NotifyMessage) {
        if !self.service.alive || !self.is_of_service(pid) {
            tracing::debug!(pid, ?word, "somebody else said");
            return;
        }
        let Some(service) = &mut self.record.service else { return };
        let was = service.said.clone();
        if let Some(ready) = word.ready {
            (service.said.ready, service.said.unheard) = (ready, false);
        }
        if let Some(status) = word.status {
            service.said.status = Some(status).filter(|status| !status.is_empty());
        }
        let ready = service.said.ready;
        if ready != was.ready {
            tracing::info!(pid, ready, "the service reported its readiness");
            self.tell_at = None;
            self.told = Instant::now();
            self.publish();
        } else if service.said.status != was.status && self.tell_at.is_none() {
            let pause = if ready { READY_STATUS_PAUSE } else { STATUS_PAUSE };
            self.tell_at = Some(Instant::now().max(self.told + pause));
        }
    }

    /// Publishes the latest status after the rate limit's delay.
    pub(super) fn tell_status(&mut self) {
        self.tell_at = None;
        self.told = Instant::now();
        self.publish();
    }

    fn is_of_service(&self, pid: u32) -> bool {
        let Some(head) = self.head(Writer::Service) else { return false };
        let beside = self.lane(Writer::Migration).is_busy().then(|| self.head(Writer::Migration)).flatten();
        crate::processes::belongs(pid, head, beside, std::process::id())
    }
}
