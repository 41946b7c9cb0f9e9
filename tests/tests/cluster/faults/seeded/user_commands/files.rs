//! The files that services have written, and the rules for which of them must survive.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Result, ensure};

/// A writable or persistent folder on one host.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Folder {
    /// The host's state directory.
    pub state: PathBuf,
    /// Applications share no folder names, so this needs no service.
    pub name: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Protection {
    /// Written to a writable folder. It may be deleted with its release.
    None,
    /// Written to a writable folder that another release declares persistent. It may be moved.
    Retained,
    /// Every release that declares the folder persistent must find it there.
    Persistent,
}

#[derive(Debug)]
struct Upload {
    folder: Folder,
    /// The path at which it was written, without links. The file's name is unique.
    path: PathBuf,
    protection: Protection,
}

impl Upload {
    fn exists(&self) -> bool {
        if self.path.exists() {
            return true;
        }
        self.protection != Protection::Persistent
            && files_below(&self.folder.state.join("data"))
                .iter()
                .any(|moved| moved.file_name() == self.path.file_name())
    }
}

#[derive(Default)]
pub(super) struct Uploads {
    files: Vec<Upload>,
    counter: usize,
}

impl Uploads {
    /// Checks that a persistent folder of the release in `root` has all earlier files, and adds one.
    pub(super) fn write_persistent(&mut self, folder: Folder, root: &Path) -> Result<()> {
        let location = root.join(folder.name).canonicalize()?;
        for file in self.files.iter_mut().filter(|file| file.folder == folder) {
            match file.protection {
                Protection::Persistent => {
                    ensure!(file.path.starts_with(&location), "{location:?} lacks {file:?}");
                }
                Protection::None if file.exists() => file.protection = Protection::Retained,
                Protection::None | Protection::Retained => (),
            }
        }
        self.write(folder, root, Protection::Persistent)
    }

    pub(super) fn write_writable(&mut self, folder: Folder, root: &Path) -> Result<()> {
        let was_persistent = self
            .files
            .iter()
            .any(|file| file.folder == folder && file.protection == Protection::Persistent);
        self.write(
            folder,
            root,
            if was_persistent { Protection::Retained } else { Protection::None },
        )
    }

    fn write(&mut self, folder: Folder, root: &Path, protection: Protection) -> Result<()> {
        self.counter += 1;
        let path = root.join(folder.name).canonicalize()?.join(format!("upload{}", self.counter));
        fs::write(&path, "")?;
        self.files.push(Upload { folder, path, protection });
        Ok(())
    }

    /// Records a file that a job has written to a persistent folder.
    pub(super) fn record(&mut self, folder: Folder, path: PathBuf) {
        self.files.push(Upload { folder, path, protection: Protection::Persistent });
    }

    /// Stops tracking a folder's files. Returns how many of them still exist.
    pub(super) fn forget(&mut self, folder: &Folder) -> usize {
        self.files.extract_if(.., |file| file.folder == *folder).filter(Upload::exists).count()
    }

    pub(super) fn check(&self) -> Result<()> {
        for file in &self.files {
            ensure!(
                file.protection == Protection::None || file.exists(),
                "{} is lost",
                file.path.display()
            );
        }
        Ok(())
    }
}

/// Follows no links, and skips folders that an agent deletes meanwhile.
pub(super) fn files_below(folder: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            files.extend(files_below(&entry.path()));
        } else {
            files.insert(entry.path());
        }
    }
    files
}
