//! Warns where an image will not run as its author probably expects.

use std::path::{Path, PathBuf};

use config::{Definition, FIRST_UNPRIVILEGED_PORT, Tasks};
use model::secrets::list;
use ociimage::{Config, Files as _, Kind, Tree};

use crate::{FILE, image::TEMPORARY_FOLDERS, is_temporary_volume, read};

/// Returns the warnings for the image in `root`, or `None` if the image cannot be read.
pub(crate) fn likely_mistakes(root: &Path) -> Option<Vec<String>> {
    let config = Config::read(root).ok()?;
    let manifest = read(root, None).ok()?;
    let tree = Tree::read(root, &config).ok()?;
    let application = manifest.application().ok()?;
    let directory = &config.working_directory;
    let mut mistakes = Vec::new();
    let misplaced_manifest = || {
        tree.entries().map(|(path, _)| Path::new("/").join(path)).find(|path| path.ends_with(FILE))
    };
    if let Some(path) = (!root.join(FILE).exists()).then(misplaced_manifest).flatten() {
        mistakes.push(format!("the image's {path:?} is ignored, because it is not in the WORKDIR {directory:?}; move it there, or pass --manifest"));
    }
    let tasks = application.map(|it| it.tasks.clone()).unwrap_or_default();
    for (key, is_unused) in [
        ("migrate", tasks.migrate.is_none()),
        ("contract", tasks.contract.is_none() && manifest.schema.is_some()),
    ] {
        if is_unused && tree.find_program(&format!("bin/{key}"), directory, "").is_some() {
            mistakes.push(format!(
                "the image's bin/{key} does not run; to run it, set {key} = [\"bin/{key}\"] in {FILE}"
            ));
        }
    }
    if application.is_none() && config.ports.range(FIRST_UNPRIVILEGED_PORT..).count() > 1 {
        mistakes.push(format!("the image exposes several ports, {:?}, so only the hosts' port and probe apply; choose one in a {FILE}", config.ports));
    }
    let image = Image { config: &config, tree: &tree };
    let Some(application) = application else {
        mistakes.extend(image.read_only_volumes(&[]));
        mistakes.extend(image.differences(&Definition::default(), &tasks));
        return Some(mistakes);
    };
    if application.services.iter().any(|service| !service.container) {
        mistakes.extend(image.read_only_volumes(&application.services));
    }
    // Each warning appears once, with all of its services.
    let mut warnings: Vec<(String, Vec<&str>)> = Vec::new();
    for (service, definition) in application.record.services.iter().zip(&application.services) {
        let texts = if definition.container {
            image.container_warnings(definition, &tasks, service.keys.contains_key("writable"))
        } else {
            image.differences(definition, &tasks).into_iter().collect()
        };
        for text in texts {
            match warnings.iter_mut().find(|(known, _)| *known == text) {
                Some((_, names)) => names.push(service.name.as_str()),
                None => warnings.push((text, vec![service.name.as_str()])),
            }
        }
    }
    mistakes.extend(warnings.iter().map(|(text, names)| format!("{}: {text}", list(names))));
    Some(mistakes)
}

struct Image<'a> {
    config: &'a Config,
    tree: &'a Tree,
}

