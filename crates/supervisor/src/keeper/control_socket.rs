//! Manages the file of the keeper's control socket.
//!
//! Guarantees: a keeper never removes another keeper's socket, even if the directory was deleted
//! and recreated. It recreates its own socket if that is deleted, as long as it still holds the
//! directory's lock.

use std::{
    fs::{self, File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use tokio::net::UnixListener;

use crate::socket::{self, SocketPath};

/// Device and inode. These are not reused while the file is open.
type Identity = (u64, u64);

pub(super) struct ControlSocket {
    dir: PathBuf,
    /// The lock file that this keeper holds. While it is still in the directory, no other keeper
    /// listens there.
    lock: Identity,
    socket: Identity,
}

impl ControlSocket {
    /// Listens in `dir`, whose `lock` this process holds.
    pub(super) fn open(dir: &Path, lock: &File) -> io::Result<(Self, UnixListener)> {
        let (listener, socket) = listen(dir)?;
        let control_socket =
            Self { dir: dir.to_owned(), lock: identity(&lock.metadata()?), socket };
        Ok((control_socket, listener))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.dir.join(socket::NAME)
    }

    /// Binds a new socket if the file was deleted and this keeper still owns the directory.
    pub(super) fn rebind_if_removed(&mut self) -> io::Result<Option<UnixListener>> {
        if identity_at(&self.path()).is_some()
            || identity_at(&self.dir.join(socket::LOCK)) != Some(self.lock)
        {
            return Ok(None);
        }
        let (listener, socket) = listen(&self.dir)?;
        self.socket = socket;
        Ok(Some(listener))
    }

    /// Removes the socket if this keeper created it. Call this before dropping the listener, or the
    /// inode could be reused.
    pub(super) fn close(&self) {
        if identity_at(&self.path()) == Some(self.socket) {
            let _ = fs::remove_file(self.path());
        }
    }
}

fn listen(dir: &Path) -> io::Result<(UnixListener, Identity)> {
    let path = dir.join(socket::NAME);
    match fs::remove_file(&path) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => (),
    }
    let listener =
        atomicfile::reserve::retry(&path, || UnixListener::bind(SocketPath::new(dir)?.path()))?;
    fs::set_permissions(&path, Permissions::from_mode(0o600))?;
    let socket = identity(&fs::symlink_metadata(&path)?);
    Ok((listener, socket))
}

/// The identity of the file that is currently at `path`.
fn identity_at(path: &Path) -> Option<Identity> {
    fs::symlink_metadata(path).ok().map(|metadata| identity(&metadata))
}

fn identity(metadata: &Metadata) -> Identity {
    (metadata.dev(), metadata.ino())
}
