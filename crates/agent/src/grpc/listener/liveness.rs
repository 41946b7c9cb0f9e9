//! Detects that the remote end of a connection is gone.
//!
//! The server pings every connection, and closes those that stay silent. The exception is a
//! connection that carries an operator's `run` command: its client may merely be suspended
//! (Ctrl-Z), so the connection stays open for as long as the client's kernel responds. HTTP/2's own
//! ping timeout cannot make that exception, because it applies to the whole server.

use std::{
    io,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use socket2::{SockRef, TcpKeepalive};
use tokio::{
    net::TcpStream,
    task::JoinHandle,
    time::{Instant, Sleep, sleep},
};
use tonic::transport::server::TcpConnectInfo;
use tracing::debug;

/// The silence after which the server sends a ping, and also the time to answer it.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(5);
/// The remote machine counts as gone after this many unanswered TCP packets in a row, or about 25 s
/// of retransmissions.
const UNANSWERED_LIMIT: u32 = 7;

/// Makes the kernel probe an idle connection. HTTP/2 pings are not enough, because they stop while
/// one is unanswered.
///
/// `TCP_USER_TIMEOUT` is not set, because it also closes a connection whose suspended client has a
/// full buffer.
pub(super) fn enable_tcp_keepalive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(2 * PING_INTERVAL)
        .with_interval(PING_INTERVAL / 2)
        .with_retries(UNANSWERED_LIMIT);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Whether the client of a connection may be suspended.
#[derive(Clone, Default)]
pub(crate) struct Suspendable(Arc<AtomicBool>);

impl Suspendable {
    /// Allows the client to be suspended for the rest of the connection. This is not undone when
    /// the command ends, because the client may still have to read its last output and result.
    pub(crate) fn allow(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn is_allowed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Tracks how long one connection has been silent.
pub(super) struct Liveness {
    suspendable: Suspendable,
    tcp: TcpConnectInfo,
    /// `None` until the first bytes arrive, because pings only start after the HTTP/2 handshake.
    timer: Option<Pin<Box<Sleep>>>,
    /// The number of ping intervals without incoming data. Counting ticks instead of measuring
    /// time ensures that a pause of this process is not blamed on the remote end.
    silent_intervals: u32,
    /// Asks the kernel whether the remote machine is gone.
    lookup: Option<JoinHandle<bool>>,
}

impl Liveness {
    pub(super) fn new(suspendable: Suspendable, tcp: TcpConnectInfo) -> Self {
        Self { suspendable, tcp, timer: None, silent_intervals: 0, lookup: None }
    }

    /// Records that bytes have arrived.
    pub(super) fn record_activity(&mut self) {
        (self.silent_intervals, self.lookup) = (0, None);
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(PING_INTERVAL)));
        timer.as_mut().reset(Instant::now() + PING_INTERVAL);
    }

    /// Fails if the remote end is gone. Otherwise wakes the task when the next check is due.
    pub(super) fn check(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(timer) = &mut self.timer else { return Ok(()) };
        while timer.as_mut().poll(context).is_ready() {
            timer.as_mut().reset(Instant::now() + PING_INTERVAL);
            self.silent_intervals = self.silent_intervals.saturating_add(1);
            if self.silent_intervals > 1
                && self.suspendable.is_allowed()
                && let Some((local, peer)) = self.tcp.local_addr.zip(self.tcp.remote_addr)
            {
                let is_gone =
                    move || Some(UNANSWERED_LIMIT) <= host::checks::unanswered_packets(local, peer);
                self.lookup.get_or_insert_with(|| tokio::task::spawn_blocking(is_gone));
            }
        }
        let mut is_gone = self.silent_intervals > 1 && !self.suspendable.is_allowed();
        if let Some(Poll::Ready(result)) = self.lookup.as_mut().map(|it| Pin::new(it).poll(context))
        {
            self.lookup = None;
            is_gone |= result.unwrap_or(false);
        }
        if is_gone {
            debug!(address = ?self.tcp.remote_addr, "closing a connection that does not respond");
            return Err(io::ErrorKind::TimedOut.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use tokio::time::{advance, timeout};

    use super::*;

    fn connected(suspendable: &Suspendable) -> Liveness {
        let tcp = TcpConnectInfo { local_addr: None, remote_addr: None };
        let mut liveness = Liveness::new(suspendable.clone(), tcp);
        liveness.record_activity();
        liveness
    }

    async fn closes_within(liveness: &mut Liveness, seconds: u64) -> bool {
        let closed =
            poll_fn(|context| liveness.check(context).map_or(Poll::Ready(()), |()| Poll::Pending));
        timeout(Duration::from_secs(seconds), closed).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_closes_after_ping_timeout() {
        let mut liveness = connected(&Suspendable::default());
        assert!(!closes_within(&mut liveness, 9).await);
        liveness.record_activity();
        // This process is paused, and sends its ping only afterwards.
        advance(Duration::from_secs(60)).await;
        assert!(!closes_within(&mut liveness, 4).await);
        assert!(closes_within(&mut liveness, 2).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_stays_open_if_it_carries_a_command() {
        let suspendable = Suspendable::default();
        let mut liveness = connected(&suspendable);
        suspendable.allow();
        assert!(!closes_within(&mut liveness, 3600).await);
    }
}
