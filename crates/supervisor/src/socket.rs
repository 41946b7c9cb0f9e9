//! Addresses a Unix socket in a directory whose path may be of any length.
//!
//! A socket path is limited to 107 bytes, but a state directory may be longer. In that case the
//! socket is reached through the open directory, as `/proc/self/fd/N/keeper.sock`. The keeper
//! requires `/proc` anyway.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd, unix::ffi::OsStrExt},
    path::{Path, PathBuf},
};

/// Name of the socket in the keeper's directory.
pub(crate) const NAME: &str = "keeper.sock";
/// Name of the lock file in the keeper's directory.
pub(crate) const LOCK: &str = "lock";
/// The kernel's limit on the length of a socket path.
pub(crate) const PATH_LIMIT_BYTES: usize = 107;

/// A socket path within the length limit. It may refer to an open directory, so it is valid only
/// while this value lives.
pub(crate) struct SocketPath {
    path: PathBuf,
    _dir: Option<File>,
}

impl SocketPath {
    /// The path of the keeper's socket in `dir`.
    pub(crate) fn new(dir: &Path) -> io::Result<Self> {
        Self::named(dir, NAME)
    }

    pub(crate) fn named(dir: &Path, name: &str) -> io::Result<Self> {
        let path = dir.join(name);
        if path.as_os_str().as_bytes().len() <= PATH_LIMIT_BYTES {
            return Ok(Self { path, _dir: None });
        }
        let open = File::open(dir)?;
        let path = PathBuf::from(format!("/proc/self/fd/{}/{name}", open.as_raw_fd()));
        Ok(Self { path, _dir: Some(open) })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}
