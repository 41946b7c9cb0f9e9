//! Disk space and inodes that are set aside for small writes that must not fail.
//!
//! Any process of the reserve's owner can use it, for any file below the directory that contains
//! the reserve. Space is released in small pieces, each just before a write, because the program
//! that has filled the disk would use up any space that stayed free.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FallocateFlags, fallocate, statvfs},
    io::Errno,
};

/// The size of a complete reserve.
pub const BYTES: u64 = 16 << 20;
/// The number of empty files in a complete reserve.
pub const INODES: u64 = 32;

const FOLDER: &str = "disk-reserve";
const SPACE_FILE: &str = "space";
/// The space released for a write's first retry. It doubles with each further retry, up to
/// [`MAX_PIECE_BYTES`].
const BLOCK_BYTES: u64 = 4096;
const MAX_PIECE_BYTES: u64 = 512 << 10;

/// Creates or completes the reserve in `dir`. A file system that cannot preallocate gets only the
/// inodes.
///
/// # Errors
/// The disk is full or not writable.
pub fn fill(dir: &Path) -> io::Result<()> {
    let folder = dir.join(FOLDER);
    if !folder.is_dir() {
        DirBuilder::new().mode(0o700).create(&folder)?;
    }
    for missing in inode_files(&folder).filter(|file| !file.exists()) {
        File::create(missing)?;
    }
    if bytes_left(dir) >= BYTES {
        return Ok(());
    }
    let space =
        File::options().write(true).create(true).truncate(false).open(folder.join(SPACE_FILE))?;
    match fallocate(&space, FallocateFlags::empty(), 0, BYTES) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The space that the reserve in `dir` still holds. A copy of the directory may have a sparse file,
/// which holds none.
#[must_use]
pub fn bytes_left(dir: &Path) -> u64 {
    fs::metadata(dir.join(FOLDER).join(SPACE_FILE))
        .map_or(0, |file| file.len().min(file.blocks() * 512))
}

/// The inodes that the reserve in `dir` still holds.
#[must_use]
pub fn inodes_left(dir: &Path) -> u64 {
    inode_files(&dir.join(FOLDER)).map(|file| u64::from(file.exists())).sum()
}

/// Calls `write`, which writes to `path`. While the disk is full, releases a piece of the reserve
/// and calls it again. `write` must not use the reserve itself, because that is locked meanwhile.
///
/// # Errors
/// `write` failed for another reason, or `path` has no reserve left.
pub fn retry<T>(path: &Path, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut result = write();
    if !is_out_of_space(&result) {
        return result;
    }
    let Some(mut reserve) = find(path).and_then(|folder| Reserve::lock(folder).ok()) else {
        return result;
    };
    let before = reserve.length;
    let mut bytes = BLOCK_BYTES;
    while is_out_of_space(&result) && reserve.release(bytes) {
        result = write();
        bytes = (bytes * 2).min(MAX_PIECE_BYTES);
    }
    reserve.reclaim(before);
    result
}

fn is_out_of_space<T>(result: &io::Result<T>) -> bool {
    result.as_ref().is_err_and(|it| {
        matches!(it.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    })
}

/// A reserve that no other writer uses until this is dropped.
struct Reserve {
    folder: PathBuf,
    space: File,
    length: u64,
}

impl Reserve {
    fn lock(folder: PathBuf) -> io::Result<Self> {
        let space = File::options().write(true).open(folder.join(SPACE_FILE))?;
        space.lock()?;
        Ok(Self { length: space.metadata()?.len(), folder, space })
    }

    /// Releases an inode if only inodes are lacking, and otherwise `bytes`. Returns false if
    /// nothing is left.
    fn release(&mut self, bytes: u64) -> bool {
        // Check for free space too: XFS allocates inodes from it, so a full XFS disk also reports
        // no free inodes.
        let lacks_inodes = statvfs(&self.folder).is_ok_and(|disk| {
            disk.f_files > 0
                && disk.f_ffree == 0
                && disk.f_bfree.saturating_mul(disk.f_frsize) > MAX_PIECE_BYTES
        });
        if lacks_inodes {
            return inode_files(&self.folder).any(|file| fs::remove_file(file).is_ok());
        }
        let had_space = self.length > 0;
        self.length = self.length.saturating_sub(bytes);
        had_space && self.space.set_len(self.length).is_ok()
    }

    /// Grows the reserve back towards `length` with the space that a write did not use. That can be
    /// most of it, because XFS accepts a write only with far more free space than the write
    /// needs.
    fn reclaim(&mut self, length: u64) {
        let mut bytes = (length - self.length).next_power_of_two();
        while bytes >= BLOCK_BYTES {
            if self.length + bytes <= length
                && fallocate(&self.space, FallocateFlags::empty(), self.length, bytes).is_ok()
            {
                self.length += bytes;
            }
            bytes /= 2;
        }
    }
}

/// The nearest reserve above `path` on the same disk. Skips other users' folders, which could link
/// to any file.
fn find(path: &Path) -> Option<PathBuf> {
    let device = fs::metadata(path.parent()?).ok()?.dev();
    let user = rustix::process::geteuid().as_raw();
    path.ancestors().skip(1).map(|dir| dir.join(FOLDER)).find(|folder| {
        fs::symlink_metadata(folder)
            .is_ok_and(|it| it.is_dir() && it.dev() == device && it.uid() == user)
    })
}

fn inode_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    (0..INODES).map(|number| folder.join(format!("inode-{number}")))
}

#[cfg(test)]
mod tests {
    use io::ErrorKind::{PermissionDenied, StorageFull};

    use super::*;

    /// Fails a write under `dir` this many times. Returns its result, and the reserve's size at
    /// each attempt.
    fn write_failing(dir: &Path, kind: io::ErrorKind, times: usize) -> (io::Result<()>, Vec<u64>) {
        fs::create_dir_all(dir.join("services")).unwrap();
        let mut sizes = Vec::new();
        let result = retry(&dir.join("services/file"), || {
            sizes.push(bytes_left(dir));
            if sizes.len() > times { Ok(()) } else { Err(kind.into()) }
        });
        (result, sizes)
    }

    fn filled() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        fill(dir.path()).unwrap();
        dir
    }

    #[test]
    fn space_is_released_in_pieces_and_reclaimed() {
        let dir = filled();
        let (result, sizes) = write_failing(dir.path(), StorageFull, 2);
        result.unwrap();
        assert_eq!(sizes, [BYTES, BYTES - BLOCK_BYTES, BYTES - 3 * BLOCK_BYTES]);
        assert_eq!(bytes_left(dir.path()), BYTES);
    }

    #[test]
    fn other_errors_are_not_retried() {
        assert_eq!(write_failing(filled().path(), PermissionDenied, 1).1, [BYTES]);
    }

    #[test]
    fn empty_reserve_fails_the_write() {
        let (result, sizes) = write_failing(filled().path(), StorageFull, usize::MAX);
        assert_eq!(result.unwrap_err().kind(), StorageFull);
        assert_eq!(sizes.last(), Some(&0));
    }

    #[test]
    fn symlinked_reserve_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let other = filled();
        std::os::unix::fs::symlink(other.path().join(FOLDER), dir.path().join(FOLDER)).unwrap();
        assert_eq!(write_failing(dir.path(), StorageFull, 1).1, [BYTES]);
    }
}
