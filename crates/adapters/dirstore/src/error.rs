//! Store errors and their fault kinds.

use std::{io, path::PathBuf};

use model::ReleaseId;
use ports::{Fault, FaultKind, fault::Chain};

#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// The source is not a valid release.
    #[error("{0}")]
    InvalidRelease(String),
    /// A file changed after it was scanned.
    #[error("{} changed while it was read", .0.display())]
    ChangedDuringRead(PathBuf),
    /// The source no longer matches the release id that was resolved, possibly on another host.
    #[error("{} now contains {found}: it was changed since the push, or differs on this host", path.display())]
    SourceMismatch { path: PathBuf, found: ReleaseId },
    /// A release was modified after staging.
    #[error("{} was changed after it was staged: {why}", path.display())]
    Tampered { path: PathBuf, why: String },
    /// A modified release cannot be staged again. It is left in place, because it is the only copy.
    #[error("{changed}; it cannot be staged again")]
    Unrepairable { changed: Box<StoreError>, source: Box<StoreError> },
    /// The file system lacks the ACL support needed to share a private file.
    #[error(
        "{} is private, and user {user} cannot be given read access because the file system does not support ACLs; make the file world-readable in the pushed directory, or move agent.state_dir to ext4, XFS or Btrfs",
        path.display()
    )]
    AclUnsupported { path: PathBuf, user: u32 },
    #[error("{} does not exist: it is not staged on this host", .0.display())]
    NotStaged(PathBuf),
    #[error("{}: {problem}", path.display())]
    NoSpace { path: PathBuf, problem: String },
    /// A download failed. Displays only the cause, because the caller adds the context.
    #[error("{}", Chain(&*.0.source))]
    Origin(Fault),
    #[error("{action} {}", path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
}

impl From<Fault> for StoreError {
    fn from(fault: Fault) -> Self {
        Self::Origin(fault)
    }
}

impl From<ociimage::Error> for StoreError {
    fn from(error: ociimage::Error) -> Self {
        match error {
            ociimage::Error::Invalid(problem) => Self::InvalidRelease(problem),
            ociimage::Error::Io { path, source } => Self::Io { action: "read", path, source },
        }
    }
}

impl StoreError {
    /// Returns a `map_err` closure that adds the operation and the path.
    pub(crate) fn io(
        action: &'static str,
        path: impl Into<PathBuf>,
    ) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn kind(&self) -> FaultKind {
        match self {
            Self::ChangedDuringRead(_) | Self::NoSpace { .. } => FaultKind::Transient,
            Self::Unrepairable { source, .. } => source.kind(),
            Self::Origin(fault) => fault.kind,
            Self::InvalidRelease(_)
            | Self::SourceMismatch { .. }
            | Self::Tampered { .. }
            | Self::NotStaged(_)
            | Self::AclUnsupported { .. } => FaultKind::Permanent,
            Self::Io { source, .. } => match source.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    FaultKind::Permanent
                }
                _ => FaultKind::Transient,
            },
        }
    }

    pub(crate) fn into_fault(self, attempted: &str) -> Fault {
        Fault::new(self.kind(), attempted, self)
    }
}
