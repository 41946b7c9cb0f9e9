//! Writes folders as a GNU tar archive, even while they change.
//!
//! `tar::Builder` is unsuitable: it normalises the targets of links, and completes the archive when
//! it is dropped after an error.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsStr,
    fs::{File, Metadata},
    io::{self, Write},
    ops::Range,
    os::{
        fd::{AsFd as _, AsRawFd as _, BorrowedFd},
        unix::{
            ffi::OsStrExt as _,
            fs::{FileExt as _, MetadataExt as _},
        },
    },
    path::{Component, Path, PathBuf},
};

use ports::supervisor::Container;
use rustix::{
    fs::{CWD, Dir, Mode, OFlags, SeekFrom, openat, readlinkat, seek},
    io::Errno,
};
use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::{BLOCK_BYTES, Folder, checksum, distinct};
use crate::{data::MAX_LINKS, writable::with_path};

/// Completes an archive. A restore refuses an archive without it.
pub const END_MARKER: [u8; 1024] = [0; 1024];
/// Each level needs a file descriptor and a stack frame.
const MAX_DEPTH: usize = 512;
/// Later holes of a sparse file are written as zeros.
const MAX_EXTENTS: usize = 10_000;
const BUFFER_BYTES: usize = 256 << 10;
const MAX_REPORTED_LINKS: usize = 10;

/// The entries that an archive leaves out.
#[derive(Debug, Default)]
pub struct Omissions {
    /// The number of sockets, FIFOs and devices.
    pub special_files: u64,
    /// The mounts and the first few links that lead out of their folder, as `NAME -> TARGET`.
    pub outside_links: Vec<String>,
}

/// Writes the existing folders without the [`END_MARKER`].
pub fn pack(folders: &[Folder], comment: &str, output: &mut dyn Write) -> io::Result<Omissions> {
    let buffer = vec![0; BUFFER_BYTES];
    let output = checksum::Output { inner: output, hasher: crc32fast::Hasher::new() };
    let mut packer =
        Packer { output, buffer, linked: HashMap::new(), omissions: Omissions::default() };
    packer.write_comment(checksum::FIRST_HEADER, comment.len(), |_| comment.to_owned())?;
    let existing: Vec<_> = distinct(folders).into_iter().filter(|it| it.exists()).collect();
    for folder in &existing {
        packer.linked.clear();
        packer.omissions.outside_links.extend_from_slice(&folder.mounts);
        walk(folder, &mut |name, handle, metadata| packer.append(folder, name, handle, metadata))?;
    }

    packer.write_comment(checksum::LAST_HEADER, checksum::DIGITS, checksum::to_comment)?;
    // Some readers, such as Python's, fail unless an entry follows a comment.
    if let Some(folder) = existing.last() {
        let handle = File::open(&folder.path).map_err(with_path(&folder.path))?;
        packer.append(folder, &folder.archive_name(), &handle, &handle.metadata()?)?;
    }
    Ok(packer.omissions)
}

/// The folder's approximate size in an archive.
pub fn measure(folder: &Folder) -> io::Result<u64> {
    let mut blocks = 0;
    walk(folder, &mut |_, _, metadata| {
        let length = if metadata.is_file() { metadata.len() } else { 0 };
        blocks += 1 + length.div_ceil(BLOCK_BYTES).min(metadata.blocks());
        Ok(())
    })?;
    Ok(blocks * BLOCK_BYTES)
}

/// Gets an entry's name in the archive, and an `O_PATH` handle.
type Visit<'a> = &'a mut dyn FnMut(&Path, &File, &Metadata) -> io::Result<()>;

fn walk(folder: &Folder, visit: Visit) -> io::Result<()> {
    folder.check_route(&folder.entry, MAX_LINKS)?;
    if !folder.path.is_dir() {
        return Err(with_path(&folder.path)(io::Error::other("it does not lead to a folder")));
    }
    walk_entry(CWD, folder.path.as_os_str(), &folder.archive_name(), visit)
}

