//! The checksum that tells a damaged archive from an intact one. A tar file has none for contents.
//!
//! It is a pax comment near the end, which `tar` and older agents ignore. It covers every byte before
//! the comment's record.

use std::io::{self, Write};

use crc32fast::Hasher;

/// The name of an archive's first header. It announces the checksum, so that a zeroed end is noticed.
pub(super) const FIRST_HEADER: &str = "pax_global_header_before_crc32";
/// The name of the header whose comment is the checksum.
pub(super) const LAST_HEADER: &str = "pax_global_header_with_crc32";
pub(super) const DIGITS: usize = 8;

pub(super) fn to_comment(hasher: &Hasher) -> String {
    format!("{:0DIGITS$x}", hasher.clone().finalize())
}

pub(super) fn mismatch() -> io::Error {
    io::Error::other(
        "the archive is damaged, or was edited: its checksum does not match. Use another copy, or unpack it with `tar`, check the files, and pack them again",
    )
}

/// Computes the checksum of everything that is written.
pub(super) struct Output<'a> {
    pub(super) inner: &'a mut dyn Write,
    pub(super) hasher: Hasher,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
