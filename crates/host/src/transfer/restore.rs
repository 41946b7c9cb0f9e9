//! Replaces several folders, all or none.
//!
//! Each folder gets a private workspace beside it, with the draft in `new`. A journal lists the
//! workspaces. Until it is committed, an interruption discards them. Afterwards, the swaps are
//! finished before any program of the services starts. The replaced folder stays in `old`.

use std::{
    fs::{self, DirBuilder, File, Permissions},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use atomicfile::{remove_tree, reserve, sync_parent};
use model::ServiceName;
use serde::{Deserialize, Serialize};

use super::{Folder, unpack::unpack};
use crate::{clock, data, driver::World, state_file, writable::with_path};

const JOURNALS: &str = "restores";
/// Followed by `TIME-FOLDER`.
const WORKSPACE_PREFIX: &str = ".deployinator-restore-";
const NEW: &str = "new";
const OLD: &str = "old";

/// Makes a start wait for a swap.
static LOCK: Mutex<()> = Mutex::new(());

#[derive(Serialize, Deserialize)]
struct Journal {
    services: Vec<ServiceName>,
    swaps: Vec<Swap>,
    is_committed: bool,
}

#[derive(Serialize, Deserialize)]
struct Swap {
    folder: PathBuf,
    workspace: PathBuf,
}

/// A restore in progress. Dropping it before [`Self::commit`] removes its drafts.
pub struct Restore {
    path: PathBuf,
    journal: Journal,
    folders: Vec<Folder>,
}

impl Restore {
    /// Begins to replace `folders`, which must exist.
    pub fn begin(state: &Path, folders: &[Folder]) -> io::Result<Self> {
        folders.iter().try_for_each(Folder::check_replaceable)?;
        let dir = state.join(JOURNALS);
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        sync_parent(&dir)?;

        let services = folders.iter().map(|it| it.service.clone()).collect();
        Ok(Self {
            path: dir.join(format!("{:x}.json", rand::random::<u64>())),
            journal: Journal { services, swaps: Vec::new(), is_committed: false },
            folders: folders.to_vec(),
        })
    }

    /// The restores that an earlier agent has left. Call it before any new one begins.
    #[must_use]
    pub fn interrupted(state: &Path) -> Vec<Self> {
        let journals = journals(state).into_iter().flatten();
        journals.map(|(path, journal)| Self { path, journal, folders: Vec::new() }).collect()
    }

    /// Makes drafts from an archive. Returns the number of FIFOs and devices that it left out.
    pub fn unpack(&mut self, archive: &mut dyn Read) -> io::Result<u64> {
        unpack(&self.folders.clone(), archive, |folder| self.create_draft(folder))
    }

    /// Makes a draft with the content that the folder has at a first start.
    pub fn reset(&mut self, world: &World, folder: &Folder) -> io::Result<()> {
        let draft = self.create_draft(folder)?;
        world.with_folders(|folders, it| {
            folders.fill_new(&draft, &it.staged, &folder.name, &it.definition)
        })
    }

    #[must_use]
    pub fn replaces(&self, folder: &Folder) -> bool {
        self.journal.swaps.iter().any(|swap| swap.folder == folder.path)
    }

    fn create_draft(&mut self, folder: &Folder) -> io::Result<PathBuf> {
        if self.replaces(folder) {
            return Err(io::Error::other(format!(
                "the archive has two folders for {}",
                folder.name.display()
            )));
        }
        let current = folder.path.metadata().map_err(with_path(&folder.path))?;
        let name = folder.path.file_name().unwrap_or_default().to_string_lossy();
        let name = format!("{WORKSPACE_PREFIX}{}-{name}", clock::wall().0);
        let workspace = folder.path.with_file_name(name);
        // A failure deletes the workspace, so it must not be that of an earlier restore.
        if workspace.exists() {
            return Err(with_path(&workspace)(io::ErrorKind::AlreadyExists.into()));
        }
        self.journal.swaps.push(Swap { folder: folder.path.clone(), workspace: workspace.clone() });
        self.write_journal()?;

        let draft = workspace.join(NEW);
        DirBuilder::new().mode(0o700).create(&workspace).map_err(with_path(&workspace))?;
        fs::create_dir(&draft)?;
        chown(&draft, Some(folder.uid), Some(folder.gid))?;
        fs::set_permissions(&draft, current.permissions())?;
        Ok(draft)
    }

    /// Writes the drafts to disk. An archive cannot open a folder to the host's other accounts.
    pub fn flush(&self) -> io::Result<()> {
        for Swap { folder, workspace } in &self.journal.swaps {
            let draft = File::open(workspace.join(NEW))?;
            let mode = draft.metadata()?.mode() & (folder.metadata()?.mode() | 0o3770) & 0o3777;
            draft.set_permissions(Permissions::from_mode(mode | 0o700))?;
            rustix::fs::syncfs(draft)?;
        }
        Ok(())
    }

    /// Swaps the flushed drafts in, if `check_stopped` passes. Returns the old folders that have
    /// data.
    pub fn commit(
        mut self,
        check_stopped: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<Vec<PathBuf>> {
        let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
        check_stopped()?;

        self.journal.is_committed = true;
        if let Err(error) = self.write_journal() {
            // The write may have failed after it took effect.
            self.journal.is_committed = fs::remove_file(&self.path).is_err();
            return Err(error);
        }
        self.journal.finish(&self.path)
    }

    fn write_journal(&self) -> io::Result<()> {
        atomicfile::replace(&self.path, &serde_json::to_vec(&self.journal)?, 0o600)
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        if self.journal.is_committed {
            return;
        }
        let removed = self.journal.swaps.iter().try_for_each(|swap| remove_tree(&swap.workspace));
        if let Err(error) = removed.and_then(|()| remove_tree(&self.path)) {
            tracing::warn!(%error, "cannot remove the files of an unfinished restore");
        }
    }
}

impl Journal {
    fn finish(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        for swap in &self.swaps {
            swap.finish().map_err(|error| {
                io::Error::other(format!(
                    "replace {}: {error}; the service stays stopped until that succeeds. \
                     If it cannot, put the folders listed in {} in place by hand, then delete that file",
                    swap.folder.display(), path.display()
                ))
            })?;
        }
        fs::remove_file(path)?;
        sync_parent(path)?;

        let mut kept = Vec::new();
        for Swap { workspace, .. } in &self.swaps {
            let old = workspace.join(OLD);
            if data::has_data(&old) || remove_tree(workspace).is_err() {
                tracing::info!(kept = %old.display(), "replaced a persistent folder");
                kept.push(old);
            }
        }
        Ok(kept)
    }
}

impl Swap {
    /// Can be repeated after an interruption at any point.
    fn finish(&self) -> io::Result<()> {
        let new = self.workspace.join(NEW);
        let old = self.workspace.join(OLD);
        if !old.try_exists()? {
            reserve::retry(&old, || fs::rename(&self.folder, &old))?;
        }
        if new.try_exists()? {
            reserve::retry(&new, || fs::rename(&new, &self.folder))?;
        }
        sync_parent(&old)?;
        sync_parent(&self.folder)
    }
}

/// Completes the service's committed restore, so that it never sees a mix of old and new folders.
/// An unreadable journal is an error, because it may belong to this service.
pub(crate) fn finish_swaps(state: &Path, service: &ServiceName) -> io::Result<()> {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    for (path, journal) in journals(state)? {
        if journal.is_committed && journal.services.contains(service) {
            journal.finish(&path)?;
        }
    }
    Ok(())
}

/// The folder that a workspace belongs to. Returns `None` for any other path.
pub(crate) fn restored_folder(workspace: &Path) -> Option<PathBuf> {
    let name = workspace.file_name()?.to_str()?;
    let (_, folder) = name.strip_prefix(WORKSPACE_PREFIX)?.split_once('-')?;
    Some(workspace.with_file_name(folder))
}

fn journals(state: &Path) -> io::Result<Vec<(PathBuf, Journal)>> {
    let mut found = Vec::new();
    let dir = state.join(JOURNALS);
    if !dir.exists() {
        return Ok(found);
    }
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|it| it == "json") {
            let journal = state_file::read(&path).map_err(io::Error::other)?;
            found.extend(journal.map(|journal| (path, journal)));
        }
    }
    Ok(found)
}
