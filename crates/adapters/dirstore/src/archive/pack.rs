//! Packs a release into a `.tar.zst`.
//!
//! Guarantees: the output is reproducible. Entries are sorted, timestamps and owners are fixed, and
//! modes record only whether an entry is executable and whether it is private.

use std::{
    io::{self, Write},
    os::unix::ffi::OsStrExt as _,
    path::Path,
};

use model::{ReleaseId, StageProgress};
use ports::{
    Fault,
    store::{ResolveSourceError, Target},
};
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};
use zstd::Encoder;

use super::hex;
use crate::{
    capabilities,
    content::{self, Entry, Kind},
    error::StoreError,
    listing::{Listing, ListingEntry},
    read::{self, Filter},
};

/// zstd's default level, which is fast enough to keep up with a disk.
const COMPRESSION_LEVEL: i32 = 3;
/// The tar block size.
const BLOCK_BYTES: u64 = 512;
/// The modification time of all entries. Some programs treat 0 as unset.
const MTIME_SECS: u64 = 1;

/// The result of [`pack`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packed {
    /// The archive's digest, in hex.
    pub sha256: String,
    /// The archive's size.
    pub bytes: u64,
    pub release: ReleaseId,
}

/// Packs the release in `root` and writes the archive to `to`. Blocking.
///
/// # Errors
/// `root` is not a valid release, or I/O fails.
pub fn pack(
    root: &Path,
    include: Filter<'_>,
    to: impl Write,
    on_progress: impl FnMut(StageProgress),
) -> Result<Packed, ResolveSourceError> {
    write_archive(root, include, to, on_progress).map_err(|error| match error {
        StoreError::InvalidRelease(problem) => ResolveSourceError::Invalid {
            source_name: root.display().to_string(),
            problem,
            next: "correct the release, and pack it again".to_owned(),
        },
        error => Fault::new(error.kind(), format!("pack {}", root.display()), error).into(),
    })
}

fn write_archive(
    root: &Path,
    include: Filter<'_>,
    to: impl Write,
    mut on_progress: impl FnMut(StageProgress),
) -> Result<Packed, StoreError> {
    let write_error = |error| StoreError::io("write", "the archive")(error);
    let has = |target| root.join(content::entry_point(target)).symlink_metadata().is_ok();
    let target =
        if has(Target::System) && !has(Target::Service) { Target::System } else { Target::Service };
    let entries = read::release_for_upload(root, include, target)?;
    let advice =
        "which an archive does not keep; remove them (setcap -r), or push the directory itself";
    capabilities::reject_any(root, &entries, advice)?;
    let mut encoder = Encoder::new(Hashing::new(to), COMPRESSION_LEVEL).map_err(write_error)?;
    // The size in the frame header lets a host check its disk space before downloading the rest.
    encoder
        .set_pledged_src_size(Some(length(&entries).map_err(write_error)?))
        .map_err(write_error)?;
    encoder.include_checksum(true).map_err(write_error)?;
    let mut tar = Builder::new(encoder);
    let mut progress =
        StageProgress { bytes: content::bytes(&entries), ..StageProgress::default() };
    let mut listing = Listing::default();
    for entry in &entries {
        write_header(&mut tar, entry).map_err(write_error)?;
        let mut content = [0; 32];
        if let Kind::File { bytes, .. } = entry.kind {
            content = read::file(root, entry, |part| {
                progress.bytes_done += part.len() as u64;
                on_progress(progress);
                tar.get_mut().write_all(part).map_err(write_error)
            })?;
            let padding = [0; BLOCK_BYTES as usize];
            tar.get_mut()
                .write_all(&padding[..padding_after(bytes) as usize])
                .map_err(write_error)?;
        }
        listing.0.push(ListingEntry::new(entry, content));
    }
    let mut written = tar.into_inner().and_then(Encoder::finish).map_err(write_error)?;
    written.flush().map_err(write_error)?;
    Ok(Packed {
        sha256: hex(&written.hash.finalize()),
        bytes: written.bytes,
        release: listing.id(),
    })
}

fn write_header(tar: &mut Builder<impl Write>, entry: &Entry) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mtime(MTIME_SECS);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    let others = u32::from(entry.other_bits);
    header.set_mode(0o700 | others << 3 | others);
    match &entry.kind {
        Kind::Directory => header.set_entry_type(EntryType::Directory),
        Kind::File { executable, bytes } => {
            header.set_entry_type(EntryType::Regular);
            header.set_size(*bytes);
            header.set_mode(header.mode()? & if *executable { 0o777 } else { 0o666 });
        }
        Kind::Link { target } => {
            header.set_entry_type(EntryType::Symlink);
            let target = target.as_os_str().as_bytes();
            // Write the target verbatim. The `tar` crate would normalize it, which would change the
            // release id.
            if header.set_link_name_literal(target).is_err() {
                let mut long = Header::new_gnu();
                long.set_entry_type(EntryType::GNULongLink);
                let nul_terminated: Vec<u8> = target.iter().copied().chain([0]).collect();
                long.set_size(nul_terminated.len() as u64);
                tar.append_data(&mut long, "@LongLink", &*nul_terminated)?;
            }
        }
    }
    tar.append_data(&mut header, &entry.path, io::empty())
}

/// The size of the uncompressed tar stream.
fn length(entries: &[Entry]) -> io::Result<u64> {
    let mut tar = Builder::new(Hashing::new(io::sink()));
    let mut content = 0;
    for entry in entries {
        write_header(&mut tar, entry)?;
        if let Kind::File { bytes, .. } = entry.kind {
            content += bytes + padding_after(bytes);
        }
    }
    Ok(tar.into_inner()?.bytes + content)
}

fn padding_after(bytes: u64) -> u64 {
    bytes.next_multiple_of(BLOCK_BYTES) - bytes
}

/// A writer that hashes and counts its output.
struct Hashing<W> {
    to: W,
    hash: Sha256,
    bytes: u64,
}

impl<W> Hashing<W> {
    fn new(to: W) -> Self {
        Self { to, hash: Sha256::new(), bytes: 0 }
    }
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.to.write(bytes)?;
        self.hash.update(&bytes[..count]);
        self.bytes += count as u64;
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}
