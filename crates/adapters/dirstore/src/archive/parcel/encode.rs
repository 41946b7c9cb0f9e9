//! Writes a parcel. The same release and base give the same bytes, which lets a later command
//! resume an upload.

use std::{
    collections::HashMap,
    io::{self, Read as _, Write},
    os::unix::ffi::OsStrExt as _,
};

use model::StageProgress;
use ports::parcels::Base;
use sha2::{Digest as _, Sha256};

use super::{BASE_FILE, DIRECTORY, FILE, LINK, MAGIC, SHORT_HASH_BYTES, contents::Contents};
use crate::{
    capabilities,
    error::StoreError,
    listing::{EntryTag, ListingEntry, hash_of},
};

const BUFFER_BYTES: usize = 128 << 10;
pub(super) const CAPABILITIES_ADVICE: &str = "which cannot be transferred; remove them (setcap -r), or copy the directory to the same path on every host";

/// Returns the number of files, or layers, whose content the parcel contains. `threads` is the
/// number of extra compression threads; the output is the same for any number above 0.
pub(super) fn encode(
    release: &Contents<'_>,
    base: Option<&Base>,
    to: impl Write,
    threads: u32,
    progress: &mut dyn FnMut(StageProgress),
) -> Result<usize, StoreError> {
    let mut index = BaseIndex::new(base);
    let mut unpacked_bytes = 0;
    let mut totals = StageProgress::default();
    for file in release.listing.files() {
        let bytes = release.size(file)?;
        unpacked_bytes += bytes;
        totals.bytes += if index.contains(file) { 0 } else { bytes };
        if file.tag == EntryTag::Program
            && let path = release.root.join(&file.path)
            && path.exists()
        {
            capabilities::reject_if_set(&path, &file.path, CAPABILITIES_ADVICE)?;
        }
    }
    let mut out =
        Output(zstd::Encoder::new(to, zstd::DEFAULT_COMPRESSION_LEVEL).map_err(write_error)?);
    out.0.multithread(threads).map_err(write_error)?;
    out.bytes(MAGIC)?;
    out.text(base.map_or("", |base| base.release.as_str()).as_bytes())?;
    out.bytes(&(release.listing.0.len() as u64).to_le_bytes())?;
    out.bytes(&unpacked_bytes.to_le_bytes())?;
    let mut included = 0;
    for entry in &release.listing.0 {
        match entry.tag {
            EntryTag::Directory => out.entry(DIRECTORY, entry)?,
            EntryTag::Link => {
                let target = release.link_target(entry)?;
                release.check(entry, hash_of(&target))?;
                out.entry(LINK, entry)?;
                out.text(target.as_os_str().as_bytes())?;
            }
            EntryTag::File | EntryTag::Program if let Some(skip) = index.advance_to(entry) => {
                out.entry(BASE_FILE, entry)?;
                out.bytes(&skip.to_le_bytes())?;
            }
            EntryTag::File | EntryTag::Program => {
                included += usize::from(release.listing.is_counted(entry));
                out.file(release, entry, |bytes| {
                    totals.bytes_done += bytes;
                    progress(totals);
                })?;
            }
        }
    }
    out.0.finish().and_then(|mut to| to.flush()).map_err(write_error)?;
    Ok(included)
}

fn write_error(error: io::Error) -> StoreError {
    StoreError::io("write", "the packed release")(error)
}

struct Output<W>(W);

impl<W: Write> Output<W> {
    fn bytes(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.0.write_all(bytes).map_err(write_error)
    }

    fn text(&mut self, text: &[u8]) -> Result<(), StoreError> {
        let length = u16::try_from(text.len())
            .map_err(|_| StoreError::InvalidRelease("a path is too long".into()))?;
        self.bytes(&length.to_le_bytes())?;
        self.bytes(text)
    }

    fn entry(&mut self, tag: u8, entry: &ListingEntry) -> Result<(), StoreError> {
        self.bytes(&[tag])?;
        self.bytes(&(entry.mode() as u16).to_le_bytes())?;
        self.text(entry.path.as_os_str().as_bytes())
    }

    fn file(
        &mut self,
        release: &Contents<'_>,
        entry: &ListingEntry,
        mut on_bytes: impl FnMut(u64),
    ) -> Result<(), StoreError> {
        let (mut file, mut remaining) = release.open(entry)?;
        self.entry(FILE, entry)?;
        self.bytes(&remaining.to_le_bytes())?;
        let mut hash = Sha256::new();
        let mut buffer = Vec::new();
        while remaining > 0 {
            buffer.resize(remaining.min(BUFFER_BYTES as u64) as usize, 0);
            file.read_exact(&mut buffer).map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => {
                    StoreError::ChangedDuringRead(release.root.join(&entry.path))
                }
                _ => StoreError::io("read", release.root.join(&entry.path))(error),
            })?;
            hash.update(&buffer);
            self.bytes(&buffer)?;
            remaining -= buffer.len() as u64;
            on_bytes(buffer.len() as u64);
        }
        release.check(entry, hash.finalize().into())
    }
}

/// Finds files in the base by content, so a file that was renamed is not sent again.
struct BaseIndex<'a> {
    hashes: Vec<&'a [u8]>,
    positions: HashMap<&'a [u8], usize>,
    next: usize,
}

impl<'a> BaseIndex<'a> {
    fn new(base: Option<&'a Base>) -> Self {
        let hashes: Vec<_> =
            base.iter().flat_map(|base| base.hashes.chunks_exact(SHORT_HASH_BYTES)).collect();
        Self { positions: hashes.iter().copied().zip(0..).collect(), hashes, next: 0 }
    }

    fn contains(&self, file: &ListingEntry) -> bool {
        self.positions.contains_key(&file.content[..SHORT_HASH_BYTES])
    }

    /// Advances past a base file with the same content as `file`, and returns the number of files
    /// skipped.
    fn advance_to(&mut self, file: &ListingEntry) -> Option<i64> {
        let hash = &file.content[..SHORT_HASH_BYTES];
        let is_next = self.hashes.get(self.next) == Some(&hash);
        let position = if is_next { self.next } else { *self.positions.get(hash)? };
        let skipped = position as i64 - self.next as i64;
        self.next = position + 1;
        Some(skipped)
    }
}
