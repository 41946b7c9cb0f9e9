//! Looks up paths inside an image. Links resolve as they do in its container, so they never leave
//! it.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::fs::PermissionsExt as _,
    path::{Component, Path, PathBuf},
};

/// Linux's limit for the links in one lookup.
const MAX_LINKS: usize = 40;
/// Bounds the time that a lookup takes.
const MAX_STEPS: usize = 1024;

/// The type of an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EntryKind {
    Directory,
    File { is_executable: bool },
    Link(PathBuf),
    Other,
}

/// The files of an image. `entry` and `content` expect a resolved path: relative to the root, and
/// with no symlink among its parent directories.
pub trait Files {
    /// Does not follow a link.
    fn entry(&self, resolved: &Path) -> Option<EntryKind>;

    /// Reads the first `limit` bytes of a regular file.
    fn content(&self, resolved: &Path, limit: u64) -> io::Result<Vec<u8>>;

    /// The path relative to the root, without links. It need not exist. `None` if its links form a
    /// loop.
    fn resolve(&self, path: &Path) -> Option<PathBuf> {
        let parts =
            |path: &Path| -> Vec<PathBuf> { path.iter().rev().map(PathBuf::from).collect() };
        let mut resolved = PathBuf::new();
        let mut pending = parts(path);
        let mut links = 0;
        for _ in 0..MAX_STEPS {
            let Some(part) = pending.pop() else { return Some(resolved) };
            match part.components().next()? {
                Component::RootDir | Component::Prefix(_) => resolved.clear(),
                Component::CurDir => (),
                Component::ParentDir => drop(resolved.pop()),
                Component::Normal(name) => {
                    resolved.push(name);
                    if let Some(EntryKind::Link(target)) = self.entry(&resolved) {
                        links = Some(links + 1).filter(|links| *links <= MAX_LINKS)?;
                        resolved.pop();
                        pending.extend(parts(&target));
                    }
                }
            }
        }
        None
    }

    /// Follows links.
    fn find(&self, path: &Path) -> Option<EntryKind> {
        self.entry(&self.resolve(path)?)
    }

    /// Reads the first `limit` bytes at `path`, if that is a regular file.
    fn read(&self, path: &Path, limit: u64) -> io::Result<Option<Vec<u8>>> {
        let file = self
            .resolve(path)
            .filter(|path| matches!(self.entry(path), Some(EntryKind::File { .. })));
        file.map(|file| self.content(&file, limit)).transpose()
    }

    /// The file that a process with this working directory and `PATH` runs as `program`.
    fn find_program(&self, program: &str, directory: &Path, path: &str) -> Option<PathBuf> {
        let folders = if program.contains('/') { "" } else { path };
        let mut files = folders.split(':').map(|folder| directory.join(folder).join(program));
        files.find(|file| self.find(file) == Some(EntryKind::File { is_executable: true }))
    }
}

/// An unpacked image. It must not change during a lookup.
#[derive(Debug, Clone, Copy)]
pub struct Directory<'a>(pub &'a Path);

impl Files for Directory<'_> {
    fn entry(&self, resolved: &Path) -> Option<EntryKind> {
        let path = self.0.join(resolved);
        let metadata = path.symlink_metadata().ok()?;
        Some(match metadata.file_type() {
            kind if kind.is_dir() => EntryKind::Directory,
            kind if kind.is_file() => {
                EntryKind::File { is_executable: metadata.permissions().mode() & 0o111 != 0 }
            }
            kind if kind.is_symlink() => EntryKind::Link(fs::read_link(path).ok()?),
            _ => EntryKind::Other,
        })
    }

    fn content(&self, resolved: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(self.0.join(resolved))?.take(limit).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}
