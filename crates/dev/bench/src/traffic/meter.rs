//! A TCP proxy that counts bytes and non-empty HTTP/2 DATA frames.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use anyhow::{Context, Result};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
};

/// The length of the HTTP/2 client preface, which precedes the frames.
const PREFACE_BYTES: usize = 24;
/// The length of a frame header.
const HEADER_BYTES: usize = 9;
/// The type of a frame that carries data.
const DATA: u8 = 0;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Count {
    pub(super) bytes: f64,
    pub(super) messages: f64,
}

impl Count {
    pub(super) fn since(self, before: Self) -> Self {
        Self { bytes: self.bytes - before.bytes, messages: self.messages - before.messages }
    }

    pub(super) fn divided_by(self, divisor: f64) -> Self {
        Self { bytes: self.bytes / divisor, messages: self.messages / divisor }
    }
}

#[derive(Debug, Default)]
struct Totals {
    bytes: AtomicU64,
    messages: AtomicU64,
}

/// Counts the traffic of all proxied connections. Dropping it closes them.
#[derive(Debug, Default)]
pub(super) struct Meter {
    totals: Arc<Totals>,
    listening: std::sync::Mutex<JoinSet<()>>,
}

impl Meter {
    /// Proxies connections from `from` to `to`.
    pub(super) async fn start_proxy(&self, from: SocketAddr, to: SocketAddr) -> Result<()> {
        let listener =
            TcpListener::bind(from).await.with_context(|| format!("listen on {from}"))?;
        let totals = self.totals.clone();
        let mut listening =
            self.listening.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        listening.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn(proxy(stream, to, totals.clone()));
                while connections.try_join_next().is_some() {}
            }
        });
        Ok(())
    }

    /// The totals so far.
    #[allow(clippy::cast_precision_loss, reason = "the counters fit in an f64")]
    pub(super) fn count(&self) -> Count {
        let Totals { bytes, messages } = &*self.totals;
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed) as f64;
        Count { bytes: read(bytes), messages: read(messages) }
    }
}

async fn proxy(client: TcpStream, to: SocketAddr, totals: Arc<Totals>) {
    // If the agent is not listening yet, the client sees a closed connection and retries.
    let Ok(server) = TcpStream::connect(to).await else { return };
    if client.set_nodelay(true).is_err() || server.set_nodelay(true).is_err() {
        return;
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // Close both directions when either ends.
    tokio::select! {
        () = copy(from_client, to_server, Frames::after(PREFACE_BYTES), &totals) => (),
        () = copy(from_server, to_client, Frames::after(0), &totals) => (),
    }
}

async fn copy(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut frames: Frames,
    totals: &Totals,
) {
    let mut buffer = vec![0; 16 * 1024];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        totals.bytes.fetch_add(length as u64, Ordering::Relaxed);
        totals.messages.fetch_add(frames.messages(&buffer[..length]), Ordering::Relaxed);
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// Finds frames in one direction of a connection.
#[derive(Debug)]
struct Frames {
    /// Bytes until the next frame begins.
    skip: usize,
    header: Vec<u8>,
}

impl Frames {
    fn after(skip: usize) -> Self {
        Self { skip, header: Vec::with_capacity(HEADER_BYTES) }
    }

    /// Counts the non-empty DATA frames whose header ends in `bytes`.
    fn messages(&mut self, mut bytes: &[u8]) -> u64 {
        let mut count = 0;
        while !bytes.is_empty() {
            let skipped = self.skip.min(bytes.len());
            self.skip -= skipped;
            bytes = &bytes[skipped..];
            let taken = (HEADER_BYTES - self.header.len()).min(bytes.len());
            self.header.extend_from_slice(&bytes[..taken]);
            bytes = &bytes[taken..];
            if let &[a, b, c, kind, ..] = &self.header[..]
                && self.header.len() == HEADER_BYTES
            {
                self.skip = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
                count += u64::from(kind == DATA && self.skip > 0);
                self.header.clear();
            }
        }
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frame(kind: u8, length: u8) -> Vec<u8> {
        [vec![0, 0, length, kind, 0, 0, 0, 0, 1], vec![7; usize::from(length)]].concat()
    }

    #[test]
    fn message_count_is_independent_of_chunk_size() {
        let stream = [
            vec![1; PREFACE_BYTES],
            frame(4, 18),
            frame(1, 30),
            frame(0, 200),
            frame(0, 0),
            frame(0, 5),
        ]
        .concat();
        for chunk_size in 1..stream.len() {
            let mut frames = Frames::after(PREFACE_BYTES);
            let count: u64 = stream.chunks(chunk_size).map(|part| frames.messages(part)).sum();
            assert_eq!(count, 2, "cut into pieces of {chunk_size}");
        }
    }
}
