//! Remembers the disks that persistent folders are on. Without its disk, a mount point looks like
//! a new, empty folder.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use config::Definition;

use super::Folders;
use crate::{ledger, state_file};

/// The file beside the ledger that has the mount point of each folder on a disk of its own.
const RECORD: &str = "disks.json";

pub(crate) fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mountinfo")?;
    let point = |line: &str| Some(line.split(' ').nth(4)?.replace("\\040", " ").into());
    Ok(String::from_utf8_lossy(&table).lines().filter_map(point).collect())
}

impl Folders<'_> {
    /// Call it once the persistent folders exist.
    pub(super) fn record_disks(&self, definition: &Definition) {
        if definition.persistent.is_empty() {
            return;
        }
        let (Ok(points), Ok(state)) = (mount_points(), self.state.canonicalize()) else { return };

        let recorded = self.recorded_disks();
        let mut disks = recorded.clone();
        for name in &definition.persistent {
            let Ok(path) = self.locate(definition, name).canonicalize() else { continue };
            let above = points.iter().filter(|it| path.starts_with(it) && !state.starts_with(it));
            match above.max() {
                Some(point) => disks.insert(name.clone(), point.clone()),
                None => disks.remove(name),
            };
        }
        if disks != recorded {
            // A full disk need not fail a start. The next one tries again.
            let _ = state_file::write(&self.disks_file(), &disks);
        }
    }

    /// Describes a folder that still leads to a mount point, but lacks its disk. Files that are
    /// there may be a copy from before the mount.
    pub(crate) fn missing_disk(&self, definition: &Definition) -> Option<String> {
        self.recorded_disks().into_iter().find_map(|(name, point)| {
            let path = self.locate(definition, &name).canonicalize().ok();
            let is_missing = definition.persistent.contains(&name)
                && path.is_none_or(|it| it.starts_with(&point))
                && !mount_points().ok()?.contains(&point);
            is_missing.then(|| {
                format!(
                    "the persistent folder {} was on a disk at {}; mount that disk, or delete {} to go on without it",
                    name.display(),
                    point.display(),
                    self.disks_file().display()
                )
            })
        })
    }

    fn recorded_disks(&self) -> BTreeMap<PathBuf, PathBuf> {
        state_file::read(&self.disks_file()).ok().flatten().unwrap_or_default()
    }

    fn disks_file(&self) -> PathBuf {
        ledger::service_dir(self.state, self.service).join(RECORD)
    }
}
