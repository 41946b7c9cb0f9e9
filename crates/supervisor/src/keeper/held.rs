//! The listening socket that outlasts a service's processes: between two of them, clients wait in the kernel's queue.
//!
//! It is in no record. When the keeper ends, the service keeps its own copy, and the next keeper listens anew at the next start.

use std::{
    io,
    net::{SocketAddr, TcpListener},
    os::fd::OwnedFd,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

use nix::sys::socket::{Backlog, listen};

/// How long it is held while nothing runs. Clients of a host that stays out are better refused.
const UNUSED_LIMIT: Duration = Duration::from_secs(20);
/// Hands standard input on as `sd_listen_fds` expects it. The pid is known only after the fork, where code of ours would be `unsafe`.
const HAND_OVER: &str = r#"export LISTEN_FDS=1 LISTEN_PID=$$; exec "$0" "$@" 3<&0 </dev/null"#;

/// The socket of a service, if it is to have one.
#[derive(Debug, Default)]
pub(super) struct HeldSocket {
    listener: Option<(SocketAddr, TcpListener)>,
    closes_at: Option<Instant>,
}

impl HeldSocket {
    /// A copy of the socket at `address`, for a process that is about to start. A socket at any other address is closed.
    pub(super) fn lend(&mut self, address: Option<SocketAddr>) -> io::Result<Option<OwnedFd>> {
        self.listener.take_if(|(held, _)| Some(*held) != address);
        let Some(address) = address else { return Ok(None) };
        let copy = self.copy(address);
        copy.map(Some).map_err(|error| io::Error::new(error.kind(), format!("listen on {address}: {error}")))
    }

    fn copy(&mut self, address: SocketAddr) -> io::Result<OwnedFd> {
        let (_, listener) = match &mut self.listener {
            Some(held) => held,
            none => none.insert((address, TcpListener::bind(address)?)),
        };
        // Both belong to the socket and not to a copy, so the last process may have changed them.
        listen(listener, Backlog::MAXALLOWABLE)?;
        listener.set_nonblocking(true)?;
        Ok(listener.try_clone()?.into())
    }

    /// Closes it once no process has used it for long.
    pub(super) fn expire(&mut self, is_used: bool, now: Instant) {
        if is_used || self.listener.is_none() {
            self.closes_at = None;
        } else if *self.closes_at.get_or_insert(now + UNUSED_LIMIT) <= now {
            *self = Self::default();
        }
    }

    /// When [`Self::expire`] has something to do.
    pub(super) fn due(&self) -> Option<Instant> {
        self.closes_at
    }
}

/// Runs `program` with the command's standard input as its file 3.
pub(super) fn command(program: &Path) -> Command {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", HAND_OVER]).arg(program);
    command
}