impl Image<'_> {
    /// Describes how a service without `container` differs from Docker. Omits differences that
    /// apply to every image.
    fn differences(&self, definition: &Definition, tasks: &Tasks) -> Option<String> {
        let Config { entrypoint, cmd, .. } = self.config;
        let mut differences = Vec::new();
        let skips_entrypoint = |command: &Vec<String>| {
            !self.repeats_entrypoint(command)
                && self.config.argv(None, Some(command))
                    != self.config.docker_argv(None, Some(command))
        };
        if definition.entrypoint.is_some() {
            if definition.command.is_none() && !cmd.is_empty() {
                differences.push("entrypoint keeps the image's CMD".to_owned());
            }
        } else if !self.config.ignores_arguments()
            && commands(definition, tasks).any(skips_entrypoint)
        {
            differences
                .push(format!("commands run without the image's entry point {entrypoint:?}"));
        }
        let argv =
            self.config.argv(definition.entrypoint.as_deref(), definition.command.as_deref());
        if argv.first().is_some_and(|program| program == "/init")
            && self.tree.find(Path::new("/etc/s6-overlay")).is_some()
        {
            differences.push("s6-overlay is not process 1".to_owned());
        }
        let changeable: Vec<_> =
            definition.writable.iter().filter(|folder| self.has_content(folder)).collect();
        if !changeable.is_empty() {
            let folders = list(changeable.iter().map(|folder| folder.display()));
            differences.push(format!(
                "edits to the image's files in {folders} outlast a change of secrets"
            ));
        }
        (!differences.is_empty()).then(|| {
            format!(
                "unlike with Docker, {}; for Docker's behaviour, set container = {{}} in {FILE}, and list all \
                 folders with data under persistent: other changes are then lost at each start",
                differences.join(", and ")
            )
        })
    }

    fn container_warnings(
        &self,
        definition: &Definition,
        tasks: &Tasks,
        has_writable: bool,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        let volumes = self.volumes_outside(&definition.persistent);
        for volume in volumes.into_iter().filter(|volume| !is_temporary_volume(volume)) {
            warnings.push(format!(
                "the data in the image's VOLUME {volume:?} will be lost at each restart, unless the hosts mount it; list it \
                 under persistent in {FILE}"
            ));
        }
        if has_writable {
            warnings.push("writable has no effect with container, where each start gets a fresh, writable copy of all files; \
                 list folders with data under persistent, and remove it".into());
        }
        if definition.entrypoint.is_none()
            && commands(definition, tasks).any(|command| self.repeats_entrypoint(command))
        {
            warnings.push(format!(
                "a command follows the image's entry point {:?}, and names it again; leave that out of the command",
                self.config.entrypoint
            ));
        }
        warnings
    }

    fn read_only_volumes(&self, services: &[Definition]) -> Vec<String> {
        let folders: Vec<_> = services
            .iter()
            .flat_map(|it| it.writable.iter().chain(&it.persistent))
            .cloned()
            .collect();
        let describe = |volume| {
            format!(
                "the image's VOLUME {volume:?} is read-only, unless the hosts mount it; list it under persistent in {FILE}"
            )
        };
        self.volumes_outside(&folders).into_iter().map(describe).collect()
    }

    /// The volumes outside `folders`, except those that are always writable.
    fn volumes_outside(&self, folders: &[PathBuf]) -> Vec<&PathBuf> {
        let folders = folders.iter().map(PathBuf::as_path).chain(TEMPORARY_FOLDERS.map(Path::new));
        let folders: Vec<_> = folders.filter_map(|folder| self.resolve(folder)).collect();
        let is_covered = |volume: PathBuf| folders.iter().any(|folder| volume.starts_with(folder));
        self.config
            .volumes
            .iter()
            .filter(|volume| !self.resolve(volume).is_some_and(is_covered))
            .collect()
    }

    /// Whether the folder has a file that an entry point could edit. Placeholders such as `.keep`
    /// do not count.
    fn has_content(&self, folder: &Path) -> bool {
        let Some(folder) = self.resolve(folder) else { return false };
        self.tree.entries().any(|(path, entry)| {
            matches!(entry.kind, Kind::File(_))
                && path.starts_with(&folder)
                && ![".keep", ".gitkeep", ".gitignore"].iter().any(|name| path.ends_with(name))
        })
    }

    /// Whether the command begins with the entry point's program, under any path.
    fn repeats_entrypoint(&self, command: &[String]) -> bool {
        let ([program, arguments @ ..], [first, rest @ ..]) =
            (&self.config.entrypoint[..], command)
        else {
            return false;
        };
        Path::new(program).file_name() == Path::new(first).file_name()
            && rest.starts_with(arguments)
    }

    fn resolve(&self, folder: &Path) -> Option<PathBuf> {
        self.tree.resolve(&self.config.working_directory.join(folder))
    }
}

fn commands<'a>(
    definition: &'a Definition,
    tasks: &'a Tasks,
) -> impl Iterator<Item = &'a Vec<String>> {
    [&definition.command, &tasks.migrate, &tasks.contract].into_iter().flatten()
}
