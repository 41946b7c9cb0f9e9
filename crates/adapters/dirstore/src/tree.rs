//! Writes a release's entries to a new directory.
//!
//! Guarantees: nothing is written outside the root, because every parent directory is created here.
//! The size limits are never exceeded.

use std::{
    collections::{HashMap, HashSet},
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Read, Write as _},
    os::unix::fs::{PermissionsExt as _, symlink},
    path::{Component, Path, PathBuf},
};

use ports::store::Target;
use sha2::{Digest as _, Sha256};

use crate::{
    capabilities,
    content::{self, Entry, Kind},
    error::StoreError,
    flush::Flusher,
    layers, links,
    listing::{EntryTag, FileHash, Listing, ListingEntry},
    parallel, read,
    release_dir::ReleaseDir,
    sharing::{Donor, Unchanged},
    write,
};

const BUFFER_BYTES: usize = 128 * 1024;
/// Matches Linux's `PATH_MAX`.
const MAX_PATH_BYTES: usize = 4096;
/// Maximum number of path components.
const MAX_DEPTH: usize = 256;
/// Bytes written between background flushes and free space checks.
const FLUSH_INTERVAL_BYTES: u64 = 32 << 20;

/// The mode of an image's files, which only the agent reads.
pub(crate) const PRIVATE: u32 = 0o400;

/// Limits on an unpacked tree.
pub(crate) trait Bounds {
    /// The limit that a tree of this size exceeds, if any. `name_bytes` counts paths and the
    /// targets of links.
    fn problem(&self, entries: usize, bytes: u64, name_bytes: u64) -> Option<String>;
    /// The store that receives the tree. `None` on a client, which unpacks a release only to upload
    /// it.
    fn release_dir(&self) -> Option<&ReleaseDir>;
    /// The target of the release: a service or the system.
    fn target(&self) -> Target {
        self.release_dir().map_or(Target::Service, |release_dir| release_dir.target)
    }
    /// Ensures that `bytes` more fit on the disk.
    fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        self.release_dir().map_or(Ok(()), |release_dir| release_dir.make_room(0, bytes))
    }
}

/// The store's own limits.
impl Bounds for ReleaseDir {
    fn problem(&self, entries: usize, bytes: u64, _name_bytes: u64) -> Option<String> {
        self.limits.problem(entries, bytes)
    }

    fn release_dir(&self) -> Option<&ReleaseDir> {
        Some(self)
    }
}

/// A partially unpacked directory tree.
pub(crate) struct Tree<'a> {
    root: &'a Path,
    bounds: &'a dyn Bounds,
    entries: HashMap<PathBuf, (Entry, FileHash)>,
    bytes: u64,
    /// The part of `bytes` that takes new disk space.
    written_bytes: u64,
    name_bytes: u64,
    /// `None` on a client, whose temporary copy need not be durable.
    flusher: Option<Flusher>,
    buffer: Vec<u8>,
}

impl<'a> Tree<'a> {
    /// Creates `root`, which must not exist.
    pub(crate) fn new(root: &'a Path, bounds: &'a dyn Bounds) -> Result<Self, StoreError> {
        fs::create_dir(root).map_err(StoreError::io("create", root))?;
        if let Some(store) = bounds.release_dir() {
            crate::isolation::restrict(&store.folder, root)
                .map_err(StoreError::io("restrict access to", root))?;
        }
        let flusher = bounds.release_dir().map(|_| Flusher::begin(root)).transpose()?;
        let entries = HashMap::new();
        let buffer = vec![0; BUFFER_BYTES];
        Ok(Self {
            root,
            bounds,
            entries,
            bytes: 0,
            written_bytes: 0,
            name_bytes: 0,
            flusher,
            buffer,
        })
    }

    pub(crate) fn folder(&mut self, path: &Path, mode: u32) -> Result<(), StoreError> {
        if path.as_os_str().is_empty() {
            return Ok(());
        }
        let exists = self.entries.get(path).is_some_and(|(entry, _)| entry.kind == Kind::Directory);
        if !exists {
            self.create_parents(path)?;
            self.make_folder(path)?;
        }
        // This also sets the mode of a directory that an earlier entry created implicitly.
        self.record(path, Kind::Directory, mode, [0; 32])
    }

