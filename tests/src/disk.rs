//! State directories on small disks that can be filled or made read-only. Use within
//! [`crate::with_own_mounts`].

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};
use demo::fleet::Agent;

/// The disk's size: enough for the state of a small fleet, plus the space that staging a release
/// must leave free.
const BYTES: u64 = 128 << 20;
/// The number of inodes.
const INODES: u64 = 2000;
/// The name of the file that takes up a disk's free space.
const BALLAST: &str = "ballast";

/// A disk that holds the state directory of one host, and nothing else.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
    read_only: Option<PathBuf>,
}

impl Disk {
    /// Mounts an empty disk for an agent that was never started.
    pub fn mount_for(agent: &Agent) -> Result<Self> {
        fs::create_dir_all(&agent.state)?;
        let options = format!("size={BYTES},nr_inodes={INODES},mode=700");
        mount(&["-t", "tmpfs", "-o", &options, "tmpfs"], &agent.state)?;
        Ok(Self { path: agent.state.clone(), read_only: None })
    }

    /// Writes until there is no space left.
    pub fn fill(&self) -> Result<()> {
        self.fill_leaving(0)
    }

    /// Fills the disk, including the space that the agent has reserved.
    ///
    /// # Errors
    /// The reserve cannot be removed, or a write fails for a reason other than a full disk.
    pub fn fill_including_reserve(&self) -> Result<()> {
        // Fill the disk first, because the agent would recreate its reserve on a disk that still
        // has room.
        self.fill()?;
        self.remove_reserve()?;
        self.fill()
    }

    /// Frees the space and the inodes that the agent has reserved.
    pub fn remove_reserve(&self) -> Result<()> {
        remove(&self.path.join("disk-reserve"))
    }

    /// Writes until only `left` bytes are free.
    pub fn fill_leaving(&self, left: u64) -> Result<()> {
        let mut file = File::options().create(true).append(true).open(self.path.join(BALLAST))?;
        let block = vec![0; 4096];
        let free = || rustix::fs::statvfs(&self.path).map(|disk| disk.f_bavail * disk.f_frsize);
        while left < free()? {
            match file.write_all(&block) {
                Err(error) if error.kind() == io::ErrorKind::StorageFull => break,
                written => written.context("fill a disk")?,
            }
        }
        Ok(())
    }

    /// Creates files until only `left` inodes are free.
    pub fn fill_inodes_leaving(&self, left: u64) -> Result<()> {
        let dir = self.path.join("files");
        fs::create_dir_all(&dir)?;
        let mut number = 0;
        while left < rustix::fs::statvfs(&self.path)?.f_ffree {
            File::create(dir.join(format!("{number}")))?;
            number += 1;
        }
        Ok(())
    }

    /// Makes `subdir` read-only, or the whole disk if it is the empty string. Open files stay
    /// writable.
    pub fn make_read_only(&mut self, subdir: &str) -> Result<()> {
        let path = self.path.join(subdir);
        let source = path.display().to_string();
        mount(&["--bind", &source], &path)?;
        self.read_only = Some(path.clone());
        mount(&["-o", "remount,bind,ro"], &path)
    }

    /// Makes the disk writable again, and frees the space and inodes.
    pub fn repair(&mut self) -> Result<()> {
        if let Some(path) = self.read_only.take() {
            mount(&["-o", "remount,bind,rw"], &path)?;
        }
        remove(&self.path.join(BALLAST))?;
        self.free_inodes()
    }

    /// Removes the files that [`Self::fill_inodes_leaving`] created.
    pub fn free_inodes(&self) -> Result<()> {
        remove(&self.path.join("files"))
    }
}

fn mount(arguments: &[&str], path: &Path) -> Result<()> {
    let output = Command::new("mount").args(arguments).arg(path).stdin(Stdio::null()).output();
    let output = output.context("start mount")?;
    if !output.status.success() {
        bail!(
            "mount {arguments:?} {}: {}",
            path.display(),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(())
}

fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    match removed {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).context("repair a disk")
        }
        _ => Ok(()),
    }
}
