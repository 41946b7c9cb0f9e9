//! Unpacks an untrusted tar archive into drafts that only the agent can reach.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind, Read},
    num::NonZero,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use ports::supervisor::Container;
use rustix::{
    fs::{self, Advice, AtFlags, Gid, Mode, OFlags, Timespec, Timestamps, Uid},
    io::Errno,
};
use tar::{Entry, EntryType, Header};

use super::{
    END_MARKER, Folder, checksum,
    layout::{Layout, normalise},
};
use crate::writable::with_path;

/// The `tar` crate keeps an entry's long names and sparse map in memory.
const MAX_HEADER_BYTES: u64 = 4 << 20;
const BUFFER_BYTES: usize = 256 << 10;
/// The amount after which a file starts going to disk, which shortens the final flush.
const WRITEBACK_BYTES: u64 = 16 << 20;
const SPARE_INODES: u64 = 64;
const HOLE: [u8; 4096] = [0; 4096];

/// Unpacks each folder of the archive into the folder that `create_draft` returns for it. Returns
/// the number of FIFOs and devices that it left out.
pub(super) fn unpack(
    folders: &[Folder],
    source: &mut dyn Read,
    mut create_draft: impl FnMut(&Folder) -> io::Result<PathBuf>,
) -> io::Result<u64> {
    let headers = RefCell::new(Some(Vec::new()));
    let hasher = RefCell::new(crc32fast::Hasher::new());
    let mut archive = tar::Archive::new(Input { source, headers: &headers, hasher: &hasher });
    let mut awaits_checksum = false;
    let mut layout = Layout::new(folders);
    let mut drafts = BTreeMap::new();
    let mut skipped = 0;
    for entry in archive.entries()? {
        let mut entry = entry.map_err(|error| match error.kind() {
            ErrorKind::Other => {
                io::Error::other("the archive is damaged, compressed or not a tar file; pipe a .gz file through gunzip")
            }
            _ => error,
        })?;
        let kind = entry.header().entry_type();
        let name = entry.path()?.into_owned();
        if kind.is_pax_global_extensions() {
            if name == Path::new(checksum::LAST_HEADER) {
                let expected = checksum::to_comment(&hasher.borrow());
                let mut records = entry.pax_extensions()?.into_iter().flatten().flatten();
                if !records.any(|it| it.value() == Ok(&expected)) {
                    return Err(checksum::mismatch());
                }
            }
            awaits_checksum = name == Path::new(checksum::FIRST_HEADER);
            continue;
        }

        check_whole_names(&mut entry, &headers.take().unwrap_or_default())
            .map_err(with_path(&name))?;
        if matches!(kind, EntryType::Fifo | EntryType::Char | EntryType::Block) {
            skipped += 1;
        } else if let Some((folder, top, inner)) = layout.place(&name, kind.is_dir())? {
            if !drafts.contains_key(&top) {
                let root = File::open(create_draft(folder)?)?;
                drafts.insert(top.clone(), Draft { folder, root, buffer: vec![0; BUFFER_BYTES] });
            }
            let draft = drafts.get_mut(&top).expect("the draft was just added");
            draft.add(&top, &inner, &mut entry).map_err(with_path(&name))?;
        }
        headers.replace(Some(Vec::new()));
    }

    // The `tar` crate stops at the first block of zeros, which may also be damage.
    let mut rest = vec![0; END_MARKER.len() / 2];
    archive.into_inner().read_exact(&mut rest)?;
    source.take(MAX_HEADER_BYTES).read_to_end(&mut rest)?;
    if rest.len() as u64 > MAX_HEADER_BYTES || rest.iter().any(|byte| *byte != 0) {
        return Err(io::Error::other("the archive is damaged: it continues after its end"));
    }
    if awaits_checksum {
        return Err(checksum::mismatch());
    }
    if drafts.is_empty() {
        return Err(io::Error::other("the archive has no folders"));
    }
    Ok(skipped)
}

/// Treats the end of the input as an error. The `tar` crate would accept it between two entries.
struct Input<'a> {
    source: &'a mut dyn Read,
    /// Collects the bytes between the contents of two entries.
    headers: &'a RefCell<Option<Vec<u8>>>,
    hasher: &'a RefCell<crc32fast::Hasher>,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the archive is truncated"));
        }
        self.hasher.borrow_mut().update(&buffer[..count]);
        if let Some(headers) = &mut *self.headers.borrow_mut() {
            headers.extend(&buffer[..count]);
            if headers.len() as u64 > MAX_HEADER_BYTES {
                return Err(ErrorKind::Other.into());
            }
        }
        Ok(count)
    }
}

/// The `tar` crate drops a pax record with a line break, and then uses the header's shortened name.
fn check_whole_names(entry: &mut Entry<impl Read>, headers: &[u8]) -> io::Result<()> {
    let records: Vec<_> = entry.pax_extensions()?.into_iter().flatten().collect();
    let is_dropped = |key: &str| {
        let marker = format!(" {key}=");
        headers.windows(marker.len()).any(|it| it == marker.as_bytes())
            && records.iter().flatten().all(|it| it.key() != Ok(key))
    };
    if records.iter().any(Result::is_err) && (is_dropped("path") || is_dropped("linkpath")) {
        return Err(io::Error::other("a name with a line break needs `tar --format=gnu`"));
    }
    Ok(())
}

struct Draft<'a> {
    folder: &'a Folder,
    root: File,
    buffer: Vec<u8>,
}

