//! The GC roots of staged releases. The directory has one symlink `ID` per release, and a `.order`
//! file that lists the completely staged releases, least recent first.

use std::{
    collections::BTreeSet,
    fs,
    io::ErrorKind,
    path::PathBuf,
    sync::{Mutex, MutexGuard, PoisonError},
};

use model::ReleaseId;

use crate::error::StoreError;

#[derive(Debug)]
pub(crate) struct Roots {
    folder: PathBuf,
    /// Releases that failed verification. They count as missing until they are staged again.
    damaged: Mutex<BTreeSet<ReleaseId>>,
}

impl Roots {
    pub(crate) fn open(folder: PathBuf) -> Result<Self, StoreError> {
        fs::create_dir_all(&folder).map_err(StoreError::io("create", &folder))?;
        Ok(Self { folder, damaged: Mutex::default() })
    }

    /// The path of a release's GC root.
    pub(crate) fn link(&self, id: &ReleaseId) -> PathBuf {
        self.folder.join(id.as_str())
    }

    /// Whether staging of this release completed.
    pub(crate) fn has(&self, id: &ReleaseId) -> Result<bool, StoreError> {
        Ok(self.order()?.contains(id) && fs::symlink_metadata(self.link(id)).is_ok())
    }

    /// Staged releases that are not known to be damaged, least recent first.
    pub(crate) fn staged(&self) -> Result<Vec<ReleaseId>, StoreError> {
        let mut staged = self.order()?;
        let damaged = self.damaged();
        // `exists` follows the link, so it also detects a force-deleted store path.
        staged.retain(|id| !damaged.contains(id) && self.link(id).exists());
        Ok(staged)
    }

    /// Marks a release as intact and most recently staged.
    pub(crate) fn mark_staged(&self, id: &ReleaseId) -> Result<(), StoreError> {
        let mut order = self.order()?;
        if order.last() != Some(id) {
            order.retain(|known| known != id);
            order.push(id.clone());
            self.write_order(&order)?;
        }
        self.damaged().remove(id);
        Ok(())
    }

    pub(crate) fn mark_damaged(&self, id: &ReleaseId) {
        self.damaged().insert(id.clone());
    }

    pub(crate) fn mark_intact(&self, id: &ReleaseId) {
        self.damaged().remove(id);
    }

    /// Removes a release's record and GC root.
    pub(crate) fn remove(&self, id: &ReleaseId) -> Result<(), StoreError> {
        let mut order = self.order()?;
        if order.contains(id) {
            order.retain(|known| known != id);
            self.write_order(&order)?;
        }
        self.damaged().remove(id);
        match fs::remove_file(self.link(id)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(StoreError::io("remove", self.link(id))(error))
            }
            _ => Ok(()),
        }
    }

    /// All completely staged releases, least recent first.
    pub(crate) fn order(&self) -> Result<Vec<ReleaseId>, StoreError> {
        let path = self.folder.join(".order");
        match fs::read(&path) {
            Ok(text) => Ok(String::from_utf8_lossy(&text)
                .lines()
                .filter_map(|line| line.parse().ok())
                .collect()),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(StoreError::io("read", path)(error)),
        }
    }

    fn write_order(&self, order: &[ReleaseId]) -> Result<(), StoreError> {
        let text: String = order.iter().map(|id| format!("{id}\n")).collect();
        let path = self.folder.join(".order");
        atomicfile::replace(&path, text.as_bytes(), atomicfile::PUBLIC)
            .map_err(StoreError::io("write", &path))
    }

    /// Ignores poisoning, because a panic cannot leave the set inconsistent.
    fn damaged(&self) -> MutexGuard<'_, BTreeSet<ReleaseId>> {
        self.damaged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn id(name: &str) -> ReleaseId {
        name.parse().expect("name should be valid")
    }

    #[test]
    fn staged_requires_mark_and_valid_link() {
        let folder = tempfile::tempdir().unwrap();
        let roots = Roots::open(folder.path().join("roots")).unwrap();
        assert_eq!(roots.staged().unwrap(), []);
        for name in ["a", "b", "c"] {
            symlink(folder.path(), roots.link(&id(name))).unwrap();
        }
        assert_eq!(roots.staged().unwrap(), [], "an unmarked root should not count as staged");
        for name in ["a", "b", "c", "a"] {
            roots.mark_staged(&id(name)).unwrap();
        }
        assert_eq!(roots.staged().unwrap(), [id("b"), id("c"), id("a")]);
        fs::remove_file(roots.link(&id("c"))).unwrap();
        symlink("/nowhere/at/all", roots.link(&id("c"))).unwrap();
        roots.mark_damaged(&id("b"));
        assert_eq!(roots.staged().unwrap(), [id("a")]);
        assert!(roots.has(&id("b")).unwrap() && !roots.has(&id("d")).unwrap());
        roots.mark_staged(&id("b")).unwrap();
        assert_eq!(roots.staged().unwrap(), [id("a"), id("b")], "restaging clears the damage mark");
        roots.remove(&id("a")).unwrap();
        roots.remove(&id("a")).unwrap();
        assert_eq!(roots.staged().unwrap(), [id("b")]);
        let reopened = Roots::open(folder.path().join("roots")).unwrap();
        assert_eq!(reopened.order().unwrap(), [id("c"), id("b")], "order should survive reopening");
    }
}
