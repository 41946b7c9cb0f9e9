//! Checks a container image against its manifest, and defines a default service if the manifest
//! defines none.

use std::{path::Path, time::Duration};

use config::{Application, Definition, FIRST_UNPRIVILEGED_PORT};
use model::definition::{self as record, Keys, ServiceDefinition};
use ociimage::{Config, DEFAULT_PATH, EntryKind, Files, User};
use ports::{ProbeSpec, supervisor::StopSignal};

use crate::{Error, FILE, Manifest, definition::missing_assets, read, tables::DEFAULT_HINT};

/// The kernel reads this much of a script's first line.
const SCRIPT_HEAD_BYTES: u64 = 256;
/// The runtime mounts its own file systems there.
const SYSTEM_FOLDERS: [&str; 3] = ["proc", "sys", "dev"];
/// Every container can write there.
pub(crate) const TEMPORARY_FOLDERS: [&str; 3] = ["/tmp", "/run", "/var/run"];

/// Whether a `VOLUME` at this absolute path has no data that must survive a restart.
#[must_use]
pub fn is_temporary_volume(path: &Path) -> bool {
    let mut folders = TEMPORARY_FOLDERS.into_iter().chain(SYSTEM_FOLDERS).chain(["/var/tmp"]);
    folders.any(|folder| path.starts_with(Path::new("/").join(folder)))
}

/// The value of [`model::Release::definition`] for the image in `root`.
pub(crate) fn definition(root: &Path, manifest: &Manifest) -> Result<record::Definition, Error> {
    if let Some(application) = manifest.application()? {
        return Ok(application.record.clone());
    }
    let config = Config::read(root).map_err(|error| Error::new(error.to_string(), DEFAULT_HINT))?;
    let port = only_port(&config);
    let mut keys = Keys::new();
    keys.extend(port.map(|port| ("port".into(), port.to_string())));
    // An image that exposes only privileged ports gets its port from the hosts' configuration. Add
    // the TCP probe in that case too, to detect a program that does not listen on the
    // configured port.
    if port.is_some() || config.ports.last().is_some_and(|port| *port < FIRST_UNPRIVILEGED_PORT) {
        keys.insert("probe".into(), r#"{ kind = "tcp" }"#.into());
    }
    let name = "image".parse().expect("a valid name");
    let fallback = ServiceDefinition { name, line: 0, keys, soak: Duration::ZERO };
    Ok(record::Definition { fallback: Some(fallback), ..record::Definition::default() })
}

/// The image's exposed port, if it has exactly one. Ignores privileged ports, which often come from
/// a base image.
fn only_port(config: &Config) -> Option<u16> {
    let mut usable = config.ports.range(FIRST_UNPRIVILEGED_PORT..);
    usable.next().copied().filter(|_| usable.next().is_none())
}

/// Why an image has nothing to run for a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    #[error("the image has no CMD or ENTRYPOINT; add one, or set command in a {FILE}")]
    Missing,
    #[error("entrypoint discards the image's CMD, as with Docker; set command too")]
    Discarded,
    #[error(
        "the image's ENTRYPOINT is in shell form, so it would run instead of the command; make it the image's CMD, or \
         set entrypoint = [] and command for the service"
    )]
    Ignored,
}

/// The program and arguments with which a service runs `command`, or else the image's own command.
/// Not empty.
pub fn image_argv(
    config: &Config,
    definition: &Definition,
    command: Option<&[String]>,
) -> Result<Vec<String>, CommandError> {
    let entrypoint = definition.entrypoint.as_deref();
    let argv = if !definition.container {
        config.argv(entrypoint, command)
    } else if command.is_some() && entrypoint.is_none() && config.ignores_arguments() {
        return Err(CommandError::Ignored);
    } else {
        config.docker_argv(entrypoint, command)
    };
    if argv.is_empty() {
        return Err(if config.cmd.is_empty() {
            CommandError::Missing
        } else {
            CommandError::Discarded
        });
    }
    Ok(argv)
}

/// Checks that the image in `root` can run as its manifest says.
///
/// # Errors
/// A message with the cause and the fix.
pub fn check_image(root: &Path, config: &Config, files: &impl Files) -> Result<(), String> {
    let in_file = |error: Error| format!("{FILE}: {}", error.problem);
    let manifest = read(root, None).map_err(in_file)?;
    User::find(&config.user, files).map_err(|error| error.to_string())?;
    if files.find(&config.working_directory).is_some_and(|kind| kind != EntryKind::Directory) {
        return Err(format!("its WORKDIR {:?} is not a directory", config.working_directory));
    }
    let image = Image { config, files, manifest: &manifest };
    image.check_folder(Path::new(TEMPORARY_FOLDERS[0]))?;
    let Some(application) = manifest.application().map_err(in_file)? else {
        return image.check_service(None, &Definition::default());
    };
    for (service, definition) in application.record.services.iter().zip(&application.services) {
        let ServiceDefinition { name, line, .. } = service;
        let checked = image.check_service(Some(service), definition);
        checked.map_err(|problem| format!("{FILE}: line {line}: service.{name}: {problem}"))?;
        for job in application.record.jobs.iter().filter(|job| job.service == *name) {
            let checked = image.check_command(Some(service), definition, Some(&job.command));
            checked.map_err(|problem| {
                format!("{FILE}: line {}: job.{}: {problem}", job.line, job.name)
            })?;
        }
    }
    image.check_tasks(application)
}

struct Image<'a, F> {
    config: &'a Config,
    files: &'a F,
    manifest: &'a Manifest,
}

