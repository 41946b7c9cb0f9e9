//! Moves releases between stores. A *parcel* is one compressed stream with the parts of a release
//! that its receiver lacks. Each store has its own format.

use std::io::{Read, Write};

use async_trait::async_trait;
use model::{Release, ReleaseId, ServiceName};

use crate::{
    Fault,
    store::{Progress, ResolveSourceError},
};

/// A store path in the closure of a release that a client wants to upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClosurePath {
    /// The full path.
    pub path: String,
    /// The names of the keys that signed the path.
    pub signed_by: Vec<String>,
    /// Whether the path's name is a hash of its content.
    pub is_content_addressed: bool,
}

/// A directory release that the receiver has, so that a parcel can refer to its files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Base {
    pub release: ReleaseId,
    /// The first 16 bytes of each file's SHA-256, in the order of their paths.
    pub hashes: Vec<u8>,
}

/// The parts of a release that a client must upload.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Missing {
    /// All files that are not in the base.
    Files(Option<Base>),
    /// These store paths.
    StorePaths(Vec<String>),
}

/// How much of a release to export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Extent {
    Whole,
    /// Everything that is neither in this release nor in a binary cache.
    Since(Option<ReleaseId>),
}

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// The uploaded release, or the reason why this agent would reject a push of it. The release
    /// can be staged even then, because an older agent may already have accepted the push.
    pub release: Result<Release, ResolveSourceError>,
    /// Whether this parcel also contains everything that the service's other hosts lack.
    pub suits_other_hosts: bool,
}

/// A release store's support for uploads and for transfers between hosts.
#[async_trait]
pub trait Parcels: Send + Sync + 'static {
    /// Whether this host can stage `release` from `source` without a parcel or the download of an
    /// archive.
    async fn is_available(&self, release: &ReleaseId, source: &str) -> bool;
    /// Determines what a client must upload, using the first of `bases` that is intact. Returns
    /// `None` if the release is for another kind of store.
    async fn missing(
        &self,
        release: &ReleaseId,
        bases: &[ReleaseId],
        closure: &[ClosurePath],
    ) -> Result<Option<Missing>, ResolveSourceError>;
    /// For each file and folder in this host's copy of the release, in path order, the permission
    /// bits for other users. The release id does not cover these bits. Empty if this host has
    /// no copy, or if the store's releases have fixed permissions.
    async fn modes(&self, _release: &ReleaseId) -> Vec<u8> {
        Vec::new()
    }
    /// Unpacks and verifies an untrusted parcel, so that staging the release soon afterwards needs
    /// no source. The parcel may refer only to files of `bases`.
    async fn import(
        &self,
        release: &ReleaseId,
        bases: &[ReleaseId],
        parcel: Box<dyn Read + Send>,
    ) -> Result<Imported, ResolveSourceError>;
    /// Writes a parcel of a release that is staged, or was recently imported or fetched. `to` may
    /// block.
    async fn export(
        &self,
        release: &ReleaseId,
        extent: Extent,
        to: Box<dyn Write + Send>,
    ) -> Result<(), Fault>;
}

/// The other hosts, as a source of releases.
#[async_trait]
pub trait PeerSource: Send + Sync + 'static {
    /// Downloads a release of `service` from other hosts, and [imports](Parcels::import) it.
    async fn fetch(
        &self,
        service: &ServiceName,
        release: &Release,
        progress: &Progress,
    ) -> Result<(), Fault>;
}
