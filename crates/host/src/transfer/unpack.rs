//! Unpacks an untrusted tar archive into drafts that only the agent can reach.

use std::{
    cell::Cell,
    collections::BTreeMap,
    ffi::OsStr,
    fs::File,
    io::{self, ErrorKind, Read},
    num::NonZero,
    os::unix::fs::FileExt as _,
    path::{Component, Path, PathBuf},
};

use ports::supervisor::Container;
use rustix::{
    fs::{self, Advice, AtFlags, Gid, Mode, OFlags, Timespec, Timestamps, Uid},
    io::Errno,
};
use tar::{Entry, EntryType, Header};

use super::{END_MARKER, Folder, distinct};
use crate::{data, writable::with_path};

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
    let allowance = Cell::new(MAX_HEADER_BYTES);
    let mut archive = tar::Archive::new(Input { source, allowance: &allowance });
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
            continue;
        }

        allowance.set(u64::MAX);
        let (top, inner) = split(&name)?;
        if matches!(kind, EntryType::Fifo | EntryType::Char | EntryType::Block) {
            skipped += 1;
        } else if !kind.is_dir() || top.iter().count() == 2 {
            if !drafts.contains_key(&top) {
                let folder = find_folder(folders, &top)?;
                let root = File::open(create_draft(folder)?)?;
                drafts.insert(top.clone(), Draft { folder, root, buffer: vec![0; BUFFER_BYTES] });
            }
            let draft = drafts.get_mut(&top).expect("the draft was just added");
            draft.add(&top, &inner, &mut entry).map_err(with_path(&name))?;
        }
        allowance.set(MAX_HEADER_BYTES);
    }

    // The `tar` crate stops at the first block of zeros, which may also be damage.
    let mut rest = vec![0; END_MARKER.len() / 2];
    archive.into_inner().read_exact(&mut rest)?;
    source.take(MAX_HEADER_BYTES).read_to_end(&mut rest)?;
    if rest.len() as u64 > MAX_HEADER_BYTES || rest.iter().any(|byte| *byte != 0) {
        return Err(io::Error::other("the archive is damaged: it continues after its end"));
    }
    if drafts.is_empty() {
        return Err(io::Error::other("the archive has no folders"));
    }
    Ok(skipped)
}

/// Treats the end of the input as an error. The `tar` crate would accept it between two entries.
struct Input<'a> {
    source: &'a mut dyn Read,
    allowance: &'a Cell<u64>,
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        if count == 0 && !buffer.is_empty() {
            return Err(io::Error::new(ErrorKind::UnexpectedEof, "the archive is truncated"));
        }
        self.allowance.set(self.allowance.get().checked_sub(count as u64).ok_or(ErrorKind::Other)?);
        Ok(count)
    }
}

/// Splits a name into `SERVICE/FOLDER` and the rest.
fn split(name: &Path) -> io::Result<(PathBuf, PathBuf)> {
    let parts = name.components().filter(|part| *part != Component::CurDir);
    if !parts.clone().all(|part| matches!(part, Component::Normal(_))) {
        return Err(io::Error::other(format!("{} is outside its folder", name.display())));
    }
    Ok((parts.clone().take(2).collect(), parts.skip(2).collect()))
}

/// The service may have been renamed since the save, or changed between a folder and an image.
fn find_folder<'a>(folders: &'a [Folder], top: &Path) -> io::Result<&'a Folder> {
    let name = top.iter().nth(1).unwrap_or_default().to_string_lossy().replace('+', "/");
    let name = Path::new(&name);
    let all = distinct(folders);
    let exact = folders.iter().find(|it| it.archive_name() == top);
    let mut matching = all.iter().filter(|it| match exact {
        Some(exact) => it.path == exact.path,
        None => it.name == name || data::is_alias(&it.name, name),
    });
    if let (Some(only), None) = (matching.next(), matching.next()) {
        return Ok(only);
    }

    let names: Vec<_> = all.iter().map(|it| it.archive_name().display().to_string()).collect();
    Err(io::Error::other(format!(
        "the archive has {}, which is not a persistent folder; expected {}",
        top.display(),
        names.join(", ")
    )))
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
                let (_, first) =
                    split(&target).ok().filter(|(other, _)| other == top).ok_or_else(|| {
                        io::Error::other("it is a hard link to a file outside its folder")
                    })?;
                let (first_parent, first) = self.open_parent(&first)?;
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
    if disk.f_bavail.saturating_mul(disk.f_frsize) < needed
        || (disk.f_files > 0 && disk.f_favail < SPARE_INODES)
    {
        return Err(io::Error::new(
            ErrorKind::StorageFull,
            "the disk is too full for the new data; any old data stays on it too",
        ));
    }
    Ok(())
}
