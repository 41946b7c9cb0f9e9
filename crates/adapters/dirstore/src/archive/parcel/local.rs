//! A release on the client's machine.

use std::{
    fs::File,
    io::{self, Read as _, Write},
    path::Path,
};

use model::{ReleaseId, StageProgress};
use ports::{
    origin::Bytes,
    parcels::Base,
    store::{NotARelease, Target},
};
use tokio::sync::mpsc;

use super::{
    contents::Contents,
    encode::{CAPABILITIES_ADVICE, encode},
    refusal,
};
use crate::{
    Limits,
    archive::{fetches::TempFolder, unpack::unpack},
    capabilities, content,
    error::StoreError,
    listing::Listing,
    read,
};

const CHUNK_BYTES: u64 = 256 << 10;

/// A directory, `.tar.zst`, `.tar.gz` or executable to upload. All methods block.
pub struct LocalRelease {
    name: String,
    contents: Contents<'static>,
    /// The temporary directory into which a single-file release was unpacked. Removed on drop.
    _unpacked: Option<TempFolder>,
}

impl LocalRelease {
    /// Checks and hashes the release at `path`. A file is unpacked below the directory `scratch`.
    ///
    /// # Errors
    /// `path` is not a valid release, or cannot be read.
    pub fn open(
        path: &Path,
        target: Target,
        scratch: &Path,
        mut progress: impl FnMut(StageProgress),
    ) -> Result<Self, NotARelease> {
        let name = path.display().to_string();
        let unpacked = path.is_file().then(|| TempFolder(scratch.join("release")));
        let (root, listing) = match &unpacked {
            Some(TempFolder(root)) => (root.clone(), unpack_file(path, target, root, &mut progress)),
            None => (path.to_owned(), list_directory(path, target, &mut progress)),
        };
        let listing = listing.map_err(|error| refusal("read", &name, error))?;
        Ok(Self { name, contents: Contents { root, listing, originals: None }, _unpacked: unpacked })
    }

    #[must_use]
    pub fn id(&self) -> ReleaseId {
        self.contents.listing.id()
    }

    /// The number of regular files.
    #[must_use]
    pub fn files(&self) -> usize {
        self.contents.listing.files().count()
    }

    /// Writes a parcel for a receiver that already has `base`. Returns the number of files whose content is included.
    ///
    /// # Errors
    /// A file has capabilities or has changed since it was hashed, or the parcel cannot be written.
    pub fn write_parcel(
        &self,
        base: Option<&Base>,
        to: impl Write,
        mut progress: impl FnMut(StageProgress),
    ) -> Result<usize, NotARelease> {
        encode(&self.contents, base, to, &mut progress).map_err(|error| refusal("pack", &self.name, error))
    }
}

fn list_directory(
    root: &Path,
    target: Target,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Listing, StoreError> {
    let entries = read::release_for_upload(root, &Limits::default(), target)?;
    let mut so_far = StageProgress { bytes: content::bytes(&entries), ..StageProgress::default() };
    read::list_counting(root, &entries, |bytes| {
        so_far.bytes_done += bytes;
        progress(so_far);
    })
}

fn unpack_file(
    path: &Path,
    target: Target,
    to: &Path,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Listing, StoreError> {
    capabilities::refuse(path, Path::new("bin/serve"), CAPABILITIES_ADVICE)?;
    let (file, before) = read::open(path)?;
    let (sender, receiver) = mpsc::channel(4);
    let length = before.len();
    let (fed, unpacked) = std::thread::scope(|scope| {
        let unpacking = scope.spawn(|| unpack(None, target, receiver, Some(length), to));
        let fed = feed(&file, length, &sender, progress);
        drop(sender);
        (fed, unpacking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    // Check the metadata again, because an executable has no checksum that would reveal a concurrent write.
    let after = fed.and_then(|()| file.metadata()).map_err(StoreError::io("read", path))?;
    if (after.len(), after.modified().ok()) != (length, before.modified().ok()) {
        return Err(StoreError::ChangedDuringRead(path.to_owned()));
    }
    Ok(unpacked?.0)
}

fn feed(
    file: &File,
    bytes: u64,
    to: &mpsc::Sender<Bytes>,
    progress: &mut dyn FnMut(StageProgress),
) -> io::Result<()> {
    let mut so_far = StageProgress { bytes, ..StageProgress::default() };
    loop {
        let mut chunk = Vec::new();
        so_far.bytes_done += file.take(CHUNK_BYTES).read_to_end(&mut chunk)? as u64;
        progress(so_far);
        if chunk.is_empty() || to.blocking_send(chunk.into()).is_err() {
            return Ok(());
        }
    }
}