fn walk_entry(parent: BorrowedFd, entry: &OsStr, name: &Path, visit: Visit) -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = match openat(parent, entry, flags, Mode::empty()) {
        // The running service has just deleted it.
        Err(Errno::NOENT) => return Ok(()),
        opened => File::from(opened.map_err(|error| with_path(name)(error.into()))?),
    };
    let metadata = handle.metadata()?;
    visit(name, &handle, &metadata).map_err(with_path(name))?;
    if !metadata.is_dir() {
        return Ok(());
    }
    if name.iter().count() > MAX_DEPTH {
        return Err(io::Error::other(format!("folders are nested more than {MAX_DEPTH} deep")));
    }

    let mut children = BTreeSet::new();
    for child in Dir::new(reopen(&handle).map_err(with_path(name))?)? {
        children.insert(OsStr::from_bytes(child?.file_name().to_bytes()).to_owned());
    }
    for child in children.iter().filter(|it| *it != "." && *it != "..") {
        walk_entry(handle.as_fd(), child, &name.join(child), visit)?;
    }
    Ok(())
}

/// Opens the same inode for reading. Its name may already belong to a link or a FIFO.
fn reopen(handle: &File) -> io::Result<File> {
    File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

struct Packer<'a> {
    output: checksum::Output<'a>,
    buffer: Vec<u8>,
    /// The first name of each file with hard links. The time tells a reused inode apart.
    linked: HashMap<(u64, u64, std::time::SystemTime), PathBuf>,
    omissions: Omissions,
}

impl Packer<'_> {
    /// `comment` gets the checksum up to the end of the header, and returns `bytes` bytes.
    fn write_comment(
        &mut self,
        name: &str,
        bytes: usize,
        comment: impl FnOnce(&crc32fast::Hasher) -> String,
    ) -> io::Result<()> {
        // A pax record begins with its length, which counts its own digits.
        let text_bytes = " comment=\n".len() + bytes;
        let with_digits = |length: usize| text_bytes + length.to_string().len();
        let length = with_digits(with_digits(text_bytes)) as u64;

        let mut header = Header::new_ustar();
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(length);
        self.write_header(header, EntryType::XGlobalHeader, Path::new(name), b"")?;
        let comment = comment(&self.output.hasher);
        writeln!(self.output, "{length} comment={comment}")?;
        self.pad(length)
    }

    fn append(
        &mut self,
        folder: &Folder,
        name: &Path,
        handle: &File,
        metadata: &Metadata,
    ) -> io::Result<()> {
        // An image's range can differ between hosts, so store the ids that the container sees.
        let portable =
            |id: u32| folder.first_id.map_or(id, |first| id.saturating_sub(first) % Container::IDS);
        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & if metadata.is_dir() { 0o3777 } else { 0o777 });
        header.set_uid(portable(metadata.uid()).into());
        header.set_gid(portable(metadata.gid()).into());
        header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
        header.set_size(0);

        let inode = (metadata.dev(), metadata.ino(), metadata.modified()?);
        if metadata.is_dir() {
            self.write_header(header, EntryType::Directory, &name.join(""), b"")
        } else if metadata.is_symlink() {
            let target = readlinkat(handle, "", Vec::new())?;
            let path = Path::new(OsStr::from_bytes(target.as_bytes()));
            let reported = &mut self.omissions.outside_links;
            if reported.len() < MAX_REPORTED_LINKS && leads_outside(folder, name, path) {
                reported.push(format!("{} -> {}", name.display(), path.display()));
            }
            self.write_header(header, EntryType::Symlink, name, target.as_bytes())
        } else if !metadata.is_file() {
            self.omissions.special_files += 1;
            Ok(())
        } else if let Some(first) = self.linked.get(&inode).cloned() {
            self.write_header(header, EntryType::Link, name, first.as_os_str().as_bytes())
        } else {
            if metadata.nlink() > 1 {
                self.linked.insert(inode, name.to_owned());
            }
            self.write_file(header, name, &reopen(handle)?, metadata.len())
        }
    }

    fn write_file(
        &mut self,
        mut header: Header,
        name: &Path,
        file: &File,
        length: u64,
    ) -> io::Result<()> {
        let extents = extents(file, length)?;
        let stored = extents.iter().map(|it| it.end - it.start).sum();
        header.set_size(stored);
        if let Some(gnu) = header.as_gnu_mut().filter(|_| stored < length) {
            let mut rest = extents.iter();
            gnu.set_real_size(length);
            let mut has_more = list_extents(&mut gnu.sparse, &mut rest);
            gnu.set_is_extended(has_more);
            self.write_header(header, EntryType::GNUSparse, name, b"")?;
            while has_more {
                let mut next = GnuExtSparseHeader::new();
                has_more = list_extents(&mut next.sparse, &mut rest);
                next.set_is_extended(has_more);
                self.output.write_all(next.as_bytes())?;
            }
        } else {
            self.write_header(header, EntryType::Regular, name, b"")?;
        }

        for Range { mut start, end } in extents {
            while start < end {
                let buffer = &mut self.buffer[..(end - start).min(BUFFER_BYTES as u64) as usize];
                let mut count = file.read_at(buffer, start)?;
                // The file has shrunk, but the header has announced its length.
                if count == 0 {
                    buffer.fill(0);
                    count = buffer.len();
                }
                self.output.write_all(&buffer[..count])?;
                start += count as u64;
            }
        }
        self.pad(stored)
    }

    fn write_header(
        &mut self,
        mut header: Header,
        kind: EntryType,
        name: &Path,
        target: &[u8],
    ) -> io::Result<()> {
        let fields = header.as_old_mut();
        for (field, text, extension) in [
            (&mut fields.name, name.as_os_str().as_bytes(), EntryType::GNULongName),
            (&mut fields.linkname, target, EntryType::GNULongLink),
        ] {
            let fitting = text.len().min(field.len());
            field[..fitting].copy_from_slice(&text[..fitting]);
            if text.len() > fitting {
                let mut long = Header::new_gnu();
                long.set_size(text.len() as u64 + 1);
                self.write_header(long, extension, Path::new("././@LongLink"), b"")?;
                self.output.write_all(&[text, &[0]].concat())?;
                self.pad(text.len() as u64 + 1)?;
            }
        }

        header.set_entry_type(kind);
        header.set_cksum();
        self.output.write_all(header.as_bytes())
    }

    fn pad(&mut self, length: u64) -> io::Result<()> {
        self.output
            .write_all(&END_MARKER[..(length.next_multiple_of(BLOCK_BYTES) - length) as usize])
    }
}

