//! Unpacks an archive as it is downloaded.

use std::{
    cell::Cell,
    io::{self, ErrorKind, Read},
    path::Path,
    rc::Rc,
};

use ports::{origin::Bytes, store::Target};
use tokio::sync::mpsc::Receiver;

use super::{
    arriving::Arriving,
    format::{self, Content},
    tree::{Bounds, Tree, below, broken},
};
use crate::{
    limits::{Limits, shown},
    listing::Listing,
    shelf::Shelf,
    trouble::Trouble,
};

/// An archive with a higher compression ratio is treated as a decompression bomb.
const MOST_TIMES: u64 = 100;
/// The ratio limit does not apply up to this unpacked size.
const HARMLESS_BYTES: u64 = 1 << 20;
/// Limit on the metadata between two files, mostly long names, because it is buffered in memory.
const NAMES_BYTES: u64 = 1 << 20;
/// Limit on the total size of all paths, which are also held in memory.
pub(super) const ALL_NAMES_BYTES: u64 = 24 << 20;

/// Unpacks a stream into the new directory `to`. `length` is the stream's size, if known. Returns the listing, and whether
/// the release has a migration.
pub(super) fn unpack(
    shelf: Option<&Shelf>,
    target: Target,
    arriving: Receiver<Bytes>,
    length: Option<u64>,
    to: &Path,
) -> Result<(Listing, bool), Trouble> {
    let arrived = Rc::new(Cell::new(0));
    let content = format::detect(Arriving::new(arriving, arrived.clone())).map_err(|error| broken(&error))?;
    let bounds = Archived { shelf, target, length, arrived };
    let unpacked = if let Content::Tar { bytes: Some(bytes), .. } = content { bytes } else { 0 };
    if let Some(problem) = bounds.limits().problem(0, unpacked) {
        return Err(Trouble::Unfit(problem));
    }
    bounds.check_room(unpacked.max(length.unwrap_or_default()))?;
    let mut tree = Tree::new(to, &bounds)?;
    match content {
        Content::Tar { stream, .. } => untar(&mut tree, stream)?,
        // The executable may be a service's program, which must not run as root by mistake.
        Content::Executable(_) if target == Target::System => {
            return Err(Trouble::Unfit(
                "a single executable is not a system release: put it into a directory as bin/apply".into(),
            ));
        }
        Content::Executable(program) => tree.file(Path::new("bin/serve"), 0o755, None, program).map(drop)?,
    }
    tree.end()
}

fn untar(tree: &mut Tree<'_>, stream: impl Read) -> Result<(), Trouble> {
    let names_left = Rc::new(Cell::new(NAMES_BYTES));
    let mut archive = tar::Archive::new(Gate { from: stream, left: names_left.clone() });
    for entry in archive.entries().map_err(|error| broken(&error))? {
        let mut entry = entry.map_err(|error| broken(&error))?;
        names_left.set(u64::MAX);
        take(tree, &mut entry).map_err(blame_names)?;
        names_left.set(NAMES_BYTES);
    }
    // Read to the end, so that the decompressor verifies its checksum.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(|error| broken(&error))?;
    Ok(())
}

/// Treats a file name that the OS rejects as an invalid release, because a retry would fail on every host.
pub(super) fn blame_names(trouble: Trouble) -> Trouble {
    match trouble {
        Trouble::Io { source, .. }
            if matches!(source.kind(), ErrorKind::InvalidFilename | ErrorKind::InvalidInput) =>
        {
            Trouble::Unfit(format!("it contains a name that the file system rejects ({source})"))
        }
        other => other,
    }
}

fn take(tree: &mut Tree<'_>, entry: &mut tar::Entry<'_, impl Read>) -> Result<(), Trouble> {
    let kind = entry.header().entry_type();
    if kind.is_pax_global_extensions() {
        return Ok(());
    }
    let path = below(&entry.path().map_err(|error| broken(&error))?)?;
    let mode = entry.header().mode().map_err(|error| broken(&error))?;
    let target = entry.link_name().map_err(|error| broken(&error))?.map(|target| target.into_owned());
    let target = target.filter(|target| !target.as_os_str().is_empty());
    let is_file = kind.is_file() || kind.is_contiguous() || kind.is_gnu_sparse();
    // Old tar versions store a directory as a file whose name ends with a slash.
    if kind.is_dir() || is_file && entry.path_bytes().ends_with(b"/") {
        return tree.folder(&path, mode);
    }
    if path.as_os_str().is_empty() {
        return Err(Trouble::Unfit("the archive's root entry is not a directory".into()));
    }
    if is_file && !has_lost_holes(entry) {
        return tree.file(&path, mode, Some(entry.size()), entry).map(drop);
    }
    match target {
        Some(target) if kind.is_symlink() => return tree.link(&path, &target),
        Some(target) if kind.is_hard_link() => return tree.same(&path, &below(&target)?),
        _ => (),
    }
    let what = if is_file {
        "a sparse file in an unsupported format"
    } else if kind.is_fifo() {
        "a pipe"
    } else if kind.is_character_special() || kind.is_block_special() {
        "a device"
    } else {
        "of an unknown type"
    };
    let path = path.display();
    Err(Trouble::Unfit(format!("{path} is {what}; only files, directories and links are allowed")))
}

/// Whether the entry is a PAX sparse file, which the `tar` crate cannot expand.
fn has_lost_holes(entry: &mut tar::Entry<'_, impl Read>) -> bool {
    let Ok(Some(said)) = entry.pax_extensions() else { return false };
    said.flatten().any(|one| one.key_bytes().starts_with(b"GNU.sparse."))
}

/// The release limits, plus the compression ratio limit.
struct Archived<'a> {
    shelf: Option<&'a Shelf>,
    target: Target,
    length: Option<u64>,
    arrived: Rc<Cell<u64>>,
}

impl Archived<'_> {
    fn limits(&self) -> Limits {
        self.shelf.map(|shelf| shelf.limits).unwrap_or_default()
    }
}

impl Bounds for Archived<'_> {
    fn target(&self) -> Target {
        self.target
    }

    fn problem(&self, entries: usize, bytes: u64, name_bytes: u64) -> Option<String> {
        let packed = self.length.unwrap_or(self.arrived.get());
        let most = packed.saturating_mul(MOST_TIMES).max(HARMLESS_BYTES);
        let most_names = most.min(ALL_NAMES_BYTES);
        if most_names < name_bytes {
            return Some(format!("its file names add up to more than {}", shown(most_names)));
        }
        let swells = || {
            let packed = shown(packed);
            format!(
                "it is {packed} and unpacks to more than {MOST_TIMES} times that size, which could fill the disk"
            )
        };
        (most < bytes).then(swells).or_else(|| self.limits().problem(entries, bytes))
    }

    fn shelf(&self) -> Option<&Shelf> {
        self.shelf
    }
}

/// A reader that fails once its byte budget is used up.
struct Gate<R> {
    from: R,
    left: Rc<Cell<u64>>,
}

impl<R: Read> Read for Gate<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = self.left.get();
        if left == 0 {
            return Err(io::Error::other("too much metadata between two files"));
        }
        let most = usize::try_from(left).unwrap_or(usize::MAX).min(into.len());
        let count = self.from.read(&mut into[..most])?;
        self.left.set(left - count as u64);
        Ok(count)
    }
}