    fn make_folder(&self, path: &Path) -> Result<(), StoreError> {
        let target = self.root.join(path);
        fs::create_dir(&target).map_err(StoreError::io("create", target))
    }

    /// Writes a file, and checks its size against `length` if given.
    pub(crate) fn file(
        &mut self,
        path: &Path,
        mode: u32,
        length: Option<u64>,
        mut from: impl Read,
    ) -> Result<FileHash, StoreError> {
        self.create_parents(path)?;
        let target = self.root.join(path);
        let mut file = write::create(&target, 0o600)?;
        let mut hash = Sha256::new();
        let mut bytes = 0;
        loop {
            let count = match from.read(&mut self.buffer) {
                Ok(0) => break,
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(read_error(&error)),
            };
            bytes += count as u64;
            self.grow(count as u64)?;
            hash.update(&self.buffer[..count]);
            file.write_all(&self.buffer[..count]).map_err(StoreError::io("write", &target))?;
        }
        if length.is_some_and(|length| length != bytes) {
            return Err(StoreError::InvalidRelease(format!(
                "it is truncated in {}",
                path.display()
            )));
        }
        let hash = hash.finalize().into();
        self.finish_file(path, &file, mode, bytes, hash).map(|()| hash)
    }

    /// Copies a scanned file from below `source`, with its capabilities.
    pub(crate) fn copy(
        &mut self,
        source: &Path,
        entry: &Entry,
        mut count: impl FnMut(u64),
    ) -> Result<(), StoreError> {
        self.create_parents(&entry.path)?;
        let target = self.root.join(&entry.path);
        let mut file = write::create(&target, 0o600)?;
        let mut bytes = 0;
        let hash = read::file(source, entry, |chunk| {
            bytes += chunk.len() as u64;
            count(chunk.len() as u64);
            self.grow(chunk.len() as u64)?;
            file.write_all(chunk).map_err(StoreError::io("write", &target))
        })?;
        self.finish_file(&entry.path, &file, ListingEntry::new(entry, hash).mode(), bytes, hash)?;
        capabilities::copy(&source.join(&entry.path), &target)
    }

