//! Replaces files atomically and durably, and removes directory trees.
//!
//! Guarantees: readers see either the old or the new content, even after a crash.
//!
//! Out of scope: locking. Threads that replace the same file must synchronise; separate processes
//! need not.

mod remove;
pub mod reserve;

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::{FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::runtime::{Handle, RuntimeFlavor};

pub use self::remove::remove_tree;

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a world-readable file, subject to the umask.
pub const PUBLIC: u32 = 0o644;

const PREFIX: &str = ".tmp-";
const SUFFIX: &str = ".new";
const LEFTOVER_AGE: Duration = Duration::from_secs(3600);

/// The bytes that a process without privileges can still write to the file system.
#[must_use]
pub fn free_bytes(disk: &rustix::fs::StatVfs) -> u64 {
    disk.f_bavail.saturating_mul(disk.f_frsize)
}

/// Replaces or creates a file. The content and the name are on disk when this returns. On a full
/// disk, this uses the [`reserve`].
///
/// # Errors
/// The write failed, which leaves the file unchanged, or the directory cannot be flushed.
pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let temporary = temporary(path);
    // A crashed process with the same pid may have left this file. `create_new` never follows a
    // planted symlink.
    let _ = fs::remove_file(&temporary);
    let file = reserve::retry(path, || {
        OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)
    })?;
    let written =
        reserve::retry(path, || file.write_all_at(content, 0)).and_then(|()| file.sync_all());
    if let Err(error) = written.and_then(|()| reserve::retry(path, || fs::rename(&temporary, path)))
    {
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    sync_parent(path)
}

/// The temporary name for `path`. Its suffix hides the file from code that filters by extension.
fn temporary(path: &Path) -> PathBuf {
    let mut name = OsString::from(format!("{PREFIX}{}-", std::process::id()));
    name.push(path.file_name().unwrap_or_default());
    name.push(SUFFIX);
    path.with_file_name(name)
}

/// Removes the temporary files that crashes have left in `dir`, and in `depth` levels below it.
/// Keeps recent files, because another process may still be writing them.
pub fn remove_leftovers(dir: &Path, depth: usize) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        let is_temporary = entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(PREFIX) && name.ends_with(SUFFIX));
        let age = metadata.modified().ok().and_then(|modified| modified.elapsed().ok());
        if metadata.is_dir() && depth > 0 {
            remove_leftovers(&entry.path(), depth - 1);
        } else if is_temporary && age.is_some_and(|age| age > LEFTOVER_AGE) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Flushes the directory that contains `path`, which makes a new or changed name durable.
///
/// # Errors
/// The directory cannot be opened or flushed.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

/// Runs blocking I/O on this thread, and moves the thread's other tasks to another worker. Unlike
/// with `spawn_blocking`, the caller cannot be cancelled midway. On a single-threaded runtime, this
/// blocks all tasks.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        os::unix::fs::{MetadataExt as _, symlink},
        sync::mpsc,
        time::SystemTime,
    };

    use super::*;

    fn names(dir: &Path) -> Vec<OsString> {
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name()).collect()
    }

    #[test]
    fn replace_sets_content_and_mode_atomically() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        replace(&path, b"old", PUBLIC).unwrap();
        let reader = File::open(&path).unwrap();
        replace(&path, b"new", PRIVATE).unwrap();
        assert_eq!(io::read_to_string(reader).unwrap(), "old");
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, PRIVATE);
        assert_eq!(names(dir.path()), ["key"]);
    }

    #[test]
    fn failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        replace(&path, b"new", PUBLIC).unwrap_err();
        assert_eq!(names(dir.path()), ["directory"]);
    }

    #[test]
    fn link_at_the_temporary_name_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup");
        let other = dir.path().join("other");
        fs::write(&other, "untouched").unwrap();
        symlink(&other, temporary(&path)).unwrap();
        replace(&path, b"new", PRIVATE).unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"untouched");
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }

    #[test]
    fn only_old_temporary_files_are_leftovers() {
        let dir = tempfile::tempdir().unwrap();
        let service = dir.path().join("service");
        let skipped = dir.path().join("service/deeper");
        let file = |path: PathBuf, age: Duration| {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            File::create(&path).unwrap().set_modified(SystemTime::now() - age).unwrap();
            path
        };
        let old = LEFTOVER_AGE * 2;
        let files = [
            file(temporary(&service.join("a")), old),
            file(temporary(&service.join("b")), Duration::ZERO),
            file(service.join("c"), old),
            file(temporary(&skipped.join("d")), old),
        ];
        remove_leftovers(dir.path(), 1);
        assert_eq!(files.map(|file| file.exists()), [false, true, true, true]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn blocking_call_does_not_stall_other_tasks() {
        let waiting = tokio::spawn(async {
            let (done, other) = mpsc::channel();
            tokio::spawn(async move { done.send(()) });
            blocking(|| other.recv_timeout(Duration::from_secs(30)))
        });
        waiting.await.unwrap().expect("the only worker is blocked");
    }
}
