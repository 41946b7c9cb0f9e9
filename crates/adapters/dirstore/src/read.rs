//! Scans and hashes a directory.

use std::{
    fs::{self, DirEntry, File, Metadata, OpenOptions},
    io::{self, ErrorKind, Read},
    os::unix::fs::{FileTypeExt, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use ports::store::Target;
use rustix::{fs::OFlags, io::Errno};
use sha2::{Digest, Sha256};

use crate::{
    content::{self, Entry, Kind},
    error::StoreError,
    limits::Limits,
    links,
    listing::{FileHash, Listing, ListingEntry},
    parallel,
};

const BUFFER_BYTES: u64 = 128 * 1024;

/// Scans and validates the release in `root`. Returns its entries, and whether it has a migration.
pub(crate) fn release(
    root: &Path,
    limits: &Limits,
    target: Target,
) -> Result<(Vec<Entry>, bool), StoreError> {
    // Check this first, because a NixOS system's links into the store would give a less useful
    // error.
    if root.join("bin/switch-to-configuration").exists()
        && !root.join(content::entry_point(target)).exists()
    {
        let problem = "is a NixOS system, for `deployinator system push PATH` to hosts with system.kind = \"nixos\"";
        return Err(StoreError::InvalidRelease(problem.into()));
    }
    let entries = scan(root, limits)?;
    links::check(root, &entries).map_err(StoreError::InvalidRelease)?;
    let migrates = check_entry_points(root, &entries, target)?;
    Ok((entries, migrates))
}

/// Validates the entry points of the release in `root`, and returns whether it has `bin/migrate`.
pub(crate) fn check_entry_points(
    root: &Path,
    entries: &[Entry],
    target: Target,
) -> Result<bool, StoreError> {
    let defines_services = || match manifest::definition_of(root, None) {
        Ok(None) if !root.join("bin/apply").exists() => Err(manifest::without_services(root)),
        Ok(definition) => Ok(definition.is_some()),
        Err(error) => Err(format!("{}: {}", manifest::FILE, error.problem)),
    };
    content::check_entry_points(entries, target, defines_services)
        .map_err(StoreError::InvalidRelease)
}

/// Decides whether an entry belongs to a release, by its path below the root. A rejected directory
/// is not entered.
pub type Filter<'a> = &'a (dyn Fn(&Path, &Metadata) -> bool + Sync);

/// Like [`release`], but absolute link targets need not exist on this machine.
pub(crate) fn release_for_upload(
    root: &Path,
    include: Filter<'_>,
    target: Target,
) -> Result<Vec<Entry>, StoreError> {
    let entries = scan_filtered(root, &Limits::default(), include)?;
    links::check_for_upload(root, &entries).map_err(StoreError::InvalidRelease)?;
    check_entry_points(root, &entries, target)?;
    Ok(entries)
}

/// Returns all entries below `root`, sorted. Symlinks are not followed, except for `root` itself.
pub(crate) fn scan(root: &Path, limits: &Limits) -> Result<Vec<Entry>, StoreError> {
    scan_filtered(root, limits, &|_, _| true)
}

/// Like [`scan`], but skips the entries and subtrees that `include` rejects.
pub(crate) fn scan_filtered(
    root: &Path,
    limits: &Limits,
    include: Filter<'_>,
) -> Result<Vec<Entry>, StoreError> {
    match fs::metadata(root) {
        Ok(metadata) if metadata.is_dir() => (),
        Ok(_) => {
            return Err(StoreError::InvalidRelease(format!(
                "{} is not a directory",
                root.display()
            )));
        }
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Err(StoreError::InvalidRelease(format!(
                "there is no directory {} on this host",
                root.display()
            )));
        }
        Err(error) => return Err(StoreError::io("inspect", root)(error)),
    }
    let mut entries = Vec::new();
    let mut bytes = 0_u64;
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let path = root.join(&folder);
        for dir_entry in fs::read_dir(&path).map_err(StoreError::io("list", &path))? {
            let dir_entry = dir_entry.map_err(StoreError::io("list", &path))?;
            let Some(entry) = read_entry(&dir_entry, folder.join(dir_entry.file_name()), include)?
            else {
                continue;
            };
            match entry.kind {
                Kind::Directory => folders.push(entry.path.clone()),
                Kind::File { bytes: size, .. } => bytes = bytes.saturating_add(size),
                Kind::Link { .. } => (),
            }
            entries.push(entry);
            if let Some(problem) = limits.problem(entries.len(), bytes) {
                return Err(StoreError::InvalidRelease(problem));
            }
        }
    }
    content::sort(&mut entries);
    Ok(entries)
}

fn read_entry(
    dir_entry: &DirEntry,
    path: PathBuf,
    include: Filter<'_>,
) -> Result<Option<Entry>, StoreError> {
    let full_path = dir_entry.path();
    let metadata = match dir_entry.metadata() {
        // A temporary file can vanish after the listing, and may have been excluded anyway.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        metadata => metadata.map_err(StoreError::io("inspect", &full_path))?,
    };
    if !include(&path, &metadata) {
        return Ok(None);
    }
    let kind = metadata.file_type();
    let kind = if kind.is_dir() {
        Kind::Directory
    } else if kind.is_file() {
        Kind::File { executable: is_executable(&metadata), bytes: metadata.len() }
    } else if kind.is_symlink() {
        Kind::Link {
            target: fs::read_link(&full_path)
                .map_err(StoreError::io("read the link", &full_path))?,
        }
    } else {
        let description = if kind.is_fifo() {
            "a pipe"
        } else if kind.is_socket() {
            "a socket"
        } else {
            "a device"
        };
        let path = path.display();
        return Err(StoreError::InvalidRelease(format!(
            "{path} is {description}; only files, directories and links are allowed"
        )));
    };
    let other_bits = other_bits(&kind, metadata.permissions().mode());
    Ok(Some(Entry { path, kind, other_bits }))
}

