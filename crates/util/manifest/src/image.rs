//! Checks a container image against its manifest, and defines the service of an image without one.

use std::{path::Path, time::Duration};

use config::{Application, Definition, FIRST_UNPRIVILEGED_PORT};
use model::definition::{self as record, Keys, ServiceDefinition};
use ociimage::{Config, DEFAULT_PATH, Files, Found, Tree, User};
use ports::{ProbeSpec, supervisor::StopSignal};

use crate::{Error, FILE, Manifest, read, tables::CORRECT_IT};

/// The kernel reads this much of a script's first line.
const SCRIPT_HEAD_BYTES: u64 = 256;
/// The runtime mounts its own file systems there.
const SYSTEM_FOLDERS: [&str; 3] = ["proc", "sys", "dev"];
/// Every container can write there.
const TEMPORARY_FOLDERS: [&str; 3] = ["/tmp", "/run", "/var/run"];

/// The value of [`model::Release::definition`] for the image in `root`.
pub(crate) fn definition(root: &Path, manifest: &Manifest) -> Result<record::Definition, Error> {
    if let Some(application) = manifest.application()? {
        return Ok(application.record.clone());
    }
    let config = Config::read(root).map_err(|error| Error::new(error.to_string(), CORRECT_IT))?;
    let keys = only_port(&config).map(|port| {
        Keys::from([("port".into(), port.to_string()), ("probe".into(), r#"{ kind = "tcp" }"#.into())])
    });
    let name = "image".parse().expect("a valid name");
    let fallback = ServiceDefinition { name, line: 0, keys: keys.unwrap_or_default(), soak: Duration::ZERO };
    Ok(record::Definition { fallback: Some(fallback), ..record::Definition::default() })
}

/// Ignores low ports, which an image often inherits from its base.
fn only_port(config: &Config) -> Option<u16> {
    let mut usable = config.ports.range(FIRST_UNPRIVILEGED_PORT..);
    usable.next().copied().filter(|_| usable.next().is_none())
}

/// Checks that the image in `root` can run as its manifest says.
///
/// # Errors
/// A message with the cause and the fix.
pub fn check_image(root: &Path, config: &Config, files: &impl Files) -> Result<(), String> {
    let in_file = |error: Error| format!("{FILE}: {}", error.problem);
    let manifest = read(root, None).map_err(in_file)?;
    User::find(&config.user, files).map_err(|error| error.to_string())?;
    if files.find(&config.working_directory).is_some_and(|found| found != Found::Directory) {
        return Err(format!("its WORKDIR {:?} is not a directory", config.working_directory));
    }
    let image = Image { config, files, manifest: &manifest };
    image.check_folder(Path::new(TEMPORARY_FOLDERS[0]))?;
    let Some(application) = manifest.application().map_err(in_file)? else { return image.check_alone() };
    for (service, definition) in application.record.services.iter().zip(&application.services) {
        let ServiceDefinition { name, line, .. } = service;
        let checked = image.check_service(Some(service), definition);
        checked.map_err(|problem| format!("{FILE}: line {line}: service.{name}: {problem}"))?;
    }
    image.check_tasks(application)
}

struct Image<'a, F> {
    config: &'a Config,
    files: &'a F,
    manifest: &'a Manifest,
}

impl<F: Files> Image<'_, F> {
    fn check_alone(&self) -> Result<(), String> {
        if let Some(port) = self.config.ports.last().filter(|port| **port < FIRST_UNPRIVILEGED_PORT) {
            return Err(format!(
                "it exposes port {port}, but an image cannot listen below {FIRST_UNPRIVILEGED_PORT}; make it listen on a \
                 port such as 8080, and EXPOSE that, or set port in a {FILE}"
            ));
        }
        self.check_service(None, &Definition::default())
    }

    fn check_service(
        &self,
        service: Option<&ServiceDefinition>,
        definition: &Definition,
    ) -> Result<(), String> {
        self.check_command(service, definition.entrypoint.as_deref(), definition.command.as_deref())?;
        if let Some(ProbeSpec::Command { argv, .. }) = &definition.probe {
            self.check_command(service, Some(&[]), Some(argv))
                .map_err(|problem| format!("probe: {problem}"))?;
        }
        if let Some(name) = self.config.stop_signal_name().filter(|_| definition.stop_signal.is_none())
            && StopSignal::named(&name).is_none()
        {
            return Err(format!("its STOPSIGNAL {name:?} is not supported; set stop_signal in a {FILE}"));
        }
        let mut folders = definition.writable.iter().chain(&definition.persistent);
        folders.try_for_each(|folder| self.check_folder(folder))
    }

    /// The first service usually runs them.
    fn check_tasks(&self, application: &Application) -> Result<(), String> {
        let (service, first) = (application.record.services.first(), application.services.first());
        let entrypoint = first.and_then(|first| first.entrypoint.as_deref());
        for (key, command) in
            [("migrate", &application.tasks.migrate), ("contract", &application.tasks.contract)]
        {
            let checked =
                command.as_deref().map_or(Ok(()), |it| self.check_command(service, entrypoint, Some(it)));
            checked.map_err(|problem| format!("{FILE}: {key}: {problem}"))?;
        }
        Ok(())
    }

    fn check_command(
        &self,
        service: Option<&ServiceDefinition>,
        entrypoint: Option<&[String]>,
        command: Option<&[String]>,
    ) -> Result<(), String> {
        let argv = self.config.argv(entrypoint, command);
        let Some(program) = argv.first() else {
            return Err(format!("the image has no CMD or ENTRYPOINT; add one, or set command in a {FILE}"));
        };
        let variables = self.manifest.environment("", service.map(|service| &service.name));
        let path = variables.get("PATH").or(self.config.environment.get("PATH"));
        let (directory, path) = (&self.config.working_directory, path.map_or(DEFAULT_PATH, String::as_str));
        if let Some(file) = self.files.find_program(program, directory, path) {
            return self.check_interpreter(program, &file);
        }
        let replaced = (command.is_some_and(|command| command == argv) && entrypoint.is_none())
            .then(|| self.config.entrypoint.first())
            .flatten();
        Err(match (self.files.find(&directory.join(program)), replaced) {
            (Some(Found::File { is_executable: false }), _) => {
                format!("{program:?} is not executable in the image; chmod +x it")
            }
            (Some(Found::File { .. }), _) => {
                format!("{program:?} is not in the image's PATH; write \"./{}\"", program.escape_debug())
            }
            (_, Some(own)) => format!(
                "the image has no program {program:?}; a command replaces this image's ENTRYPOINT, so begin it with {own:?}"
            ),
            _ => format!("the image has no program {program:?}"),
        })
    }

    /// The kernel's own error would say that the script does not exist.
    fn check_interpreter(&self, program: &str, file: &Path) -> Result<(), String> {
        let head = self.files.read(file, SCRIPT_HEAD_BYTES).ok().flatten().unwrap_or_default();
        let head = String::from_utf8_lossy(&head);
        let line = head.strip_prefix("#!").and_then(|rest| Some(rest.split_once('\n')?.0));
        let Some(interpreter) = line.and_then(|line| line.split([' ', '\t']).find(|word| !word.is_empty()))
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
        let resolved = self.files.resolve(&self.config.working_directory.join(folder)).unwrap_or_default();
        let is_file = |part: &Path| self.files.entry(part).is_some_and(|found| found != Found::Directory);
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

/// Describes what the image in `root` probably expects, but will not get. `None` if it cannot be read.
pub(crate) fn likely_mistakes(root: &Path) -> Option<Vec<String>> {
    let (config, manifest) = (Config::read(root).ok()?, read(root, None).ok()?);
    let (tree, application) = (Tree::read(root, &config).ok()?, manifest.application().ok()?);
    let directory = &config.working_directory;
    let mut found = Vec::new();
    let elsewhere =
        || tree.entries().map(|(path, _)| Path::new("/").join(path)).find(|path| path.ends_with(FILE));
    if let Some(path) = (!root.join(FILE).exists()).then(elsewhere).flatten() {
        found.push(format!("the image's {path:?} is ignored, because it is not in the WORKDIR {directory:?}; move it there, or pass --manifest"));
    }
    let tasks = application.map(|it| it.tasks.clone()).unwrap_or_default();
    for (key, is_unused) in [
        ("migrate", tasks.migrate.is_none()),
        ("contract", tasks.contract.is_none() && manifest.schema.is_some()),
    ] {
        if is_unused && tree.find_program(&format!("bin/{key}"), directory, "").is_some() {
            found.push(format!(
                "the image's bin/{key} does not run; to run it, set {key} = [\"bin/{key}\"] in {FILE}"
            ));
        }
    }
    if application.is_none() && only_port(&config).is_none() && !config.ports.is_empty() {
        found.push(format!("the image exposes several ports, {:?}, so only the hosts' port and probe apply; choose one in a {FILE}", config.ports));
    }
    let services = application.iter().flat_map(|application| &application.services);
    let folders =
        services.flat_map(|it| it.writable.iter().chain(&it.persistent)).map(|it| directory.join(it));
    let folders: Vec<_> = folders.chain(TEMPORARY_FOLDERS.map(Into::into)).collect();
    for volume in
        config.volumes.iter().filter(|volume| !folders.iter().any(|folder| volume.starts_with(folder)))
    {
        found.push(format!("the image's VOLUME {volume:?} is read-only, unless the hosts mount it; list it under writable or persistent in {FILE}"));
    }
    Some(found)
}