/// Judges by the names alone, because the agent follows none of the service's links.
fn leads_outside(folder: &Folder, name: &Path, target: &Path) -> bool {
    if target.is_absolute() {
        let own_names = [&folder.path, &folder.entry, &folder.sharing_key.1];
        return !own_names.iter().any(|it| target.starts_with(it));
    }

    let mut depth = name.iter().count() - folder.archive_name().iter().count() - 1;
    for part in target.components() {
        match part {
            Component::ParentDir if depth == 0 => return true,
            Component::ParentDir => depth -= 1,
            Component::Normal(_) => depth += 1,
            _ => (),
        }
    }
    false
}

/// The parts of a file that are not holes. The last one ends at `length`, and may be empty.
fn extents(file: &File, length: u64) -> io::Result<Vec<Range<u64>>> {
    let find = |position| match seek(file, position) {
        Err(Errno::NXIO) => Ok(length),
        found => found.map(|offset| offset.min(length)),
    };
    let mut extents = Vec::new();
    let mut end = 0;
    while end < length {
        let start = find(SeekFrom::Data(end))?;
        let hole = if extents.len() < MAX_EXTENTS { find(SeekFrom::Hole(start))? } else { length };
        end = hole.next_multiple_of(BLOCK_BYTES).min(length);
        extents.push(start..end);
    }
    Ok(extents)
}

/// Fills a header's slots, and returns whether extents remain.
fn list_extents(slots: &mut [GnuSparseHeader], extents: &mut std::slice::Iter<Range<u64>>) -> bool {
    for (slot, extent) in slots.iter_mut().zip(&mut *extents) {
        slot.set_offset(extent.start);
        slot.set_length(extent.end - extent.start);
    }
    extents.len() > 0
}
