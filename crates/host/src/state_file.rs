//! Small JSON files that are replaced atomically: after a crash they have either the old or the new
//! content.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Serialize, de::DeserializeOwned};

/// A file that could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("read {path}")]
    Read { path: PathBuf, source: io::Error },
    #[error("write {path}")]
    Write { path: PathBuf, source: io::Error },
    /// The content is truncated or in an unknown format. No repair is attempted.
    #[error(
        "{path} is damaged and cannot be repaired automatically; remove the host from the fleet, move its state directory aside, and start it again. Do not delete that directory: it has the secrets and persistent data"
    )]
    Damaged { path: PathBuf, source: serde_json::Error },
}

/// Reads a file. Returns `None` if it does not exist.
///
/// # Errors
/// The file is damaged or unreadable.
pub fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    let text = match fs::read(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(FileError::Read { path: path.to_owned(), source }),
    };
    let value = serde_json::from_slice(&text)
        .map_err(|source| FileError::Damaged { path: path.to_owned(), source })?;
    Ok(Some(value))
}

/// Replaces a file durably, without blocking other tasks.
///
/// # Errors
/// The file cannot be written. The old content then remains.
pub fn write<T: Serialize>(path: &Path, value: &T) -> Result<(), FileError> {
    write_with_mode(path, value, atomicfile::PUBLIC)
}

/// Like [`write()`], for a file that only its owner may read.
///
/// # Errors
/// The file cannot be written. The old content then remains.
pub fn write_private<T: Serialize>(path: &Path, value: &T) -> Result<(), FileError> {
    write_with_mode(path, value, atomicfile::PRIVATE)
}

fn write_with_mode<T: Serialize>(path: &Path, value: &T, mode: u32) -> Result<(), FileError> {
    let fail = |source| FileError::Write { path: path.to_owned(), source };
    let text = serde_json::to_vec_pretty(value).map_err(|error| fail(io::Error::other(error)))?;
    atomicfile::blocking(|| atomicfile::replace(path, &text, mode)).map_err(fail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_torn_file_is_refused_and_an_absent_one_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("record.json");
        assert_eq!(read::<Vec<u8>>(&path).unwrap(), None);
        write(&path, &vec![1_u8, 2]).unwrap();
        assert_eq!(read::<Vec<u8>>(&path).unwrap(), Some(vec![1, 2]));
        let whole = fs::read(&path).unwrap();
        fs::write(&path, &whole[..whole.len() / 2]).unwrap();
        assert!(matches!(read::<Vec<u8>>(&path), Err(FileError::Damaged { .. })));
    }
}
