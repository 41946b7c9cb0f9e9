//! Lists the entries of an uncompressed layer, without reading their content.

use std::{
    cell::Cell,
    ffi::OsStr,
    io::{self, Read, Seek, SeekFrom},
    os::unix::ffi::OsStrExt as _,
    path::{Component, Path, PathBuf},
};

use tar::EntryType;

/// The limit for one entry's headers, which the `tar` crate holds in memory.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// Linux's `PATH_MAX`, without the final NUL.
pub(crate) const MAX_PATH_BYTES: usize = 4095;

/// An entry of an image's file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    pub metadata: Metadata,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    /// Hard links have the same content.
    File(Content),
    Link(PathBuf),
    Fifo,
    Device,
}

/// The position of a file's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Content {
    /// The layer's index in the configuration.
    pub layer: usize,
    pub offset: u64,
    pub bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    pub mode: u32,
    pub uid: u64,
    pub gid: u64,
    pub mtime_secs: u64,
}

pub(crate) enum Change {
    Add(Entry),
    /// A hard link to an earlier path.
    HardLink(PathBuf),
}

/// Calls `apply` with the relative path of each entry, in order.
pub(crate) fn read(
    layer: usize,
    mut reader: impl Read + Seek,
    mut apply: impl FnMut(&Path, Change) -> Result<(), String>,
) -> Result<(), String> {
    let damaged = |error: io::Error| {
        format!(
            "it is damaged, or not a tar archive ({:.200})",
            error.to_string().escape_debug().to_string()
        )
    };
    let length = reader.seek(SeekFrom::End(0)).and_then(|length| reader.rewind().map(|()| length));
    let length = length.map_err(damaged)?;
    let remaining = Cell::new(MAX_HEADER_BYTES);
    let mut archive = tar::Archive::new(LimitedReader { reader, remaining: &remaining });
    for entry in archive.entries_with_seek().map_err(damaged)? {
        let mut entry = entry.map_err(damaged)?;
        remaining.set(MAX_HEADER_BYTES);
        if entry.header().entry_type().is_pax_global_extensions() {
            continue;
        }
        let path = relative(&entry.path_bytes())?;
        let change =
            change(&mut entry, layer, length).map_err(|problem| format!("{path:?} {problem}"))?;
        apply(&path, change)?;
    }
    Ok(())
}

fn change(
    entry: &mut tar::Entry<'_, impl Read>,
    layer: usize,
    length: u64,
) -> Result<Change, String> {
    let target = entry.link_name_bytes().map(|target| target.into_owned()).unwrap_or_default();
    let kind = match entry.header().entry_type() {
        EntryType::Link => {
            return relative(&target)
                .map(Change::HardLink)
                .map_err(|why| format!("is a hard link, and {why}"));
        }
        EntryType::Symlink
            if target.is_empty() || target.len() > MAX_PATH_BYTES || target.contains(&0) =>
        {
            return Err("is a link without a valid target".into());
        }
        EntryType::Symlink => Kind::Link(OsStr::from_bytes(&target).into()),
        EntryType::Directory => Kind::Directory,
        // Old versions of tar mark a directory only by a final slash.
        EntryType::Regular if entry.path_bytes().ends_with(b"/") => Kind::Directory,
        kind if kind.is_gnu_sparse() || is_pax_sparse(entry) => {
            return Err(
                "is a sparse file, which is not supported; create the layer without `tar --sparse`"
                    .into(),
            );
        }
        EntryType::Regular | EntryType::Continuous => {
            let offset = entry.raw_file_position();
            let bytes = entry.size();
            if offset.checked_add(bytes).is_none_or(|end| length < end) {
                return Err("is truncated".into());
            }
            Kind::File(Content { layer, offset, bytes })
        }
        EntryType::Fifo => Kind::Fifo,
        EntryType::Char | EntryType::Block => Kind::Device,
        _ => return Err("is of an unknown type".into()),
    };
    // An unreadable field counts as 0, because Go's tar reader, which Docker uses, treats an empty
    // field as 0.
    let header = entry.header();
    let metadata = Metadata {
        mode: header.mode().unwrap_or_default() & 0o7777,
        uid: header.uid().unwrap_or_default(),
        gid: header.gid().unwrap_or_default(),
        mtime_secs: header.mtime().unwrap_or_default(),
    };
    Ok(Change::Add(Entry { kind, metadata }))
}

fn is_pax_sparse(entry: &mut tar::Entry<'_, impl Read>) -> bool {
    let Ok(Some(extensions)) = entry.pax_extensions() else { return false };
    extensions.flatten().any(|extension| extension.key_bytes().starts_with(b"GNU.sparse."))
}

/// Normalizes a name. An absolute one starts at the image's root.
fn relative(name: &[u8]) -> Result<PathBuf, String> {
    if name.len() > MAX_PATH_BYTES || name.contains(&0) {
        return Err(format!("a name has a NUL byte, or more than {MAX_PATH_BYTES} bytes"));
    }
    let name = Path::new(OsStr::from_bytes(name));
    let mut path = PathBuf::new();
    for part in name.components() {
        match part {
            Component::Normal(part) => path.push(part),
            Component::ParentDir if !path.pop() => {
                return Err(format!("{name:?} leads out of the image's root"));
            }
            _ => (),
        }
    }
    Ok(path)
}

/// Fails once it has read `remaining` bytes.
struct LimitedReader<'a, R> {
    reader: R,
    remaining: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.remaining.get() == 0 {
            return Err(io::Error::other("too much metadata between two files"));
        }
        let count = self.reader.by_ref().take(self.remaining.get()).read(buf)?;
        self.remaining.set(self.remaining.get() - count as u64);
        Ok(count)
    }
}

impl<R: Seek> Seek for LimitedReader<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.reader.seek(to)
    }
}
