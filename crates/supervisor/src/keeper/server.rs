//! Serves client connections, with one task and one request per connection.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ports::supervisor::Observation;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream, unix::OwnedReadHalf},
    sync::{Semaphore, mpsc, oneshot, watch},
    time::timeout,
};

use super::state::Event;
use crate::protocol::{
    AnyHello, Hello, KeeperReply, KeeperRequest, LINE_LIMIT_BYTES, PARSE_REQUEST, VERSION, Welcome,
};

/// The maximum number of concurrent clients. Others wait in the listen backlog.
const MAX_CLIENTS: u32 = 64;
/// Timeout for reading each line from a client.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Counts connected clients.
#[derive(Debug, Clone)]
pub(super) struct ClientCount(Arc<Semaphore>);

impl Default for ClientCount {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_CLIENTS as usize)))
    }
}

impl ClientCount {
    pub(super) fn any(&self) -> bool {
        self.0.available_permits() < MAX_CLIENTS as usize
    }

    /// Waits up to `limit` for all connections to finish.
    pub(super) async fn wait_until_closed(&self, limit: Duration) {
        if timeout(limit, self.0.acquire_many(MAX_CLIENTS)).await.is_err() {
            tracing::warn!("a client did not read its reply");
        }
    }
}

/// A connection task's handle to the keeper.
#[derive(Debug, Clone)]
pub(super) struct Handler {
    events: mpsc::Sender<Event>,
    observed: watch::Receiver<Observation>,
    log_limit: Arc<AtomicU64>,
    program: PathBuf,
}

impl Handler {
    pub(super) fn new(
        events: mpsc::Sender<Event>,
        observed: watch::Receiver<Observation>,
        log_limit: Arc<AtomicU64>,
    ) -> Self {
        let program = std::fs::read_link("/proc/self/exe").unwrap_or_default();
        Self { events, observed, log_limit, program }
    }

    async fn handle(mut self, request: KeeperRequest) -> Option<KeeperReply> {
        match request {
            KeeperRequest::Observe => {
                Some(KeeperReply::Observed(Box::new(self.observed.borrow().clone())))
            }
            KeeperRequest::Changed { seen, wait } => {
                if let Ok(Err(_)) = timeout(
                    wait,
                    self.observed.wait_for(|observation| observation.change_count > seen),
                )
                .await
                {
                    return None;
                }
                Some(KeeperReply::Observed(Box::new(self.observed.borrow().clone())))
            }
            request => {
                let (reply, reply_rx) = oneshot::channel();
                self.events.send(Event::Request(request, reply)).await.ok()?;
                reply_rx.await.ok()
            }
        }
    }
}

/// Accepts and serves clients until the task is aborted.
pub(super) async fn serve(listener: UnixListener, handler: Handler, clients: ClientCount) {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "failed to accept a client");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(permit) = clients.0.clone().acquire_owned().await else { return };
        let handler = handler.clone();
        tokio::spawn(async move {
            if let Err(error) = serve_connection(handler, stream).await {
                tracing::debug!(%error, "a client left");
            }
            drop(permit);
        });
    }
}

async fn serve_connection(handler: Handler, stream: UnixStream) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut read = BufReader::new(read);
    let hello = timeout(READ_TIMEOUT, read_line(&mut read)).await??;
    let offered = serde_json::from_slice::<AnyHello>(&hello)?.version;
    if offered != VERSION {
        return write_message(&mut write, &Welcome::Refused { offered, supported: VERSION }).await;
    }
    let hello: Hello = serde_json::from_slice(&hello)?;
    handler.log_limit.store(hello.log_limit_bytes, Ordering::Relaxed);
    let welcome = Welcome::Ready {
        version: VERSION,
        pid: std::process::id(),
        program: handler.program.clone(),
    };
    write_message(&mut write, &welcome).await?;
    let request = timeout(READ_TIMEOUT, read_line(&mut read)).await??;
    let reply = match serde_json::from_slice(&request) {
        // A disconnect cancels the wait for the reply, but the keeper still executes a queued
        // request.
        Ok(request) => tokio::select! {
            reply = handler.handle(request) => reply,
            _ = read.read_u8() => return Ok(()),
        },
        Err(source) => Some(KeeperReply::Fault {
            permanent: true,
            attempted: PARSE_REQUEST.to_owned(),
            problem: source.to_string(),
        }),
    };
    match reply {
        Some(reply) => write_message(&mut write, &reply).await,
        None => Ok(()),
    }
}

async fn read_line(read: &mut BufReader<OwnedReadHalf>) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    read.take(LINE_LIMIT_BYTES).read_until(b'\n', &mut line).await?;
    if line.ends_with(b"\n") { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}

async fn write_message(
    write: &mut (impl AsyncWriteExt + Unpin),
    message: &impl serde::Serialize,
) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    write.write_all(&line).await
}
