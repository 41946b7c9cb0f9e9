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
    store::{ResolveSourceError, Target},
};
use tokio::sync::mpsc;

use super::{
    classify_error,
    contents::Contents,
    encode::{CAPABILITIES_ADVICE, encode},
};
use crate::{
    archive::{
        image::{self, ImageOptions},
        unpack::{Unpacked, unpack},
    },
    capabilities, content,
    error::StoreError,
    listing::Listing,
    parallel,
    read::{self, Filter},
};

const CHUNK_BYTES: u64 = 256 << 10;

/// A directory, archive, image or executable to upload. All methods block.
pub struct LocalRelease {
    name: String,
    contents: Contents<'static>,
    revision: Option<String>,
}

impl LocalRelease {
    /// Checks and hashes the entries of the directory `root` that `include` accepts.
    ///
    /// # Errors
    /// They are not a valid release, or cannot be read.
    pub fn from_directory(
        root: &Path,
        include: Filter<'_>,
        target: Target,
        mut progress: impl FnMut(StageProgress) + Send,
    ) -> Result<Self, ResolveSourceError> {
        Self::new(root, root, list_directory(root, include, target, &mut progress))
    }

    /// Unpacks an archive or an executable into the new directory `root`, which the caller must
    /// remove.
    ///
    /// # Errors
    /// The file is not a valid release, or cannot be read.
    pub fn from_file(
        file: &Path,
        root: &Path,
        target: Target,
        image: &ImageOptions,
        mut progress: impl FnMut(StageProgress),
    ) -> Result<Self, ResolveSourceError> {
        Self::from_unpacked(file, root, unpack_file(file, target, root, image, &mut progress))
    }

    /// Converts an image of the OCI layout in `folder` into the new directory `root`, which the
    /// caller must remove.
    ///
    /// # Errors
    /// The image is invalid, or cannot be read.
    pub fn from_layout(
        folder: &Path,
        root: &Path,
        image: &ImageOptions,
        mut progress: impl FnMut(StageProgress),
    ) -> Result<Self, ResolveSourceError> {
        Self::from_unpacked(folder, root, image::convert_local(folder, image, root, &mut progress))
    }

    fn new(
        source: &Path,
        root: &Path,
        listing: Result<Listing, StoreError>,
    ) -> Result<Self, ResolveSourceError> {
        let name = source.display().to_string();
        let listing = listing.map_err(|error| classify_error("read", &name, error))?;
        Ok(Self {
            name,
            contents: Contents { root: root.to_owned(), listing, originals: None },
            revision: None,
        })
    }

    fn from_unpacked(
        source: &Path,
        root: &Path,
        unpacked: Result<Unpacked, StoreError>,
    ) -> Result<Self, ResolveSourceError> {
        let revision = unpacked.as_ref().ok().and_then(|unpacked| unpacked.revision.clone());
        Ok(Self { revision, ..Self::new(source, root, unpacked.map(|unpacked| unpacked.listing))? })
    }

    /// The source commit recorded in the image's labels, if the release is an image.
    #[must_use]
    pub fn revision(&self) -> Option<&str> {
        self.revision.as_deref()
    }

    /// The entries whose local permissions differ from those on a host that already has this
    /// release. `modes` is that host's result of [`ports::Parcels::modes`].
    #[must_use]
    pub fn mode_mismatches(&self, modes: &[u8]) -> Vec<&Path> {
        let pairs = self.contents.listing.0.iter().zip(modes);
        pairs
            .filter(|(entry, mode)| entry.other_bits != **mode)
            .map(|(entry, _)| entry.path.as_path())
            .collect()
    }

    #[must_use]
    pub fn id(&self) -> ReleaseId {
        self.contents.listing.id()
    }

    /// The number of regular files, or of an image's layers.
    #[must_use]
    pub fn files(&self) -> usize {
        let listing = &self.contents.listing;
        listing.files().filter(|file| listing.is_counted(file)).count()
    }

    /// Writes a parcel for a receiver that already has `base`. Returns the number of files whose
    /// content is included.
    ///
    /// # Errors
    /// A file has capabilities or has changed since it was hashed, or the parcel cannot be written.
    pub fn write_parcel(
        &self,
        base: Option<&Base>,
        to: impl Write,
        mut progress: impl FnMut(StageProgress),
    ) -> Result<usize, ResolveSourceError> {
        let threads = parallel::threads() as u32;
        encode(&self.contents, base, to, threads, &mut progress)
            .map_err(|error| classify_error("pack", &self.name, error))
    }
}

fn list_directory(
    root: &Path,
    include: Filter<'_>,
    target: Target,
    progress: &mut (dyn FnMut(StageProgress) + Send),
) -> Result<Listing, StoreError> {
    let entries = read::release_for_upload(root, include, target)?;
    let mut totals = StageProgress { bytes: content::bytes(&entries), ..StageProgress::default() };
    read::list_counting(root, &entries, |bytes| {
        totals.bytes_done += bytes;
        progress(totals);
    })
}

fn unpack_file(
    path: &Path,
    target: Target,
    to: &Path,
    image: &ImageOptions,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<Unpacked, StoreError> {
    capabilities::reject_if_set(path, Path::new("bin/serve"), CAPABILITIES_ADVICE)?;
    let (file, before) = read::open(path)?;
    let (sender, receiver) = mpsc::channel(4);
    let length = before.len();
    let (feed_result, unpacked) = std::thread::scope(|scope| {
        let unpacking = scope.spawn(|| unpack(None, target, receiver, Some(length), to, image));
        let feed_result = feed(&file, length, &sender, progress);
        drop(sender);
        (feed_result, unpacking.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    // Check the metadata again, because an executable has no checksum that would reveal a
    // concurrent write.
    let after = feed_result.and_then(|()| file.metadata()).map_err(StoreError::io("read", path))?;
    if (after.len(), after.modified().ok()) != (length, before.modified().ok()) {
        return Err(StoreError::ChangedDuringRead(path.to_owned()));
    }
    unpacked
}

fn feed(
    file: &File,
    bytes: u64,
    to: &mpsc::Sender<Bytes>,
    progress: &mut dyn FnMut(StageProgress),
) -> io::Result<()> {
    let mut totals = StageProgress { bytes, ..StageProgress::default() };
    loop {
        let mut chunk = Vec::new();
        totals.bytes_done += file.take(CHUNK_BYTES).read_to_end(&mut chunk)? as u64;
        progress(totals);
        if chunk.is_empty() || to.blocking_send(chunk.into()).is_err() {
            return Ok(());
        }
    }
}
