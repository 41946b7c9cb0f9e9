//! The writable root of one start: an overlay on the image's files.
//!
//! Init locks the folder with the changes, and deletes it at its exit. An unlocked folder is left
//! from a crash. It may contain secrets, so the keeper, the agent and the next start all delete it.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, ErrorKind},
    os::{fd::OwnedFd, unix::fs::DirBuilderExt as _},
    path::Path,
};

use atomicfile::remove_tree;
use nix::{errno::Errno, mount::mount};
use rustix::fs::{StatVfsMountFlags, statvfs};

use super::{
    bundle::copy_access,
    context,
    mounts::{self, UNPRIVILEGED, path_of},
};

/// With less room, the overlay's folders and runc's mount points may not fit.
const MIN_FREE_BYTES: u64 = 1 << 20;
const MIN_FREE_INODES: u64 = 64;

/// Deletes the folders below `dir` that no container uses. `dir` need not exist.
pub fn remove_unused_roots(dir: &Path) -> io::Result<()> {
    let parent = match File::open(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    // Wait for starts in progress. Each holds the parent's lock until it has created and locked its
    // own folder.
    parent.lock()?;
    let entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    drop(parent);
    let mut result = Ok(());
    for entry in entries {
        result = result.and(remove_if_unused(&entry.path()));
    }
    result
}

fn remove_if_unused(path: &Path) -> io::Result<()> {
    let folder = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    match folder.try_lock() {
        Ok(()) => remove_tree(path),
        Err(TryLockError::WouldBlock) => Ok(()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The place for a container's changes to its files. Dropping it deletes them.
pub(super) enum Scratch {
    Disk {
        parent: File,
        name: String,
        locked: File,
    },
    /// A tmpfs, used when the disk is full, which must not prevent a restart or a rollback.
    Memory,
}

impl Scratch {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        // Failing to delete an old folder is no reason to fail this start. The agent retries the
        // deletion.
        let _ = remove_unused_roots(dir);
        match Self::on_disk(dir) {
            Err(error)
                if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                Ok(Self::Memory)
            }
            created => created.map_err(context(&format!("create a folder in {}", dir.display()))),
        }
    }

    fn on_disk(dir: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let disk = statvfs(dir)?;
        // Btrfs reports no inodes at all.
        if atomicfile::free_bytes(&disk) < MIN_FREE_BYTES
            || (disk.f_files > 0 && disk.f_favail < MIN_FREE_INODES)
        {
            return Err(ErrorKind::StorageFull.into());
        }
        let name = fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim().to_owned();
        let parent = File::open(dir)?;
        parent.lock_shared()?;
        DirBuilder::new().mode(0o700).create(dir.join(&name))?;
        let locked = File::open(dir.join(&name))?;
        locked.lock()?;
        parent.unlock()?;
        Ok(Self::Disk { parent, name, locked })
    }

    /// Mounts a writable view of `image` at the new folder `target`.
    pub(super) fn mount(&self, image: &OwnedFd, target: &Path) -> io::Result<()> {
        let folder = match self {
            Self::Disk { locked, .. } => path_of(locked),
            Self::Memory => {
                let folder = target.with_file_name("scratch");
                fs::create_dir(&folder)?;
                mounts::tmpfs(&folder, "mode=700,size=64m")?;
                folder
            }
        };
        let lower = path_of(image);
        let upper = folder.join("upper");
        let work = folder.join("work");
        [upper.as_path(), work.as_path(), target]
            .into_iter()
            .try_for_each(fs::create_dir)
            .map_err(context("create the writable root"))?;
        copy_access(&lower.metadata()?, &upper)?;
        // The defaults of the last two options differ between kernels.
        let options = format!(
            "lowerdir={},upperdir={},workdir={},index=off,metacopy=off",
            lower.display(),
            upper.display(),
            work.display()
        );
        let overlay = |options: &str| {
            mount(Some("overlay"), target, Some("overlay"), UNPRIVILEGED, Some(options))
        };
        // Without `volatile`, which came with Linux 5.10, each exit flushes the whole disk.
        overlay(&format!("{options},volatile"))
            .or_else(|_| overlay(&options))
            .map_err(overlay_error)?;
        // The kernel mounts the overlay read-only if it cannot use the work folder.
        if statvfs(target)?.f_flag.contains(StatVfsMountFlags::RDONLY) {
            return Err(overlay_error(Errno::EROFS));
        }
        Ok(())
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Self::Disk { parent, name, .. } = self {
            // Ignore errors: the keeper retries the deletion, and logs if that fails too.
            let _ = remove_tree(&path_of(parent).join(name));
        }
    }
}

fn overlay_error(errno: Errno) -> io::Error {
    let advice = match errno {
        Errno::ENODEV => "the kernel lacks it; run `modprobe overlay` on the host",
        Errno::EPERM | Errno::EACCES => "the host forbids it; allow the agent to mount it",
        Errno::EINVAL | Errno::EROFS => {
            "the state directory's file system does not support it; use ext4, XFS or Btrfs"
        }
        _ => return context("mount the writable root")(errno),
    };
    io::Error::other(format!(
        "the key `container` needs overlayfs, but {advice} ({})",
        errno.desc()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_roots_are_removed() {
        let state = tempfile::tempdir().unwrap();
        let dir = state.path().join("roots");
        remove_unused_roots(&dir).unwrap();
        let used = Scratch::create(&dir).unwrap();
        fs::create_dir_all(dir.join("crashed/upper")).unwrap();
        remove_unused_roots(&dir).unwrap();
        assert!(!dir.join("crashed").exists());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        drop(used);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
    }
}