/// The staged permission bits for other users. Read access is preserved, and write access is
/// removed. A readable file is executable if the owner's execute bit is set.
pub(crate) fn other_bits(kind: &Kind, mode: u32) -> u8 {
    match kind {
        Kind::Link { .. } => 7,
        Kind::Directory => (mode & 0o5) as u8,
        Kind::File { .. } if mode & 0o4 == 0 => 0,
        Kind::File { .. } => Entry::owner_bits(kind),
    }
}

/// Only the owner's execute bit is considered, so the result does not depend on who runs the scan.
fn is_executable(metadata: &Metadata) -> bool {
    metadata.permissions().mode() & 0o100 != 0
}

/// Hashes the scanned `entries` below `root`.
pub(crate) fn list(root: &Path, entries: &[Entry]) -> Result<Listing, StoreError> {
    list_counting(root, entries, drop)
}

/// Like [`list`], and calls `count` with the size of each chunk that it reads.
pub(crate) fn list_counting(
    root: &Path,
    entries: &[Entry],
    count: impl FnMut(u64) + Send,
) -> Result<Listing, StoreError> {
    let count = Mutex::new(count);
    let listed = parallel::map(entries, |entry| {
        let content = match entry.kind {
            Kind::File { .. } => file(root, entry, |chunk| {
                count.lock().unwrap_or_else(PoisonError::into_inner)(chunk.len() as u64);
                Ok(())
            })?,
            Kind::Directory | Kind::Link { .. } => [0; 32],
        };
        Ok(ListingEntry::new(entry, content))
    });
    Ok(Listing(listed.into_iter().collect::<Result<_, StoreError>>()?))
}

/// Hashes the file at `path`. `None` if there is no regular file.
pub(crate) fn content(path: &Path) -> Result<Option<FileHash>, StoreError> {
    let Some((file, metadata)) = open_regular(path)? else { return Ok(None) };
    hash(&file, metadata.len()).map(Some).map_err(StoreError::io("read", path))
}

/// Like [`open`]. `None` if there is no regular file.
pub(crate) fn open_regular(path: &Path) -> Result<Option<(File, Metadata)>, StoreError> {
    match open(path) {
        Err(StoreError::ChangedDuringRead(_)) => Ok(None),
        opened => Ok(Some(opened?).filter(|(_, metadata)| metadata.is_file())),
    }
}

/// Hashes at most `length` bytes, because the file may still be growing.
pub(crate) fn hash(file: &File, length: u64) -> io::Result<FileHash> {
    let mut read = file.take(length);
    let mut hash = Sha256::new();
    let mut buffer = buffer_for(length);
    loop {
        match read.read(&mut buffer) {
            Ok(0) => return Ok(hash.finalize().into()),
            Ok(count) => hash.update(&buffer[..count]),
            Err(error) if error.kind() == ErrorKind::Interrupted => (),
            Err(error) => return Err(error),
        }
    }
}

/// Allocates a read buffer to fit the file. Most files are small, and zeroing a large buffer would
/// cost more than hashing them.
fn buffer_for(length: u64) -> Vec<u8> {
    vec![0; length.clamp(1, BUFFER_BYTES) as usize]
}

/// Streams the file to `sink` and returns its hash. Fails if its type, size or executable bit
/// changed since the scan.
pub(crate) fn file(
    root: &Path,
    entry: &Entry,
    mut sink: impl FnMut(&[u8]) -> Result<(), StoreError>,
) -> Result<FileHash, StoreError> {
    let path = root.join(&entry.path);
    let (mut file, metadata) = open(&path)?;
    let current_kind = Kind::File { executable: is_executable(&metadata), bytes: metadata.len() };
    if !metadata.is_file() || current_kind != entry.kind {
        return Err(StoreError::ChangedDuringRead(path));
    }
    let mut hash = Sha256::new();
    let mut buffer = buffer_for(metadata.len());
    let mut remaining = metadata.len();
    loop {
        let count = match file.read(&mut buffer) {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => return Err(StoreError::io("read", path)(error)),
        };
        if count == 0 && remaining == 0 {
            return Ok(hash.finalize().into());
        }
        match remaining.checked_sub(count as u64) {
            Some(rest) if count > 0 => remaining = rest,
            _ => return Err(StoreError::ChangedDuringRead(path)),
        }
        hash.update(&buffer[..count]);
        sink(&buffer[..count])?;
    }
}

/// Opens without following symlinks or blocking on FIFOs, because the file may have been replaced
/// since the scan.
pub(crate) fn open(path: &Path) -> Result<(File, Metadata), StoreError> {
    let flags = OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let opened = OpenOptions::new().read(true).custom_flags(flags.bits().cast_signed()).open(path);
    let file = opened.map_err(|error| {
        let changed_codes = [Errno::NOENT, Errno::NOTDIR, Errno::LOOP, Errno::NXIO];
        match error.raw_os_error().map(Errno::from_raw_os_error) {
            Some(code) if changed_codes.contains(&code) => {
                StoreError::ChangedDuringRead(path.to_owned())
            }
            _ => StoreError::io("open", path)(error),
        }
    })?;
    let metadata = file.metadata().map_err(StoreError::io("inspect", path))?;
    Ok((file, metadata))
}
