//! The persistent folders and the home of a removed service.

use std::{
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use config::Settings;
use model::ServiceName;

use super::{RemovalError, delete};
use crate::{data, sharing, transfer, writable};

fn folders(state: &Path, service: &ServiceName) -> [PathBuf; 2] {
    [data::FOLDER, writable::HOMES].map(|parent| state.join(parent).join(service.as_str()))
}

/// The folders that have data.
#[must_use]
pub fn list(state: &Path, service: &ServiceName) -> Vec<String> {
    let used = folders(state, service).into_iter().filter(|it| it.exists() && data::has_data(it));
    used.map(|folder| folder.display().to_string()).collect()
}

/// Deletes the data, except folders that other services use. Linked or mounted folders stay too,
/// because other hosts may share them. Returns a description of each folder that is kept.
pub(super) fn delete_unused(
    settings: &Settings,
    service: &ServiceName,
) -> Result<Vec<String>, RemovalError> {
    let used = used_paths(settings, service);
    let mut kept = folders_of_removed_services(settings, service);
    for folder in folders(&settings.agent.state_dir, service).into_iter().filter(|it| it.exists()) {
        let is_external = |path: &Path| path.is_symlink() || is_mount_point(path);
        if folder.parent().is_some_and(is_external) || is_external(&folder) {
            kept.push(format!("{} (linked or mounted)", folder.display()));
            continue;
        }
        let folder = with_real_parent(&folder);
        for entry in entries(&folder) {
            // The copy from before a restore stays as long as its folder.
            let path = transfer::restored_folder(&entry).unwrap_or_else(|| entry.clone());
            if let Some((other, _)) = used.iter().find(|(_, it)| {
                it.starts_with(&entry) || it.starts_with(&path) || path.starts_with(it)
            }) {
                kept.push(format!("{} (used by {other})", entry.display()));
                continue;
            }
            let is_outside = |target: &PathBuf| {
                folder.parent().is_some_and(|parent| !target.starts_with(parent))
            };
            kept.extend(
                entry
                    .canonicalize()
                    .ok()
                    .filter(is_outside)
                    .map(|it| format!("{} (linked)", it.display())),
            );
            match delete(&entry) {
                Err(RemovalError::Delete { source, .. })
                    if source.kind() == ErrorKind::ResourceBusy =>
                {
                    kept.push(format!("{} (mounted)", entry.display()));
                }
                deleted => deleted?,
            }
        }
        // This fails if an entry is kept.
        let _ = fs::remove_dir(&folder);
    }
    Ok(kept)
}

/// Describes the shared folders that `service` links to, but that are stored under another removed
/// service. They are deleted only with that other service's data.
fn folders_of_removed_services(settings: &Settings, service: &ServiceName) -> Vec<String> {
    let state = &settings.agent.state_dir;
    let own = state.join(data::FOLDER).join(service.as_str());
    let describe = |link: PathBuf| {
        let next = |path: &PathBuf| data::link_to_other_service(state, path);
        let chain: Vec<_> =
            std::iter::successors(next(&link), next).take(data::MAX_LINKS).collect();
        let target = chain.last().filter(|target| target.exists())?;

        let mut holders = Vec::new();
        for path in &chain {
            let holder = sharing::holder_of(state, path)?;
            if holder == *service || settings.services.contains_key(&holder) {
                return None;
            }
            holders.push(holder.to_string());
        }
        Some(format!(
            "{} (until a later --delete-data for {})",
            target.display(),
            holders.join(" and ")
        ))
    };
    entries(&own).into_iter().chain(entries(&own.join(data::SHARED))).filter_map(describe).collect()
}

/// Detects a mount point by trying to remove the folder, because device numbers would not reveal a
/// bind mount. As a side effect, an ordinary empty folder is removed.
fn is_mount_point(folder: &Path) -> bool {
    fs::remove_dir(folder).is_err_and(|error| error.kind() == ErrorKind::ResourceBusy)
}

/// The persistent folders and mounts of all other services, with every link on the way to them. A
/// service counts until its own data is deleted, even if it is stopped or removed.
fn used_paths(settings: &Settings, removed: &ServiceName) -> Vec<(String, PathBuf)> {
    let folders = entries(&settings.agent.state_dir.join(data::FOLDER));
    let mut starts = Vec::new();
    for folder in folders.into_iter().filter(|folder| !folder.ends_with(removed.as_str())) {
        let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let shared = entries(&folder.join(data::SHARED));
        starts.extend(
            entries(&folder)
                .into_iter()
                .chain(shared)
                .chain([folder])
                .map(|path| (name.clone(), path)),
        );
    }
    for (name, service) in &settings.services {
        starts.extend(
            service.programs.mounts.iter().map(|mount| (name.to_string(), mount.source.clone())),
        );
    }
    let follow =
        |link: &PathBuf| Some(with_real_parent(&link.parent()?.join(link.read_link().ok()?)));
    let mut used = Vec::new();
    for (name, start) in starts {
        let chain =
            std::iter::successors(Some(with_real_parent(&start)), follow).take(data::MAX_LINKS);
        used.extend(chain.map(|path| (name.clone(), path)));
    }
    used
}

/// Resolves all links except the last component.
fn with_real_parent(path: &Path) -> PathBuf {
    let resolve = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    resolve().unwrap_or_else(|| path.to_owned())
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
