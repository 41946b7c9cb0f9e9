//! Reads the folders below a release's root to which a service or its host writes.

use std::path::{Component, Path, PathBuf};

use model::definition::{DataMode, ServiceDefinition};
use toml::Value;

use crate::{Definition, section::Section, values::texts};

/// Returns `writable` and `persistent`, each sorted, so that a folder precedes those inside it.
pub(super) fn read(section: &mut Section<'_>) -> Option<(Vec<PathBuf>, Vec<PathBuf>)> {
    let writable = section.read("writable", writable_folders).or(Vec::new());
    let persistent = section.read("persistent", folders).or(Vec::new());
    let writable = writable?;
    let persistent = persistent?;
    // Refuse folders inside a persistent folder. Hosts create folders as root, which is unsafe
    // inside a folder that the service has been able to modify.
    for outer in &persistent {
        let others = persistent.iter().filter(|other| *other != outer);
        if let Some(inner) = writable.iter().chain(others).find(|inner| inner.starts_with(outer)) {
            let inner = inner.display();
            let outer = outer.display();
            section.report_key(
                "persistent",
                format!("{outer} already covers {inner}; list only one of them"),
            );
            return None;
        }
    }
    Some((writable, persistent))
}

/// The spelling must be exact, because the fleet compares the recorded text.
pub(super) fn data_mode(value: &Value) -> Result<DataMode, String> {
    value.as_str().unwrap_or_default().parse()
}

/// Finds an earlier service that names one of these persistent folders with another `data`.
pub(super) fn disagreement(
    definition: &Definition,
    earlier: &[(ServiceDefinition, Definition)],
) -> Option<String> {
    earlier.iter().filter(|(_, other)| other.data != definition.data).find_map(|(record, other)| {
        let folder = definition.common_folder(other)?.display();
        Some(format!(
            "{} also has the persistent folder {folder}; give both services the same value of data",
            record.name
        ))
    })
}

pub(super) fn assets(value: &Value) -> Result<PathBuf, String> {
    value.as_str().and_then(|text| folder(text).ok()).ok_or_else(|| {
        "must be one folder inside the release, such as \"public/assets\": not its root, and without `..`, `+` or `*`"
            .into()
    })
}

fn writable_folders(value: &Value) -> Result<Vec<PathBuf>, String> {
    if texts(value)?.iter().any(|text| matches!(text.as_str(), "." | "./" | "/")) {
        return Err("must list folders inside the release, such as \"tmp\": not its root. \
                    To let an image write anywhere, replace this key with container = {}"
            .into());
    }
    folders(value)
}

fn folders(value: &Value) -> Result<Vec<PathBuf>, String> {
    let mut folders =
        texts(value)?.iter().map(|text| folder(text)).collect::<Result<Vec<_>, _>>()?;
    folders.sort();
    folders.dedup();
    Ok(folders)
}

fn folder(text: &str) -> Result<PathBuf, String> {
    let parts = Path::new(text).components().filter(|part| *part != Component::CurDir);
    let path: PathBuf = parts.clone().collect();
    let is_inside =
        parts.clone().all(|part| part != Component::ParentDir) && !text.starts_with('~');
    if !is_inside || path.file_name().is_none() {
        return Err(
            "must list folders inside the release, such as \"tmp\": not its root, and without `..`"
                .into(),
        );
    }
    // Hosts store a persistent folder under its path, with `+` in place of `/`.
    if text.contains(['+', '*']) || text.contains(char::is_control) {
        return Err("a folder's name must not contain `+`, `*` or control characters".into());
    }
    Ok(path)
}
