//! Accepts connections, and limits their number so that the agent always has file descriptors for
//! its own work.

use std::{
    fs, io, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc,
    time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    net::{TcpListener, UnixListener},
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tracing::warn;

use super::{
    connection::{Acceptor, Connection},
    liveness,
};

/// File descriptors reserved for the agent's state, its keepers and its outgoing calls.
const RESERVED_FILES: u64 = 256;
/// Lower and upper bound of the connection limit.
const CONNECTION_LIMIT_RANGE: (u64, u64) = (64, 16_384);
/// The highest open file limit that the agent requests.
const MAX_OPEN_FILES: u64 = 65_536;
/// The limit of concurrent connections on the Unix socket.
const MAX_LOCAL_CONNECTIONS: usize = 64;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Raises this process's open file limit as far as allowed. Returns the previous limit, which child
/// processes must get.
pub(crate) fn raise_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let before = current?;
    let wanted = maximum.map_or(MAX_OPEN_FILES, |hard_limit| hard_limit.min(MAX_OPEN_FILES));
    if before < wanted
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        warn!(%error, before, wanted, "cannot raise the open file limit");
    }
    Some(before)
}

/// Undoes [`raise_open_files`] before the agent re-executes itself, so that the new agent's child
/// processes get the original limit.
pub(crate) fn lower_open_files(before: Option<u64>) {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Some(before) = before
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(before), maximum })
    {
        warn!(%error, before, "cannot restore the open file limit");
    }
}

/// Binds the address without accepting connections yet.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Binds the Unix socket, which only the agent's user and root can open. Removes a socket left by
/// an earlier run.
pub(crate) fn bind_local(path: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => (),
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Accepts connections until the returned stream is dropped.
pub(crate) fn accept(
    listener: TcpListener,
    local: Option<UnixListener>,
    acceptor: Acceptor,
) -> impl Stream<Item = io::Result<Connection>> {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(MAX_OPEN_FILES);
    let limit = files
        .saturating_sub(RESERVED_FILES)
        .clamp(CONNECTION_LIMIT_RANGE.0, CONNECTION_LIMIT_RANGE.1);
    let permits =
        Arc::new(Semaphore::new(usize::try_from(limit).unwrap_or(Semaphore::MAX_PERMITS)));
    let (sender, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        tokio::select! {
            () = sender.closed() => (),
            () = accept_tcp(&listener, &acceptor, permits, &sender) => (),
            () = accept_local(local, &acceptor, &sender) => (),
        }
    });
    ReceiverStream::new(stream)
}

type ConnectionSender = mpsc::Sender<io::Result<Connection>>;

async fn accept_tcp(
    listener: &TcpListener,
    acceptor: &Acceptor,
    permits: Arc<Semaphore>,
    sender: &ConnectionSender,
) {
    let mut has_warned = false;
    loop {
        if permits.available_permits() == 0 && !std::mem::replace(&mut has_warned, true) {
            warn!("the connection limit is reached; new connections wait until one closes");
        }
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // Without a pause, a persistent error would cause a busy loop.
                warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        // If the connection is already closed, its first use reports that.
        let _ = stream.set_nodelay(true).and_then(|()| liveness::enable_tcp_keepalive(&stream));
        // A handshake waits for the remote end, and must not block other connections.
        let acceptor = acceptor.clone();
        let sender = sender.clone();
        tokio::spawn(async move {
            if let Some(connection) = acceptor.receive(stream, permit).await {
                let _ = sender.send(Ok(connection)).await;
            }
        });
    }
}

/// The Unix socket has its own limit, so that the host's administrator can connect while TCP
/// connections are exhausted.
async fn accept_local(
    listener: Option<UnixListener>,
    acceptor: &Acceptor,
    sender: &ConnectionSender,
) {
    let Some(listener) = listener else { return std::future::pending().await };
    let permits = Arc::new(Semaphore::new(MAX_LOCAL_CONNECTIONS));
    loop {
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let _ = sender.send(Ok(acceptor.receive_local(stream, permit))).await;
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection on the Unix socket");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}
