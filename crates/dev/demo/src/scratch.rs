//! Temporary directories for fleets.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// A temporary directory that may contain staged releases. Those are read-only, so a plain
/// [`TempDir`] could not delete them without root.
#[derive(Debug)]
pub struct ScratchDir(PathBuf);

impl ScratchDir {
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl From<TempDir> for ScratchDir {
    fn from(dir: TempDir) -> Self {
        Self(dir.keep())
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        let _ = atomicfile::remove_tree(&self.0);
    }
}