impl Draft<'_> {
    fn add(&mut self, top: &Path, inner: &Path, entry: &mut Entry<impl Read>) -> io::Result<()> {
        let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
        if extensions.any(|it| it.key_bytes().starts_with(b"GNU.sparse.")) {
            return Err(io::Error::other("sparse files need `tar --format=gnu`"));
        }
        let kind = entry.header().entry_type();
        let target = entry.link_name()?.unwrap_or_default().into_owned();
        // GNU tar writes such a link for a file that is named twice.
        if kind.is_hard_link() && target == entry.path()? {
            return Ok(());
        }
        check_space(&self.root, entry.header().entry_size()?)?;

        let (parent, name) = self.open_parent(inner)?;
        let parent_time = parent.metadata()?.modified()?;
        // As in `tar`, a later entry replaces an earlier one. Folders stay.
        let _ = fs::unlinkat(&parent, name, AtFlags::empty());
        match kind {
            EntryType::Directory => drop(self.enter(&parent, name)?),
            _ if name == "." => return Err(io::Error::other("it must be a folder")),
            EntryType::Symlink => fs::symlinkat(&target, &parent, name)?,
            EntryType::Link => {
                let target = normalise(&target).unwrap_or_default();
                let first = target.strip_prefix(top).map_err(|_| {
                    io::Error::other("it is a hard link to a file outside its folder")
                })?;
                let (first_parent, first) = self.open_parent(first)?;
                fs::linkat(first_parent, first, &parent, name, AtFlags::empty())?;
                // The target may be a symbolic link, which a change of mode would follow.
                return parent.set_modified(parent_time);
            }
            EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                self.copy(entry, &fs::openat(&parent, name, flags, Mode::RUSR)?.into())?;
            }
            _ => return Err(io::Error::other("this type of entry is not supported")),
        }
        parent.set_modified(parent_time)?;
        self.set_metadata(&parent, name, entry.header())
    }

    fn open_parent<'p>(&self, path: &'p Path) -> io::Result<(File, &'p OsStr)> {
        let mut parts = path.iter();
        let name = parts.next_back().unwrap_or(OsStr::new("."));
        Ok((
            parts.try_fold(self.root.try_clone()?, |parent, part| self.enter(&parent, part))?,
            name,
        ))
    }

    /// Opens a folder, and creates it if necessary.
    fn enter(&self, parent: &File, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let open = || fs::openat(parent, name, flags, Mode::empty()).map(File::from);
        match open() {
            Err(Errno::NOENT) => fs::mkdirat(parent, name, Mode::from_raw_mode(0o755))?,
            Err(Errno::NOTDIR | Errno::LOOP) => {
                return Err(io::Error::other(
                    "it leads through a link or a file, and could be outside its folder",
                ));
            }
            opened => return Ok(opened?),
        }

        let created = open()?;
        std::os::unix::fs::fchown(&created, Some(self.folder.uid), Some(self.folder.gid))?;
        Ok(created)
    }

    fn copy(&mut self, entry: &mut Entry<impl Read>, file: &File) -> io::Result<()> {
        let is_sparse = entry.header().entry_type().is_gnu_sparse();
        if is_sparse {
            file.set_len(entry.size())?;
        }

        let mut offset = 0;
        let mut flushed = 0;
        while let count @ 1.. = entry.read(&mut self.buffer)? {
            // One read never spans both a hole and data.
            let bytes = &self.buffer[..count];
            if !is_sparse || bytes.chunks(HOLE.len()).any(|it| !HOLE.starts_with(it)) {
                file.write_all_at(bytes, offset)?;
            }
            offset += count as u64;
            if offset - flushed >= WRITEBACK_BYTES {
                check_space(file, 0)?;
                let _ =
                    fs::fadvise(file, flushed, NonZero::new(offset - flushed), Advice::DontNeed);
                flushed = offset;
            }
        }
        Ok(())
    }

    fn set_metadata(&self, parent: &File, name: &OsStr, header: &Header) -> io::Result<()> {
        let in_image = |id: u64| Some(self.folder.first_id? + id as u32 % Container::IDS);
        let uid = Uid::from_raw(header.uid().ok().and_then(in_image).unwrap_or(self.folder.uid));
        let gid = Gid::from_raw(header.gid().ok().and_then(in_image).unwrap_or(self.folder.gid));
        fs::chownat(parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;

        let mode = match header.entry_type() {
            EntryType::Symlink => None,
            EntryType::Directory if rustix::process::geteuid().is_root() => {
                Some(header.mode()? & 0o3777)
            }
            // Only root can fill a read-only folder.
            EntryType::Directory => Some(header.mode()? & 0o3777 | 0o700),
            _ => Some(header.mode()? & 0o777),
        };
        if let Some(mode) = mode {
            fs::chmodat(parent, name, Mode::from_raw_mode(mode), AtFlags::empty())?;
        }

        let time = Timespec { tv_sec: header.mtime().unwrap_or(0) as i64, tv_nsec: 0 };
        let times = Timestamps { last_access: time, last_modification: time };
        Ok(fs::utimensat(parent, name, &times, AtFlags::SYMLINK_NOFOLLOW)?)
    }
}

/// Leaves room for the service, which is still running.
fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let disk = fs::fstatvfs(file)?;
    let needed = bytes.saturating_add(dirstore::Limits::default().reserve_bytes);
    if atomicfile::free_bytes(&disk) < needed || (disk.f_files > 0 && disk.f_favail < SPARE_INODES)
    {
        return Err(io::Error::new(
            ErrorKind::StorageFull,
            "the disk is too full for the new data; any old data stays on it too",
        ));
    }
    Ok(())
}
