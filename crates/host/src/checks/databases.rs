//! Finds a database that a service keeps in a writable folder, which the next release does not get.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
};

use config::Definition;
use model::{Release, ServiceName};

use crate::{
    data::Data,
    sharing::{quote, serving},
    writable::{assets, mirror_of},
};

/// A push must not wait for the search of a large cache.
const MAX_ENTRIES: usize = 2000;
/// A database in a folder with one of these names is meant to be lost.
const TEMPORARY_FOLDERS: [&str; 4] = ["cache", ".cache", "tmp", assets::FOLDER];

/// Warns if `release` would start without a database of the serving release. The warning is printed
/// after the host's name.
#[must_use]
pub fn warning(state: &Path, service: &ServiceName, release: &Release) -> Option<String> {
    let current = serving(state, service).filter(|it| it.id != release.id && !it.id.is_image())?;
    let before = Definition::of(&current, service, &BTreeSet::new()).ok()?;
    let after = Definition::of(release, service, &BTreeSet::new()).ok()?;
    let mirror = mirror_of(state, service, &current.id);
    let file = find(&mirror, &before.writable, MAX_ENTRIES).into_iter().next()?;

    let listed = after.persistent.iter().find(|folder| file.starts_with(folder));
    let folder = listed.map(PathBuf::as_path).or(file.parent())?;
    let source = quote(&mirror.join(folder));
    let target = Data::of(state, service).locate_for(&after, folder);
    let (parent, target) = (quote(target.parent()?), quote(&target));
    // The link lets the serving release use the moved folder, so that no write is lost in between.
    Some(format!(
        "has the database {} in a writable folder of {service}, so the new release starts without it. To keep it: \
         `deployinator stop {service} --reason data --yes --wait`; as root on each such host, \
         `mkdir -p {parent} && mv -T {source} {target} && ln -sT {target} {source}`; `deployinator start {service} --wait`; \
         and push with {} listed only under persistent. If the new release has written there already, mv refuses",
        file.display(),
        folder.display(),
    ))
}

/// The SQLite files that the service has written in these folders of the mirror, among the first
/// `budget` entries. Links are skipped, because they lead to folders that outlive the release.
pub(crate) fn find(mirror: &Path, folders: &[PathBuf], mut budget: usize) -> Vec<PathBuf> {
    let mut pending = VecDeque::from(folders.to_vec());
    let mut found = Vec::new();
    while let Some(path) = pending.pop_front() {
        let Ok(metadata) = mirror.join(&path).symlink_metadata() else { continue };
        if path.iter().any(|part| TEMPORARY_FOLDERS.iter().any(|name| part == *name)) {
            continue;
        }
        // The release's own files are read-only.
        let is_written =
            metadata.is_file() && metadata.len() > 0 && !metadata.permissions().readonly();
        if is_written && manifest::is_database_file(&path) {
            found.push(path);
        } else if metadata.is_dir() {
            let entries = fs::read_dir(mirror.join(&path)).into_iter().flatten().flatten();
            for entry in entries.take(budget) {
                budget -= 1;
                pending.push_back(path.join(entry.file_name()));
            }
        }
    }
    found
}
