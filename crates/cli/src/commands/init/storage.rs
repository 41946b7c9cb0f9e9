//! Turns volumes into persistent folders, and explains what happens to a project's files.

use std::{collections::BTreeSet, path::Path};

use model::output::sanitize;

use super::project::Project;

/// Where buildpacks and the usual Dockerfiles put a project.
const PROJECT_FOLDERS: [&str; 6] =
    ["/app", "/code", "/rails", "/usr/src/app", "/var/www/html", "/workspace"];

const UNSHARED_NOTE: &str = "a persistent folder is not shared between hosts: for SQLite or uploads, give each service `data = \"one-host\"`. To serve from several hosts, use object storage and a database server";
const IMAGE_NOTE: &str = "the image's files are lost at each start: list any folder with data, such as a volume, in persistent";
const SQLITE_NOTE: &str = "a release is read-only: if production uses SQLite, keep its file in a folder such as storage, and give each service `persistent = [\"storage\"]` and `data = \"one-host\"`";

impl Project {
    /// Adds a path of the image to the persistent folders, unless they cover it already. Returns
    /// false if the path is temporary or unusual. `push` warns about such a `VOLUME`.
    pub(super) fn add_volume(&mut self, volume: &str) -> bool {
        let path = Path::new(volume);
        let is_plain =
            volume.chars().all(|letter| letter.is_ascii_alphanumeric() || "/-_.".contains(letter))
                && !volume.contains("..");
        if !is_plain || path.file_name().is_none() || manifest::is_temporary_volume(path) {
            return false;
        }

        // The framework's folders are relative to the working directory. If that is unknown, any
        // parent of the volume may be it.
        let bases: Vec<&Path> = match &self.working_directory {
            Some(folder) => vec![Path::new(folder)],
            None if path.is_relative() => vec![Path::new("")],
            None => path.ancestors().skip(1).collect(),
        };
        let covers = |known: &String| bases.iter().any(|base| path.starts_with(base.join(known)));
        let is_inside = |known: &str| bases.iter().any(|base| base.join(known).starts_with(path));
        if !self.persistent.iter().any(covers) {
            self.persistent.retain(|known| !is_inside(known));
            self.writable.retain(|known| !is_inside(known));
            self.assets = self.assets.filter(|known| !is_inside(known));
            self.persistent.push(volume.to_owned());
        }
        true
    }

    /// Adds a volume that another tool's `file` declares.
    pub(super) fn add_declared_volume(&mut self, volume: &str, file: &str) {
        let volume = volume.trim_end_matches('/');
        let in_project = PROJECT_FOLDERS
            .iter()
            .find_map(|folder| volume.strip_prefix(folder).and_then(|rest| rest.strip_prefix('/')));
        // Only an image can have a folder outside the release.
        let folder = match in_project {
            _ if self.is_image() => volume,
            Some(folder) => folder,
            None => volume.trim_start_matches('/'),
        };
        let path = Path::new(volume);
        let is_folder = path.is_absolute() && path.extension().is_none();
        let holds_data = !manifest::is_temporary_volume(path) && !PROJECT_FOLDERS.contains(&volume);
        let note = if !(is_folder && holds_data && self.add_volume(folder)) {
            format!(
                "left out the volume {volume} of {file}: if it has data, list a folder for it in persistent"
            )
        } else if self.is_image() || in_project.is_some() {
            format!(
                "the volume {volume} of {file} is persistent; `deployinator data restore --from FILE` can bring its files"
            )
        } else {
            format!(
                "the volume {volume} of {file} is now the persistent folder {folder} in the release: the application must use that relative path"
            )
        };
        self.notes.push(sanitize(&note).into_owned());
    }

    /// Names the volumes that may have data, and are not persistent.
    pub(super) fn name_possible_volumes(&mut self, volumes: &[(String, &str)]) {
        let may_lose_data = |volume: &&str| {
            let path = Path::new(volume);
            !manifest::is_temporary_volume(path)
                && !PROJECT_FOLDERS.contains(volume)
                && !path.ends_with("node_modules")
                && !self.persistent.iter().any(|known| path.ends_with(known))
        };
        let paths = volumes.iter().map(|(path, _)| path.trim_end_matches('/'));
        let paths = Vec::from_iter(BTreeSet::from_iter(paths.filter(may_lose_data))).join(", ");
        if let Some((_, file)) = volumes.first().filter(|_| !paths.is_empty()) {
            let note = format!(
                "{file} has volumes for {paths}: list those with data in persistent, or the data is lost at each start"
            );
            self.notes.push(sanitize(&note).into_owned());
        }
    }

    pub(super) fn storage_note(&self) -> Option<&'static str> {
        if !self.persistent.is_empty() {
            self.data.is_none().then_some(UNSHARED_NOTE)
        } else if self.is_image() {
            Some(IMAGE_NOTE)
        } else {
            self.may_use_sqlite.then_some(SQLITE_NOTE)
        }
    }
}
