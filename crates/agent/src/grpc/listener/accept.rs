//! Connections from others, so many at a time that this agent always has files left for its own work.

use std::{
    fs, io, net::SocketAddr, os::unix::fs::PermissionsExt as _, path::Path, sync::Arc, time::Duration,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::{
    net::{TcpListener, UnixListener},
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tracing::warn;

use super::connection::{Connection, Reception};

/// Files that this agent keeps for itself: its state, its keepers, its calls to others.
const OWN_FILES: u64 = 256;
/// Least and most connections at a time.
const CONNECTIONS: (u64, u64) = (64, 16_384);
/// Most files that an agent asks for.
const FILES_WANTED: u64 = 65_536;
/// Most connections at a time by the socket.
const LOCAL: usize = 64;
/// Pause after a connection could not be taken.
const PAUSE: Duration = Duration::from_millis(100);

/// Raises this process's limit of open files as far as it may. Returns what it was before: whatever it starts is to have that.
pub(crate) fn raise_open_files() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let before = current?;
    let wanted = maximum.map_or(FILES_WANTED, |most| most.min(FILES_WANTED));
    if before < wanted
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        warn!(%error, before, wanted, "raise the limit of open files");
    }
    Some(before)
}

/// Takes back what [`raise_open_files`] did, before this process becomes another run of the agent: what that one starts is to have the limit
/// that this one was given.
pub(crate) fn lower_open_files(before: Option<u64>) {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    if let Some(before) = before
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(before), maximum })
    {
        warn!(%error, before, "lower the limit of open files");
    }
}

/// Takes the address; nothing is taken from it yet.
///
/// # Errors
/// It is taken, or is not this machine's.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Takes the socket that only this agent's user and root can open. One that an earlier run left is removed.
///
/// # Errors
/// It cannot be made there.
pub(crate) fn bind_local(path: &Path) -> io::Result<UnixListener> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => (),
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Takes connections until nobody wants them any more.
pub(crate) fn accept(
    listener: TcpListener,
    local: Option<UnixListener>,
    reception: Reception,
) -> impl Stream<Item = io::Result<Connection>> {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(FILES_WANTED);
    let room = files.saturating_sub(OWN_FILES).clamp(CONNECTIONS.0, CONNECTIONS.1);
    let room = Arc::new(Semaphore::new(usize::try_from(room).unwrap_or(Semaphore::MAX_PERMITS)));
    let (taken, stream) = mpsc::channel(1);
    tokio::spawn(async move {
        tokio::select! {
            () = taken.closed() => (),
            () = take(&listener, &reception, room, &taken) => (),
            () = take_local(local, &reception, &taken) => (),
        }
    });
    ReceiverStream::new(stream)
}

type Taken = mpsc::Sender<io::Result<Connection>>;

async fn take(listener: &TcpListener, reception: &Reception, room: Arc<Semaphore>, taken: &Taken) {
    let mut told = false;
    loop {
        if room.available_permits() == 0 && !std::mem::replace(&mut told, true) {
            warn!("as many connections are open as this agent takes; others wait until one of them ends");
        }
        let Ok(room) = room.clone().acquire_owned().await else { return };
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                // Without a pause, one that stays would take all the time there is.
                warn!(%error, "take a connection");
                sleep(PAUSE).await;
                continue;
            }
        };
        // One that is gone already is told by its first use.
        let _ = stream.set_nodelay(true);
        // A handshake waits for its other end, and nobody else waits for that.
        let (reception, taken) = (reception.clone(), taken.clone());
        tokio::spawn(async move {
            if let Some(connection) = reception.receive(stream, room).await {
                let _ = taken.send(Ok(connection)).await;
            }
        });
    }
}

/// Room of its own: whoever looks after a host gets in while the network takes all there is.
async fn take_local(listener: Option<UnixListener>, reception: &Reception, taken: &Taken) {
    let Some(listener) = listener else { return std::future::pending().await };
    let room = Arc::new(Semaphore::new(LOCAL));
    loop {
        let Ok(room) = room.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                let _ = taken.send(Ok(reception.receive_local(stream, room))).await;
            }
            Err(error) => {
                warn!(%error, "take a connection of this host");
                sleep(PAUSE).await;
            }
        }
    }
}
