//! Locates this program's executable, even if it was replaced while the program runs.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

/// The running executable, even if its file was replaced or deleted.
pub(crate) const RUNNING: &str = "/proc/self/exe";
/// The suffix that the kernel adds to the path of an unlinked file.
const DELETED: &[u8] = b" (deleted)";

/// The file that this program was started from, or its replacement. Falls back to `/proc/self/exe`
/// if neither exists.
pub fn current_exe() -> PathBuf {
    std::env::current_exe()
        .ok()
        .and_then(|reported| file(&reported))
        .unwrap_or_else(|| RUNNING.into())
}

/// The executable for keepers and check responders: `deployinatord-keeper` if it is installed, or
/// else this program.
pub(crate) fn keeper() -> PathBuf {
    sibling("deployinatord-keeper").unwrap_or_else(current_exe)
}

/// The program with this name in the same directory as this one, if there is one.
fn sibling(name: &str) -> Option<PathBuf> {
    let reported = std::env::current_exe().ok()?;
    Some(reported.with_file_name(name)).filter(|path| path.is_file())
}

/// Resolves a path that the kernel reports to an existing file.
fn file(reported: &Path) -> Option<PathBuf> {
    if reported.is_file() {
        return Some(reported.to_owned());
    }
    let path = reported.as_os_str().as_bytes().strip_suffix(DELETED)?;
    Some(PathBuf::from(OsStr::from_bytes(path))).filter(|path| path.is_file())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn program_is_found_if_replaced_but_not_if_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("deployinatord");
        let reported = folder.path().join("deployinatord (deleted)");
        assert_eq!(file(&reported), None, "the file was deleted");
        fs::write(&path, "").unwrap();
        assert_eq!(file(&path).as_ref(), Some(&path));
        assert_eq!(file(&reported).as_ref(), Some(&path), "the file was replaced");
        fs::write(&reported, "").unwrap();
        assert_eq!(
            file(&reported).as_ref(),
            Some(&reported),
            "the suffix is part of the file name"
        );
    }
}
