//! What can go wrong with a directory, and how it is classified.

use std::{io, path::PathBuf};

use model::ReleaseId;
use ports::{Fault, FaultKind, fault::Chain};

#[derive(Debug, thiserror::Error)]
pub(crate) enum Trouble {
    /// It is not a release.
    #[error("{0}")]
    Unfit(String),
    /// What was looked at a moment ago is different now.
    #[error("{} changed while it was read", .0.display())]
    Changing(PathBuf),
    /// A source that held the release when it was resolved, on some host, holds another one.
    #[error("{} now contains {found}: it was changed since the push, or differs on this host", path.display())]
    Other { path: PathBuf, found: ReleaseId },
    /// A copy is not what was copied.
    #[error("the copy in {} differs from its source: its content hash is {found}", path.display())]
    BadCopy { path: PathBuf, found: ReleaseId },
    /// A staged release is not what was staged.
    #[error("{} was changed after it was staged: {why}", path.display())]
    Tampered { path: PathBuf, why: String },
    /// A staged release was changed, and cannot be staged again. It is left as it is: there is no other.
    #[error("{changed}; it cannot be staged again")]
    Unmended { changed: Box<Trouble>, source: Box<Trouble> },
    /// A private file cannot be given to the service that needs it.
    #[error(
        "{} is private, and user {user} cannot be given read access because the file system does not support ACLs; make the file world-readable in the pushed directory, or move agent.state_dir to ext4, XFS or Btrfs",
        path.display()
    )]
    NoAccessLists { path: PathBuf, user: u32 },
    /// There is no such staged release.
    #[error("{} does not exist: it is not staged on this host", .0.display())]
    NotStaged(PathBuf),
    /// The disk is too full.
    #[error("{}: {problem}", path.display())]
    NoSpace { path: PathBuf, problem: String },
    /// Where an archive lies, something went wrong. What was attempted is said by whoever wanted it.
    #[error("{}", Chain(&*.0.source))]
    Origin(Fault),
    /// The system said no.
    #[error("{doing} {}", path.display())]
    Io { doing: &'static str, path: PathBuf, source: io::Error },
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Self {
        Self::Origin(fault)
    }
}

impl Trouble {
    /// For `map_err`: what was done with which path.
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
