//! Holds a service's listening socket across restarts, so that clients wait in the backlog instead
//! of being refused.
//!
//! The socket is not part of the record. If the keeper exits, the service keeps its own descriptor,
//! and the next keeper binds again at the next start.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    time::{Duration, Instant},
};

use nix::sys::socket::{Backlog, listen};

/// How long the socket stays open without a process. After that, refusing clients is better than
/// letting them wait.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Runs the program that follows with stdin as descriptor 3, for `sd_listen_fds`. A shell sets
/// `LISTEN_PID`, because `pre_exec` would be `unsafe`.
pub(super) const WRAPPER: [&str; 3] =
    ["/bin/sh", "-c", r#"export LISTEN_FDS=1 LISTEN_PID=$$; exec "$0" "$@" 3<&0 </dev/null"#];

/// The service's listening socket, if one is configured.
#[derive(Debug, Default)]
pub(super) struct HeldSocket {
    listener: Option<(SocketAddr, TcpListener)>,
    closes_at: Option<Instant>,
}

impl HeldSocket {
    /// Duplicates the socket at `address` for a new process, binding it if needed. Closes a socket
    /// at any other address.
    pub(super) fn fd_for_child(
        &mut self,
        address: Option<SocketAddr>,
    ) -> io::Result<Option<OwnedFd>> {
        self.listener.take_if(|(bound_address, _)| Some(*bound_address) != address);
        let Some(address) = address else { return Ok(None) };
        let copy = self.copy(address);
        copy.map(Some)
            .map_err(|error| io::Error::new(error.kind(), format!("listen on {address}: {error}")))
    }

    fn copy(&mut self, address: SocketAddr) -> io::Result<OwnedFd> {
        let (_, listener) = match &mut self.listener {
            Some(bound) => bound,
            none => none.insert((address, TcpListener::bind(address)?)),
        };
        // Duplicates share these settings, so the previous process may have changed them.
        listen(listener, Backlog::MAXALLOWABLE)?;
        listener.set_nonblocking(true)?;
        Ok(listener.try_clone()?.into())
    }

    /// Closes the socket once it has been unused for [`IDLE_TIMEOUT`].
    pub(super) fn expire(&mut self, is_used: bool, now: Instant) {
        if is_used || self.listener.is_none() {
            self.closes_at = None;
        } else if *self.closes_at.get_or_insert(now + IDLE_TIMEOUT) <= now {
            *self = Self::default();
        }
    }

    /// The time at which [`Self::expire`] must next be called.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.closes_at
    }
}