    /// Adds files that share their disk space with the donor's. Returns those that must be copied
    /// instead.
    pub(crate) fn share<'w, 'l>(
        &mut self,
        donor: &Donor,
        files: &'w [Unchanged<'l>],
    ) -> Result<Vec<&'w Unchanged<'l>>, StoreError> {
        let mut paths = HashSet::new();
        for file in files {
            self.create_parents(&file.path)?;
            if !paths.insert(&file.path) {
                return Err(appears_twice(&file.path));
            }
        }
        // Check again: the loop above may have created a parent directory at the path of another
        // file in the batch.
        if let Some(file) = files.iter().find(|file| self.has(&file.path)) {
            return Err(appears_twice(&file.path));
        }
        let kind =
            |file: &Unchanged<'_>, bytes| Kind::File { executable: file.mode & 0o100 != 0, bytes };
        let root = self.root;
        let sizes = parallel::map(files, |file| {
            let other_bits = read::other_bits(&kind(file, 0), file.mode);
            let entry = Entry { path: file.path.clone(), kind: kind(file, 0), other_bits };
            donor.share(file.original, root, &ListingEntry::new(&entry, file.original.content))
        });
        let mut to_copy = Vec::new();
        for (file, size) in files.iter().zip(sizes) {
            let Some(bytes) = size? else {
                to_copy.push(file);
                continue;
            };
            self.bytes = self.bytes.saturating_add(bytes);
            self.record(&file.path, kind(file, bytes), file.mode, file.original.content)?;
        }
        Ok(to_copy)
    }

    /// Unpacks a hard link as a copy of the earlier file `first`.
    pub(crate) fn hard_link(&mut self, path: &Path, first: &Path) -> Result<(), StoreError> {
        let Some((Entry { kind: Kind::File { executable, bytes }, other_bits, .. }, hash)) =
            self.entries.get(first)
        else {
            let path = path.display();
            let first = first.display();
            return Err(StoreError::InvalidRelease(format!(
                "{path} is a hard link to {first}, which is not an earlier file in the archive"
            )));
        };
        // Use the permissions of the original.
        let mode = 0o600 | u32::from(*other_bits) | if *executable { 0o100 } else { 0 };
        let bytes = *bytes;
        let hash = *hash;
        self.create_parents(path)?;
        self.grow(bytes)?;
        let target = self.root.join(path);
        // On a case-insensitive file system, as on macOS, `target` may name an earlier symlink,
        // which `fs::copy` would write through.
        let mut file = write::create(&target, 0o600)?;
        let copied =
            File::open(self.root.join(first)).and_then(|mut from| io::copy(&mut from, &mut file));
        copied.map_err(StoreError::io("write", &target))?;
        self.finish_file(path, &file, mode, bytes, hash)
    }

    /// Adds a layer as a hard link to `file`, whose hash is known.
    pub(crate) fn layer(
        &mut self,
        path: &Path,
        file: &Path,
        hash: FileHash,
    ) -> Result<(), StoreError> {
        self.create_parents(path)?;
        let target = self.root.join(path);
        fs::hard_link(file, &target).map_err(StoreError::io("link", &target))?;
        let (file, metadata) = read::open(&target)?;
        self.grow(metadata.len())?;
        self.finish_file(path, &file, PRIVATE, metadata.len(), hash)
    }

    pub(crate) fn has(&self, path: &Path) -> bool {
        self.entries.contains_key(path)
    }

    /// The hash of each regular file.
    pub(crate) fn into_hashes(self) -> HashMap<PathBuf, FileHash> {
        let files = self
            .entries
            .into_iter()
            .filter(|(_, (entry, _))| matches!(entry.kind, Kind::File { .. }));
        files.map(|(path, (_, hash))| (path, hash)).collect()
    }

    pub(crate) fn link(&mut self, path: &Path, target: &Path) -> Result<(), StoreError> {
        self.create_parents(path)?;
        let link = self.root.join(path);
        symlink(target, &link).map_err(StoreError::io("create the link", link))?;
        self.record(path, Kind::Link { target: target.to_owned() }, 0o777, [0; 32])
    }

    fn finish_file(
        &mut self,
        path: &Path,
        file: &File,
        mode: u32,
        bytes: u64,
        hash: FileHash,
    ) -> Result<(), StoreError> {
        self.record(path, Kind::File { executable: mode & 0o100 != 0, bytes }, mode, hash)?;
        let mode = self
            .entries
            .get(path)
            .map_or(0, |(entry, hash)| ListingEntry::new(entry, *hash).mode());
        let result = file.set_permissions(Permissions::from_mode(mode));
        result.map_err(StoreError::io("make read-only", self.root.join(path)))
    }

    fn record(
        &mut self,
        path: &Path,
        kind: Kind,
        mode: u32,
        hash: FileHash,
    ) -> Result<(), StoreError> {
        let other_bits = read::other_bits(&kind, mode);
        let target = if let Kind::Link { target } = &kind { target.as_os_str().len() } else { 0 };
        self.name_bytes += (path.as_os_str().len() + target) as u64;
        self.entries
            .insert(path.to_owned(), (Entry { path: path.to_owned(), kind, other_bits }, hash));
        self.check()
    }

    fn grow(&mut self, bytes: u64) -> Result<(), StoreError> {
        let steps = self.written_bytes / FLUSH_INTERVAL_BYTES;
        self.bytes = self.bytes.saturating_add(bytes);
        self.written_bytes = self.written_bytes.saturating_add(bytes);
        self.check()?;
        if steps < self.written_bytes / FLUSH_INTERVAL_BYTES {
            self.flusher.iter().for_each(Flusher::request_flush);
            self.bounds.check_room(0)?;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), StoreError> {
        self.bounds
            .problem(self.entries.len(), self.bytes, self.name_bytes)
            .map_or(Ok(()), |problem| Err(StoreError::InvalidRelease(problem)))
    }

    /// Creates the missing parents of a new entry. Rejects duplicates, and parents that are
    /// symlinks or files.
    fn create_parents(&mut self, path: &Path) -> Result<(), StoreError> {
        if self.has(path) {
            return Err(appears_twice(path));
        }
        let mut missing = Vec::new();
        for ancestor in path.ancestors().skip(1).filter(|ancestor| !ancestor.as_os_str().is_empty())
        {
            match self.entries.get(ancestor) {
                Some((Entry { kind: Kind::Directory, .. }, _)) => break,
                Some(_) => {
                    let path = path.display();
                    let ancestor = ancestor.display();
                    return Err(StoreError::InvalidRelease(format!(
                        "{path} is below {ancestor}, which is not a directory"
                    )));
                }
                None => missing.push(ancestor),
            }
        }
        for folder in missing.into_iter().rev() {
            self.make_folder(folder)?;
            self.record(folder, Kind::Directory, 0o755, [0; 32])?;
        }
        Ok(())
    }

    /// Validates the tree, makes it read-only and flushes it. Returns the listing, and whether the
    /// release has a migration.
    pub(crate) fn end(self) -> Result<(Listing, bool), StoreError> {
        let mut sorted: Vec<(Entry, FileHash)> = self.entries.into_values().collect();
        sorted.sort_unstable_by(|(one, _), (other, _)| content::order(&one.path, &other.path));
        let listing =
            Listing(sorted.iter().map(|(entry, hash)| ListingEntry::new(entry, *hash)).collect());
        let entries: Vec<Entry> = sorted.into_iter().map(|(entry, _)| entry).collect();
        let check_links = if self.bounds.release_dir().is_some() {
            links::check
        } else {
            links::check_for_upload
        };
        check_links(self.root, &entries).map_err(StoreError::InvalidRelease)?;
        layers::check(self.root, &listing)?;
        let migrates = crate::read::check_entry_points(self.root, &entries, self.bounds.target())?;
        for entry in listing.0.iter().rev().filter(|entry| entry.tag == EntryTag::Directory) {
            write::make_read_only(&self.root.join(&entry.path), entry.mode())?;
        }
        write::make_read_only(self.root, write::READ_ONLY)?;
        self.flusher.map_or(Ok(()), Flusher::end).map_err(StoreError::io("flush", self.root))?;
        Ok((listing, migrates))
    }
}

