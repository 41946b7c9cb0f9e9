//! Unpacks an archive as it is downloaded.

use std::{
    cell::Cell,
    io::{self, ErrorKind, Read},
    path::Path,
    rc::Rc,
};

use ports::{format::format_bytes, origin::Bytes, store::Target};
use tokio::sync::mpsc::Receiver;

use super::{
    chunk_reader::ChunkReader,
    format::{self, Content},
    image::{self, ImageOptions},
};
use crate::{
    error::StoreError,
    limits::Limits,
    listing::Listing,
    release_dir::ReleaseDir,
    tree::{Bounds, Tree, read_error, relative_path},
};

/// An archive with a higher compression ratio is treated as a decompression bomb.
const MAX_COMPRESSION_RATIO: u64 = 100;
/// The ratio limit does not apply up to this unpacked size.
const RATIO_EXEMPT_BYTES: u64 = 1 << 20;
/// Limit on the metadata between two files, mostly long names, because it is buffered in memory.
const MAX_METADATA_BYTES: u64 = 1 << 20;
/// Limit on the total size of all paths, which are also held in memory.
pub(super) const MAX_TOTAL_NAME_BYTES: u64 = 24 << 20;

/// A release that was written to a directory.
pub(super) struct Unpacked {
    pub(super) listing: Listing,
    pub(super) migrates: bool,
    /// The source commit recorded in the image's labels, if the release is an image.
    pub(super) revision: Option<String>,
}

/// Unpacks a stream into the new directory `to`. `length` is the stream's size, if known.
pub(super) fn unpack(
    release_dir: Option<&ReleaseDir>,
    target: Target,
    chunks: Receiver<Bytes>,
    length: Option<u64>,
    to: &Path,
    image: &ImageOptions,
) -> Result<Unpacked, StoreError> {
    let received = Rc::new(Cell::new(0));
    let content = format::detect(ChunkReader::new(chunks, received.clone()))
        .map_err(|error| read_error(&error))?;
    let bounds = ArchiveBounds { release_dir, target, length, received };
    let unpacked = if let Content::Tar { bytes: Some(bytes), .. } = content { bytes } else { 0 };
    if let Some(problem) = bounds.limits().problem(0, unpacked) {
        return Err(StoreError::InvalidRelease(problem));
    }
    bounds.check_room(unpacked.max(length.unwrap_or_default()))?;
    let mut tree = Tree::new(to, &bounds)?;
    match content {
        Content::Tar { stream, .. } => untar(&mut tree, stream)?,
        // The executable may be a service's program, which must not run as root by mistake.
        Content::Executable(_) if target == Target::System => {
            return Err(StoreError::InvalidRelease(
                "a single executable is not a system release: put it into a directory as bin/apply"
                    .into(),
            ));
        }
        Content::Executable(program) => {
            tree.file(Path::new("bin/serve"), 0o755, None, program).map(drop)?;
        }
    }
    if target == Target::Service && ociimage::is_layout(to) {
        return image::convert_unpacked(release_dir, &tree.into_hashes(), image, to);
    }
    let (listing, migrates) = tree.end()?;
    Ok(Unpacked { listing, migrates, revision: None })
}

fn untar(tree: &mut Tree<'_>, stream: impl Read) -> Result<(), StoreError> {
    let metadata_budget = Rc::new(Cell::new(MAX_METADATA_BYTES));
    let mut archive =
        tar::Archive::new(LimitedReader { from: stream, remaining: metadata_budget.clone() });
    for entry in archive.entries().map_err(|error| read_error(&error))? {
        let mut entry = entry.map_err(|error| read_error(&error))?;
        metadata_budget.set(u64::MAX);
        unpack_entry(tree, &mut entry).map_err(reject_invalid_name)?;
        metadata_budget.set(MAX_METADATA_BYTES);
    }
    // Read to the end, so that the decompressor verifies its checksum.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(|error| read_error(&error))?;
    Ok(())
}

/// Treats a file name that the OS rejects as an invalid release, because a retry would fail on
/// every host.
pub(super) fn reject_invalid_name(error: StoreError) -> StoreError {
    match error {
        StoreError::Io { source, .. }
            if matches!(source.kind(), ErrorKind::InvalidFilename | ErrorKind::InvalidInput) =>
        {
            StoreError::InvalidRelease(format!(
                "it contains a name that the file system rejects ({source})"
            ))
        }
        // `Tree` rejects exact duplicates earlier, so this name collides only because the file
        // system ignores case or Unicode normalization.
        StoreError::Io { source, path, .. }
            if cfg!(target_os = "macos") && source.kind() == ErrorKind::AlreadyExists =>
        {
            let name = path.file_name().unwrap_or_default().display();
            StoreError::InvalidRelease(format!(
                "this file system cannot tell {name} from a name that differs only in case or accents; set TMPDIR to a \
                 case-sensitive volume, or rename one of them"
            ))
        }
        other => other,
    }
}

