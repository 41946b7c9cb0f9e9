//! Store errors and their fault kinds.

use std::{io, path::PathBuf};

use model::ReleaseId;
use ports::{Fault, FaultKind, fault::Chain};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Trouble {
    /// The source is not a valid release.
    #[error("{0}")]
    Unfit(String),
    /// A file changed after it was scanned.
    #[error("{} changed while it was read", .0.display())]
    Changing(PathBuf),
    /// The source no longer matches the release id that was resolved, possibly on another host.
    #[error("{} now contains {found}: it was changed since the push, or differs on this host", path.display())]
    Other { path: PathBuf, found: ReleaseId },
    /// A new copy differs from its source.
    #[error("the copy in {} differs from its source: its content hash is {found}", path.display())]
    BadCopy { path: PathBuf, found: ReleaseId },
    /// A release was modified after staging.
    #[error("{} was changed after it was staged: {why}", path.display())]
    Tampered { path: PathBuf, why: String },
    /// A modified release cannot be staged again. It is left in place, because it is the only copy.
    #[error("{changed}; it cannot be staged again")]
    Unmended { changed: Box<Trouble>, source: Box<Trouble> },
    /// The file system lacks the ACL support needed to share a private file.
    #[error(
        "{} is private, and user {user} cannot be given read access because the file system does not support ACLs; make the file world-readable in the pushed directory, or move agent.state_dir to ext4, XFS or Btrfs",
        path.display()
    )]
    NoAccessLists { path: PathBuf, user: u32 },
    #[error("{} does not exist: it is not staged on this host", .0.display())]
    NotStaged(PathBuf),
    #[error("{}: {problem}", path.display())]
    NoSpace { path: PathBuf, problem: String },
    /// A download failed. Displays only the cause, because the caller adds the context.
    #[error("{}", Chain(&*.0.source))]
    Origin(Fault),
    #[error("{doing} {}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Self {
        Self::Origin(fault)
    }
}

impl Trouble {
    /// Returns a `map_err` closure that adds the operation and the path.
    pub(crate) fn io(doing: &'static str, path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { doing, path, source }
    }

    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            Self::Changing(_) | Self::BadCopy { .. } | Self::NoSpace { .. } => FaultKind::Transient,
            Self::Unmended { source, .. } => source.kind(),
            Self::Origin(fault) => fault.kind,
            Self::Unfit(_)
            | Self::Other { .. }
            | Self::Tampered { .. }
            | Self::NotStaged(_)
            | Self::NoAccessLists { .. } => FaultKind::Permanent,
            Self::Io { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => FaultKind::Permanent,
                _ => FaultKind::Transient,
            },
        }
    }

    pub(crate) fn into_fault(self, attempted: &str) -> Fault {
        Fault::new(self.kind(), attempted, self)
    }
}