impl<F: Files> Image<'_, F> {
    fn check_service(
        &self,
        service: Option<&ServiceDefinition>,
        definition: &Definition,
    ) -> Result<(), String> {
        self.check_command(service, definition, definition.command.as_deref())?;
        if let Some(ProbeSpec::Command { argv, .. }) = &definition.probe {
            let without_entrypoint =
                Definition { entrypoint: Some(Vec::new()), ..Definition::default() };
            self.check_command(service, &without_entrypoint, Some(argv))
                .map_err(|problem| format!("probe: {problem}"))?;
        }
        if let Some(name) =
            self.config.stop_signal_name().filter(|_| definition.stop_signal.is_none())
            && StopSignal::named(&name).is_none()
        {
            return Err(format!(
                "its STOPSIGNAL {name:?} is not supported; set stop_signal in a {FILE}"
            ));
        }
        self.check_assets(definition)?;
        let mut folders = definition.writable.iter().chain(&definition.persistent);
        folders.try_for_each(|folder| self.check_folder(folder))
    }

    fn check_assets(&self, definition: &Definition) -> Result<(), String> {
        let Some(folder) = &definition.assets else { return Ok(()) };
        let resolve = |path: &Path| {
            self.files.resolve(&self.config.working_directory.join(path)).unwrap_or_default()
        };
        let resolved = resolve(folder);
        let is_mounted = SYSTEM_FOLDERS.iter().any(|system| resolved.starts_with(system))
            || TEMPORARY_FOLDERS
                .iter()
                .any(|temporary| resolve(Path::new(temporary)).starts_with(&resolved));
        if is_mounted {
            return Err(format!(
                "assets: {} is a system folder; name one that has only assets",
                folder.display()
            ));
        }
        if self.files.entry(&resolved) != Some(EntryKind::Directory) {
            return Err(missing_assets(folder));
        }
        definition
            .assets_conflict(resolve)
            .map_or(Ok(()), |problem| Err(format!("assets: {problem}")))
    }

    /// Checks the tasks with the settings of the first service, which usually runs them.
    fn check_tasks(&self, application: &Application) -> Result<(), String> {
        let service = application.record.services.first();
        let Some(first) = application.services.first() else { return Ok(()) };
        for (key, command) in
            [("migrate", &application.tasks.migrate), ("contract", &application.tasks.contract)]
        {
            let checked = command
                .as_deref()
                .map_or(Ok(()), |it| self.check_command(service, first, Some(it)));
            checked.map_err(|problem| format!("{FILE}: {key}: {problem}"))?;
        }
        Ok(())
    }

    fn check_command(
        &self,
        service: Option<&ServiceDefinition>,
        definition: &Definition,
        command: Option<&[String]>,
    ) -> Result<(), String> {
        let argv =
            image_argv(self.config, definition, command).map_err(|error| error.to_string())?;
        let program = &argv[0];
        let variables = self.manifest.environment("", service.map(|service| &service.name));
        let path = variables.get("PATH").or(self.config.environment.get("PATH"));
        let directory = &self.config.working_directory;
        let path = path.map_or(DEFAULT_PATH, String::as_str);
        if let Some(file) = self.files.find_program(program, directory, path) {
            return self.check_interpreter(program, &file);
        }
        let replaced = (command.is_some_and(|command| command == argv)
            && definition.entrypoint.is_none())
        .then(|| self.config.entrypoint.first())
        .flatten();
        Err(match (self.files.find(&directory.join(program)), replaced) {
            (Some(EntryKind::File { is_executable: false }), _) => {
                format!("{program:?} is not executable in the image; chmod +x it")
            }
            (Some(EntryKind::File { .. }), _) => {
                format!(
                    "{program:?} is not in the image's PATH; write \"./{}\"",
                    program.escape_debug()
                )
            }
            (_, Some(entrypoint)) => format!(
                "the image has no program {program:?}; a command replaces this image's ENTRYPOINT, so begin it with {entrypoint:?}"
            ),
            _ => format!("the image has no program {program:?}"),
        })
    }

    /// Checks that a script's interpreter exists. Otherwise the kernel would misleadingly report
    /// the script as missing.
    fn check_interpreter(&self, program: &str, file: &Path) -> Result<(), String> {
        let head = self.files.read(file, SCRIPT_HEAD_BYTES).ok().flatten().unwrap_or_default();
        let head = String::from_utf8_lossy(&head);
        let line = head.strip_prefix("#!").and_then(|rest| Some(rest.split_once('\n')?.0));
        let Some(interpreter) =
            line.and_then(|line| line.split([' ', '\t']).find(|word| !word.is_empty()))
        else {
            return Ok(());
        };
        match self.files.find(&self.config.working_directory.join(interpreter)) {
            Some(_) => Ok(()),
            None if interpreter.ends_with('\r') => {
                Err(format!("{program:?} has Windows line endings; save it with LF"))
            }
            None => Err(format!(
                "the image has no {interpreter:?}, the interpreter in the first line of {program:?}"
            )),
        }
    }

    fn check_folder(&self, folder: &Path) -> Result<(), String> {
        let resolved =
            self.files.resolve(&self.config.working_directory.join(folder)).unwrap_or_default();
        let is_file =
            |part: &Path| self.files.entry(part).is_some_and(|kind| kind != EntryKind::Directory);
        if resolved.ancestors().any(is_file) {
            return Err(format!(
                "{} is a file in the image, so it cannot be made a writable folder",
                folder.display()
            ));
        }
        match resolved.iter().next() {
            Some(top) if SYSTEM_FOLDERS.iter().all(|system| top != *system) => Ok(()),
            _ => Err(format!("{} cannot be made a writable folder", folder.display())),
        }
    }
}