fn unpack_entry(
    tree: &mut Tree<'_>,
    entry: &mut tar::Entry<'_, impl Read>,
) -> Result<(), StoreError> {
    let kind = entry.header().entry_type();
    if kind.is_pax_global_extensions() {
        return Ok(());
    }
    let path = relative_path(&entry.path().map_err(|error| read_error(&error))?)?;
    let mode = entry.header().mode().map_err(|error| read_error(&error))?;
    let target =
        entry.link_name().map_err(|error| read_error(&error))?.map(|target| target.into_owned());
    let target = target.filter(|target| !target.as_os_str().is_empty());
    let is_file = kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse();
    // Old tar versions store a directory as a file whose name ends with a slash.
    if kind.is_dir() || (is_file && entry.path_bytes().ends_with(b"/")) {
        return tree.folder(&path, mode);
    }
    if path.as_os_str().is_empty() {
        return Err(StoreError::InvalidRelease(
            "the archive's root entry is not a directory".into(),
        ));
    }
    if is_file && !is_pax_sparse(entry) {
        return tree.file(&path, mode, Some(entry.size()), entry).map(drop);
    }
    match target {
        Some(target) if kind.is_symlink() => return tree.link(&path, &target),
        Some(target) if kind.is_hard_link() => {
            return tree.hard_link(&path, &relative_path(&target)?);
        }
        _ => (),
    }
    let description = if is_file {
        "a sparse file in an unsupported format"
    } else if kind.is_fifo() {
        "a pipe"
    } else if kind.is_character_special() || kind.is_block_special() {
        "a device"
    } else {
        "of an unknown type"
    };
    let path = path.display();
    Err(StoreError::InvalidRelease(format!(
        "{path} is {description}; only files, directories and links are allowed"
    )))
}

/// Whether the entry is a PAX sparse file, which the `tar` crate cannot expand.
fn is_pax_sparse(entry: &mut tar::Entry<'_, impl Read>) -> bool {
    let Ok(Some(extensions)) = entry.pax_extensions() else { return false };
    extensions.flatten().any(|extension| extension.key_bytes().starts_with(b"GNU.sparse."))
}

/// The release limits, plus the compression ratio limit.
struct ArchiveBounds<'a> {
    release_dir: Option<&'a ReleaseDir>,
    target: Target,
    length: Option<u64>,
    received: Rc<Cell<u64>>,
}

impl ArchiveBounds<'_> {
    fn limits(&self) -> Limits {
        self.release_dir.map(|release_dir| release_dir.limits).unwrap_or_default()
    }
}

impl Bounds for ArchiveBounds<'_> {
    fn target(&self) -> Target {
        self.target
    }

    fn problem(&self, entries: usize, bytes: u64, name_bytes: u64) -> Option<String> {
        let packed = self.length.unwrap_or(self.received.get());
        let max_bytes = packed.saturating_mul(MAX_COMPRESSION_RATIO).max(RATIO_EXEMPT_BYTES);
        let max_name_bytes = max_bytes.min(MAX_TOTAL_NAME_BYTES);
        if max_name_bytes < name_bytes {
            return Some(format!(
                "its file names add up to more than {}",
                format_bytes(max_name_bytes)
            ));
        }
        let ratio_error = || {
            let packed = format_bytes(packed);
            format!(
                "it is {packed} and unpacks to more than {MAX_COMPRESSION_RATIO} times that size, which could fill the disk"
            )
        };
        (max_bytes < bytes).then(ratio_error).or_else(|| self.limits().problem(entries, bytes))
    }

    fn release_dir(&self) -> Option<&ReleaseDir> {
        self.release_dir
    }
}

/// A reader that fails once its byte budget is used up.
struct LimitedReader<R> {
    from: R,
    remaining: Rc<Cell<u64>>,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let remaining = self.remaining.get();
        if remaining == 0 {
            return Err(io::Error::other("too much metadata between two files"));
        }
        let max_bytes = usize::try_from(remaining).unwrap_or(usize::MAX).min(into.len());
        let count = self.from.read(&mut into[..max_bytes])?;
        self.remaining.set(remaining - count as u64);
        Ok(count)
    }
}
