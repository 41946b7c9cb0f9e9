//! The socket that receives a service's `sd_notify` messages.
//!
//! The socket is a file in a directory that all accounts can reach, because many clients support
//! only paths. An abstract socket is used if that directory is missing or inaccessible, or the path
//! would be too long. Messages sent while no keeper is running are lost, and the next keeper
//! reports that possibility.
//!
//! Guarantees: the sender's pid comes from the kernel. The name is random for each start, so it
//! cannot be squatted.
//!
//! Out of scope: deciding which senders to trust.

use std::{
    ffi::OsStr,
    fs::{self, Permissions},
    io::{self, IoSliceMut},
    os::{
        fd::{AsRawFd, RawFd},
        linux::net::SocketAddrExt,
        unix::{
            fs::{MetadataExt, PermissionsExt},
            net::{SocketAddr, UnixDatagram as StdDatagram},
        },
    },
    path::Path,
    sync::Arc,
};

use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt::PassCred,
};
use ports::supervisor::{Account, STATUS_LIMIT_BYTES};
use tokio::{
    io::Interest,
    net::UnixDatagram,
    sync::{mpsc, oneshot},
    task::JoinHandle,
};

use super::state::Event;
use crate::{account::access_problem, socket::PATH_LIMIT_BYTES};

/// The directory for notify sockets, inside the agent's state directory.
pub const FOLDER: &str = "notify";
/// The maximum length of the service name within an abstract socket name.
const SERVICE_BYTES: usize = 32;
/// Longer datagrams are truncated.
const DATAGRAM_BYTES: usize = 4 << 10;
/// The maximum number of datagrams to drain at once. The kernel's queue is shorter.
const MAX_DRAINED: usize = 1024;
/// The kernel's limit on file descriptors per datagram (`SCM_MAX_FD`).
const MAX_FDS: usize = 253;

/// The supported fields of a datagram. Other fields are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct NotifyMessage {
    /// True for `READY=1`, false for `STOPPING=1`.
    pub(super) ready: Option<bool>,
    /// The value of `STATUS`, without control characters.
    pub(super) status: Option<String>,
}

/// A bound notify socket and its reader task. Both are closed on drop.
#[derive(Debug)]
pub(super) struct NotifySocket {
    /// An absolute path, or a name in the abstract namespace.
    pub(super) name: String,
    socket: Arc<UnixDatagram>,
    task: JoinHandle<()>,
}

impl Drop for NotifySocket {
    fn drop(&mut self) {
        self.task.abort();
        clear(&self.name);
    }
}

impl NotifySocket {
    /// Binds a socket with a random name for the service in `dir`, which runs as `account`.
    pub(super) fn open(
        dir: &Path,
        account: Option<&Account>,
        events: &mpsc::Sender<Event>,
    ) -> io::Result<Self> {
        let id = random_id()?;
        Self::named(path(dir, account, &id).unwrap_or_else(|| name(dir, &id)), events)
    }

    /// Binds a socket with the given name.
    pub(super) fn named(name: String, events: &mpsc::Sender<Event>) -> io::Result<Self> {
        clear(&name);
        let socket = if is_path(&name) {
            let socket = StdDatagram::bind(&name)?;
            fs::set_permissions(&name, Permissions::from_mode(0o666))?;
            socket
        } else {
            StdDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?
        };
        setsockopt(&socket, PassCred, &true)?;
        socket.set_nonblocking(true)?;
        let socket = Arc::new(UnixDatagram::from_std(socket)?);
        let task = tokio::spawn(forward_messages(socket.clone(), events.clone()));
        Ok(Self { name, socket, task })
    }

    /// Returns all queued messages without blocking.
    pub(super) fn drain(&self) -> Vec<(u32, NotifyMessage)> {
        let mut messages = Vec::new();
        while messages.len() < MAX_DRAINED {
            match receive(&self.socket) {
                Ok(received) => messages.extend(received),
                Err(_) => break,
            }
        }
        messages
    }

    /// The value for `NOTIFY_SOCKET`. `@` stands for the leading NUL of an abstract name.
    pub(super) fn address(&self) -> String {
        if is_path(&self.name) { self.name.clone() } else { format!("@{}", self.name) }
    }
}

fn is_path(name: &str) -> bool {
    name.starts_with('/')
}

/// Removes a stale socket file.
pub(super) fn clear(name: &str) {
    if is_path(name) {
        let _ = fs::remove_file(name);
    }
}

/// Returns a socket path, if `account` can enter the notify directory and the path is short enough.
fn path(dir: &Path, account: Option<&Account>, id: &str) -> Option<String> {
    // A service may itself be called `notify`; other accounts cannot enter its directory.
    let may_enter =
        |folder: &Path| account.is_none_or(|account| access_problem(account, folder).is_none());
    let mut folders = dir.ancestors().skip(1).map(|ancestor| ancestor.join(FOLDER));
    let folder = folders.find(|folder| is_ours(folder) && may_enter(folder))?;
    let path = folder.join(id).into_os_string().into_string().ok()?;
    (path.len() <= PATH_LIMIT_BYTES).then_some(path)
}

/// Whether only the current user can write to the directory.
fn is_ours(folder: &Path) -> bool {
    let euid = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(folder).is_ok_and(|metadata| {
        metadata.is_dir() && metadata.uid() == euid && metadata.mode() & 0o022 == 0
    })
}

/// An abstract socket name for the keeper in `dir`.
fn name(dir: &Path, id: &str) -> String {
    let service = dir.file_name().map(OsStr::to_string_lossy).unwrap_or_default();
    format!("deployinator/{}/{id}", truncate(&service, SERVICE_BYTES))
}

