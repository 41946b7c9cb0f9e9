//! The keeper: a small process that starts, monitors and stops one service, and outlives the agent.
//!
//! Guarantees: each directory has at most one keeper. A program's fence is persisted before the
//! program starts, except for rescues and automatic restarts. The service keeps running if the
//! keeper dies; SIGTERM stops only the keeper.
//!
//! Out of scope: long-lived threads, and configuration files. All input comes from requests or from
//! the record.

use std::{
    fs::{self, DirBuilder, File, OpenOptions, Permissions},
    io,
    os::fd::OwnedFd,
    os::unix::{
        fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt},
        net::UnixStream,
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::{
    io::{Interest, unix::AsyncFd},
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

use crate::{
    record::RecordError,
    socket::{self, SocketPath},
};

pub mod command;
mod control_socket;
mod exec;
mod held_socket;
mod inheritance;
mod launch;
mod lifecycle;
mod notify;
mod output;
mod readiness;
mod requests;
mod server;
mod slot;
mod state;

use control_socket::ControlSocket;
pub use notify::FOLDER as NOTIFY_FOLDER;
pub(crate) use requests::signal_number;
use server::{ClientCount, Handler};
use state::{Event, Keeper};

/// How long to wait for the previous keeper to release the directory lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for pending replies on exit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// An error that prevents the keeper from running.
#[derive(Debug, thiserror::Error)]
pub enum KeeperError {
    #[error("detach the supervisor from its caller")]
    Detach(#[source] io::Error),
    /// The keeper's directory is unusable.
    #[error("use {path}", path = path.display())]
    Directory {
        /// The directory, or a file in it.
        path: PathBuf,
        source: io::Error,
    },
    #[error("another supervisor has locked {path}", path = path.display())]
    Locked { path: PathBuf },
    #[error("read the previous supervisor's record")]
    Record(#[from] RecordError),
    #[error("adopt the previous supervisor's processes")]
    Adopt(#[source] io::Error),
    /// The runtime or a signal handler could not be set up.
    #[error("wait for events")]
    Events(#[source] io::Error),
}

/// Runs the keeper in `dir` until it is asked to quit, receives SIGTERM, or has been idle for a
/// minute.
///
/// Call this first, in a dedicated process: it starts a new session, closes inherited descriptors
/// and reaps all children.
pub fn run(dir: &Path) -> Result<(), KeeperError> {
    inheritance::detach().map_err(KeeperError::Detach)?;
    let dir_error = |source| KeeperError::Directory { path: dir.to_owned(), source };
    let dir = std::path::absolute(dir).map_err(dir_error)?;
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(dir_error)?;
    fs::set_permissions(&dir, Permissions::from_mode(0o700)).map_err(dir_error)?;
    let lock = lock_dir(&dir)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(KeeperError::Events)?;
    runtime.block_on(event_loop(&dir, &lock))
}

/// Takes the exclusive lock on the directory.
fn lock_dir(dir: &Path) -> Result<File, KeeperError> {
    let path = dir.join(socket::LOCK);
    let dir_error = |source| KeeperError::Directory { path: path.clone(), source };
    let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = file.map_err(dir_error)?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            // If the lock holder is not listening, it is an exiting keeper or a child that is about
            // to exec.
            Err(fs::TryLockError::WouldBlock)
                if Instant::now() < deadline && !is_listening(dir) =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(fs::TryLockError::WouldBlock) => {
                return Err(KeeperError::Locked { path: dir.to_owned() });
            }
            Err(fs::TryLockError::Error(source)) => return Err(dir_error(source)),
        }
    }
}

fn is_listening(dir: &Path) -> bool {
    SocketPath::new(dir).and_then(|socket_path| UnixStream::connect(socket_path.path())).is_ok()
}

/// The event loop. Handles one event at a time.
async fn event_loop(dir: &Path, lock: &File) -> Result<(), KeeperError> {
    inheritance::handle_ignored_signals().map_err(KeeperError::Detach)?;
    let mut children = signal(SignalKind::child()).map_err(KeeperError::Events)?;
    let mut terminated = signal(SignalKind::terminate()).map_err(KeeperError::Events)?;
    let (events, mut event_queue) = mpsc::channel(64);
    let clients = ClientCount::default();
    let mut keeper = Keeper::open(dir, events.clone(), clients.clone()).await?;
    let dir_error = |source| KeeperError::Directory { path: dir.join(socket::NAME), source };
    let (mut control_socket, listener) = ControlSocket::open(dir, lock).map_err(dir_error)?;
    keeper.watch_removal(&control_socket.path());
    let handler = Handler::new(events, keeper.watch(), keeper.log_limit());
    let mut server_task = tokio::spawn(server::serve(listener, handler.clone(), clients.clone()));
    tracing::info!(pid = std::process::id(), dir = %dir.display(), "supervisor started");
    while !keeper.is_done() {
        tokio::select! {
            _ = terminated.recv() => {
                // Record pending notifications for the next keeper. Pending requests are dropped;
                // clients retry them.
                while let Ok(event) = event_queue.try_recv() {
                    if matches!(event, Event::Notified { .. }) {
                        keeper.handle(event).await;
                    }
                }
                keeper.drain_notifications();
                break;
            }
            _ = children.recv() => {
                // Handle notifications first, because they may come from the exited children.
                while let Ok(event) = event_queue.try_recv() {
                    keeper.handle(event).await;
                }
                keeper.drain_notifications();
                keeper.reap().await;
            }
            Some(event) = event_queue.recv() => keeper.handle(event).await,
            () = tokio::time::sleep_until(keeper.next_deadline().into()) => keeper.tick().await,
        }
        keeper.socket.expire(keeper.service.is_busy(), Instant::now());
        match control_socket.rebind_if_removed() {
            Ok(None) => (),
            Ok(Some(listener)) => {
                tracing::warn!(path = %control_socket.path().display(), "the socket was removed; recreating it");
                keeper.watch_removal(&control_socket.path());
                server_task.abort();
                server_task =
                    tokio::spawn(server::serve(listener, handler.clone(), clients.clone()));
            }
            Err(error) => tracing::warn!(%error, "failed to recreate the socket"),
        }
    }
    control_socket.close();
    server_task.abort();
    // Close both channels to release clients that are long-polling or have a queued request.
    drop(keeper);
    drop(event_queue);
    clients.wait_until_closed(SHUTDOWN_TIMEOUT).await;
    tracing::info!("supervisor exiting");
    Ok(())
}

/// Registers a file descriptor with the runtime.
#[expect(
    deprecated,
    reason = "the replacement is unsafe; an OwnedFd already meets its safety requirements"
)]
pub(crate) fn watch_fd(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    AsyncFd::with_interest(fd, interest)
}