fn appears_twice(path: &Path) -> StoreError {
    StoreError::InvalidRelease(format!("{} appears twice", path.display()))
}

/// Normalizes an entry's path, and rejects paths that escape the root. An empty result is the root
/// itself.
pub(crate) fn relative_path(path: &Path) -> Result<PathBuf, StoreError> {
    if path.as_os_str().len() > MAX_PATH_BYTES {
        return Err(StoreError::InvalidRelease(format!(
            "it has a path of more than {MAX_PATH_BYTES} bytes"
        )));
    }
    if path.components().count() > MAX_DEPTH {
        return Err(StoreError::InvalidRelease(format!(
            "it has a path that is more than {MAX_DEPTH} levels deep"
        )));
    }
    let mut relative_path = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => relative_path.push(name),
            Component::CurDir => (),
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                return Err(StoreError::InvalidRelease(format!(
                    "{} points outside the archive",
                    path.display()
                )));
            }
        }
    }
    Ok(relative_path)
}

/// Converts a read error into an invalid-archive error.
pub(crate) fn read_error(error: &std::io::Error) -> StoreError {
    StoreError::InvalidRelease(match error.kind() {
        ErrorKind::UnexpectedEof => "it is truncated".to_owned(),
        _ => format!(
            "it is damaged or not a .tar.zst, a .tar.gz, a .tar or a Linux executable ({error})"
        ),
    })
}