fn random_id() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned())
}

/// Forwards messages one at a time, so that `systemd-notify`'s barrier returns only after they have
/// been handled.
async fn forward_messages(socket: Arc<UnixDatagram>, events: mpsc::Sender<Event>) {
    loop {
        let received = match socket.async_io(Interest::READABLE, || receive(&socket)).await {
            Ok(Some(received)) => received,
            Ok(None) => continue,
            Err(error) => {
                tracing::warn!(%error, "failed to read from the notify socket");
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                continue;
            }
        };
        let (pid, notification) = received;
        let (done, handled) = oneshot::channel();
        if events.send(Event::Notified { pid, notification, done }).await.is_err() {
            return;
        }
        // The sender is dropped when the message has been handled, or when the keeper exits.
        let _ = handled.await;
    }
}

/// Receives one datagram, and returns the sender's pid and the message.
fn receive(socket: &UnixDatagram) -> io::Result<Option<(u32, NotifyMessage)>> {
    let mut bytes = [0; DATAGRAM_BYTES];
    let mut space = nix::cmsg_space!(UnixCredentials, [RawFd; MAX_FDS]);
    let mut slices = [IoSliceMut::new(&mut bytes)];
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC;
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut slices, Some(&mut space), flags)?;
    let mut sender = None;
    let Ok(parts) = message.cmsgs() else { return Ok(None) };
    for part in parts {
        match part {
            ControlMessageOwned::ScmCredentials(credentials) => {
                sender = u32::try_from(credentials.pid()).ok();
            }
            // There is no descriptor store. Closing the descriptors also releases a sender that
            // waits on a barrier.
            ControlMessageOwned::ScmRights(files) => {
                files.into_iter().for_each(|file| nix::unistd::close(file).unwrap_or_default());
            }
            _ => (),
        }
    }
    let length = message.bytes;
    Ok(sender.filter(|&pid| pid != 0).map(|pid| (pid, parse(&bytes[..length]))))
}

/// Reads `KEY=VALUE` lines.
fn parse(bytes: &[u8]) -> NotifyMessage {
    let mut notification = NotifyMessage::default();
    for line in String::from_utf8_lossy(bytes).lines() {
        match line.split_once('=') {
            Some(("READY", "1")) => notification.ready = Some(true),
            Some(("STOPPING", "1")) => notification.ready = Some(false),
            Some(("STATUS", status)) => {
                let plain = status.replace(|c: char| c.is_control(), " ");
                notification.status = Some(truncate(plain.trim(), STATUS_LIMIT_BYTES).to_owned());
            }
            _ => (),
        }
    }
    notification
}

/// Truncates `text` to at most `limit` bytes, at a character boundary.
fn truncate(text: &str, limit: usize) -> &str {
    &text[..text.floor_char_boundary(limit)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_readiness_and_status() {
        let notification = parse(
            b"READY=1\nSTATUS=warm \x07 \nMAINPID=1\nWATCHDOG=1\nFDSTORE=1\n\xff=\nREADY=0\nREADY",
        );
        assert_eq!(
            notification,
            NotifyMessage { ready: Some(true), status: Some("warm".to_owned()) }
        );
        assert_eq!(
            parse(b"STOPPING=1\nSTATUS="),
            NotifyMessage { ready: Some(false), status: Some(String::new()) }
        );
        assert_eq!(parse(b"\n\n"), NotifyMessage::default());
    }

    #[test]
    fn status_is_truncated_at_char_boundary() {
        let long = format!("STATUS=a{}", "é".repeat(STATUS_LIMIT_BYTES));
        let status = parse(long.as_bytes()).status.unwrap();
        assert_eq!(status.len(), STATUS_LIMIT_BYTES - 1);
        assert!(status.ends_with('é'));
    }

    #[test]
    fn socket_names_are_unique_and_short_enough() {
        let long = format!("/state/services/{}", "w".repeat(300));
        let name_for = |dir: &str| name(Path::new(dir), &random_id().unwrap());
        let all: std::collections::BTreeSet<String> =
            ["/a/web", "/a/web", "/b/web", &long].map(name_for).into();
        assert_eq!(all.len(), 4, "{all:?}");
        assert!(all.iter().all(|name| SocketAddr::from_abstract_name(name).is_ok()), "{all:?}");
    }

    #[test]
    fn socket_path_requires_accessible_folder() {
        let root = tempfile::tempdir().unwrap();
        let mode =
            |path: &Path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
        let dir = root.path().join("services/web");
        let folder = root.path().join(FOLDER);
        fs::create_dir(&folder).unwrap();
        mode(&folder, 0o711);
        mode(root.path(), 0o711);
        let other = Account { user: "www".to_owned(), uid: 3_999_999_999, gid: 3_999_999_999 };
        let expected = folder.join("drawn").into_os_string().into_string().unwrap();
        assert_eq!(path(&dir, Some(&other), "drawn"), Some(expected.clone()));
        let service_dir = root.path().join("services").join(FOLDER);
        fs::create_dir_all(&service_dir).unwrap();
        mode(&root.path().join("services"), 0o711);
        mode(&service_dir, 0o700);
        assert_eq!(
            path(&dir, Some(&other), "drawn"),
            Some(expected.clone()),
            "a service folder of the same name is ignored"
        );
        fs::remove_dir(&service_dir).unwrap();
        mode(root.path(), 0o700);
        assert_eq!(path(&dir, Some(&other), "drawn"), None);
        assert_eq!(path(&dir, None, "drawn"), Some(expected));
    }
}
