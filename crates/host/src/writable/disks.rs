//! Remembers the disks that persistent folders are on. Without its disk, a mount point looks like
//! a new, empty folder.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use config::Definition;
use model::ServiceName;

use super::Folders;
use crate::{checks::has_room, ledger, state_file};

/// The file beside the ledger that has the mount point of each folder on a disk of its own.
const RECORD: &str = "disks.json";

pub(crate) fn mount_points() -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mountinfo")?;
    let point = |line: &str| Some(line.split(' ').nth(4)?.replace("\\040", " ").into());
    Ok(String::from_utf8_lossy(&table).lines().filter_map(point).collect())
}

/// Whether a disk that once had a folder of the service is full, or not mounted.
pub(crate) fn has_doubtful_disk(state: &Path, service: &ServiceName) -> bool {
    let disks = read_disks(&ledger::service_dir(state, service).join(RECORD));
    let is_unmounted = |point| mount_points().is_ok_and(|points| !points.contains(point));
    disks.values().any(|point| is_unmounted(point) || !has_room(point, 1))
}

fn read_disks(file: &Path) -> BTreeMap<PathBuf, PathBuf> {
    state_file::read(file).ok().flatten().unwrap_or_default()
}

impl Folders<'_> {
    /// Call it once the persistent folders exist.
    pub(super) fn record_disks(&self, definition: &Definition) {
        if definition.persistent.is_empty() {
            return;
        }
        let (Ok(points), Ok(state)) = (mount_points(), self.state.canonicalize()) else { return };

        let recorded = read_disks(&self.disks_file());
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
        read_disks(&self.disks_file()).into_iter().find_map(|(name, point)| {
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

    /// The mount point of a full disk with a persistent folder.
    pub(crate) fn full_disk(&self, definition: &Definition) -> Option<PathBuf> {
        let mut disks = read_disks(&self.disks_file()).into_iter();
        let full =
            disks.find(|(name, point)| definition.persistent.contains(name) && !has_room(point, 1));
        full.map(|(_, point)| point)
    }

    fn disks_file(&self) -> PathBuf {
        ledger::service_dir(self.state, self.service).join(RECORD)
    }
}
