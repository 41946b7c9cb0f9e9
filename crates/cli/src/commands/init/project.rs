//! Combines a project's framework, Procfile, Dockerfile, flake and previous tool into its services.

use std::{path::Path, time::Duration};

use model::{ServiceName, advice::SetPolicy, ids::InvalidId};

use super::{
    command::{Argv, argv, from_shell},
    dockerfile::Dockerfile,
    files::read,
    frameworks::{self, Framework},
    healthcheck::HealthCheck,
    name,
    previous::Previous,
    probe::Probe,
    procfile::Procfile,
    python,
};

pub(super) const WEB: &str = "web";

const MIGRATE_NOTE: &str = "bin/migrate runs once for each release, even without the key migrate. If it is not your database's migration, rename it, or add /bin/migrate to .deployinatorignore";

/// The form in which a project is pushed.
#[derive(Debug, Default)]
pub(super) enum Artifact {
    #[default]
    Folder,
    /// The output of `mix release`, with the release's name.
    MixRelease(String),
    StorePath,
    Image {
        uses_podman: bool,
    },
}

#[derive(Debug)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) command: Argv,
    /// Whether this is the web service, which gets the port and the probe.
    pub(super) is_web: bool,
}

impl Service {
    pub(super) fn new(name: &str, command: Argv) -> Self {
        Self { name: name.to_owned(), command, is_web: name == WEB }
    }
}

#[derive(Debug, Default)]
pub(super) struct Project {
    pub(super) kind: String,
    pub(super) framework: Option<Framework>,
    /// The project's name in its framework's files.
    pub(super) declared_name: Option<String>,
    /// How to prepare a release that is not an image.
    pub(super) build_note: Option<String>,
    /// Manual steps before the first push. [`Self::all_notes`] adds those that depend on options.
    pub(super) notes: Vec<String>,
    pub(super) migrate: Option<Argv>,
    pub(super) environment: Vec<(&'static str, String)>,
    pub(super) environment_comment: &'static str,
    /// The web service is the first.
    pub(super) services: Vec<Service>,
    /// The level of the selected fleet, if one answers.
    pub(super) fleet_level: Option<u32>,
    pub(super) probe: Probe,
    /// The time that the web service needs to start, if the default policy allows less.
    pub(super) slow_start: Option<Duration>,
    /// The image's working directory, if it is known.
    pub(super) working_directory: Option<String>,
    pub(super) may_use_sqlite: bool,
    pub(super) uses_next: bool,
    /// A folder that the build fills, and the release does not need.
    pub(super) build_cache: Option<&'static str>,
    pub(super) writable: Vec<&'static str>,
    pub(super) persistent: Vec<String>,
    /// The value of `data`, if the user has chosen one.
    pub(super) data: Option<&'static str>,
    /// The folder of static assets. Set only if the framework reads it on each request, because it
    /// must also serve files that are added from other releases.
    pub(super) assets: Option<&'static str>,
    pub(super) artifact: Artifact,
    /// The web service runs the image's own command.
    pub(super) keeps_cmd: bool,
    pub(super) port: Option<u16>,
}

impl Project {
    pub(super) fn detect(root: &Path) -> Self {
        let dockerfile = Dockerfile::find(root);
        let procfile = Procfile::find(root).unwrap_or_default();
        let has_flake = read(root, "flake.nix").is_some_and(|flake| !has_only_shells(&flake));
        let mut project = frameworks::detect(root, dockerfile.is_some()).unwrap_or_default();
        if procfile.has(WEB) {
            project.probe.assume_http();
        }
        let is_python = matches!(project.framework, Some(Framework::Django | Framework::Python));
        let mut python = python::Commands::new(root);
        if is_python && dockerfile.is_none() && !has_flake {
            project.add_procfile(&procfile, |command| from_shell(&python.convert(command)));
        } else {
            project.add_procfile(&procfile, from_shell);
        }
        if is_python {
            let is_django = project.framework == Some(Framework::Django);
            project.build_note = Some(python.build_note(if is_django { "gunicorn " } else { "" }));
        }
        if let Some(dockerfile) = &dockerfile {
            project.choose_image_command(root, dockerfile, &procfile);
            project.add_dockerfile(root, dockerfile);
        } else if let Some(note) = project.build_note.take() {
            project.notes.insert(0, note);
        }
        if is_python {
            python::trust_balancer(root, &mut project);
        }
        if has_flake {
            project.add_flake();
        }
        if project.services.is_empty() {
            project.services.push(Service::new(WEB, argv("bin/serve")));
            if !root.join("bin/serve").exists() {
                project
                    .notes
                    .push("replace bin/serve with the command that starts your application".into());
            }
        }
        // A project may have a program of this name for another purpose.
        let is_folder = matches!(project.artifact, Artifact::Folder);
        if project.migrate.is_none() && is_folder && root.join("bin/migrate").exists() {
            project.notes.push(MIGRATE_NOTE.into());
        }
        if project.kind.is_empty() {
            project.kind = "this folder".into();
        }
        project.add_previous(root, dockerfile.as_ref());
        project
    }

    pub(super) fn is_image(&self) -> bool {
        matches!(self.artifact, Artifact::Image { .. })
    }

    /// The notes, including those that depend on the services' final names and on `data`.
    pub(super) fn all_notes(&self) -> Vec<String> {
        let mut notes = self.notes.clone();
        notes.extend(self.storage_note().map(str::to_owned));
        notes.extend(self.probe.next_note(self.fleet_level).filter(|_| self.uses_next));
        if let Some((period, web)) = self.slow_start.zip(self.services.first()) {
            notes.push(format!(
                "for the HEALTHCHECK's start period, run this after setup: `{}`",
                SetPolicy::Deadline { service: web.name.as_str(), key: "healthy", to: period }
            ));
        }
        notes.extend(self.services.iter().filter_map(|service| self.scheduler_note(service)));
        notes
    }

    pub(super) fn service_names(&self) -> Result<Vec<ServiceName>, InvalidId> {
        self.services.iter().map(|service| service.name.parse()).collect()
    }

    /// Renames the first service to `name`, and prefixes the others with `name-`. Does nothing if
    /// the first service already has that name.
    pub(super) fn rename_services(&mut self, name: &ServiceName) {
        if let Some((first, others)) = self.services.split_first_mut()
            && first.name != name.as_str()
        {
            first.name = name.to_string();
            for service in others {
                service.name = format!("{name}-{}", service.name);
            }
        }
    }

    pub(super) fn set_port(&mut self, port: u16) {
        let exposed = self.port.replace(port).filter(|_| self.is_image());
        if let Some(exposed) = exposed.filter(|exposed| *exposed != port) {
            self.notes.push(format!(
                "the image exposes port {exposed}, but no port is mapped: it must listen on PORT"
            ));
        }
        if let Some(first) = self.services.first_mut() {
            first.is_web = true;
        }
    }

    pub(super) fn next_step(&self, application: &str) -> String {
        let file = manifest::FILE;
        let image = name::slug(application);
        let (build, source) = match &self.artifact {
            Artifact::Folder => (String::new(), ".".to_owned()),
            Artifact::MixRelease(name) => (
                format!(" run `MIX_ENV=prod mix release && cp {file} _build/prod/rel/{name}`,"),
                format!("_build/prod/rel/{name}"),
            ),
            Artifact::StorePath => (
                format!(" run `git add {file} && nix build`,"),
                "./result --nix-key KEY_FILE".to_owned(),
            ),
            // Without the platform, Docker builds for this machine, which on a Mac is seldom that
            // of the hosts.
            Artifact::Image { uses_podman } => {
                let (tool, source) =
                    if *uses_podman { ("podman", "podman") } else { ("docker", "docker-daemon") };
                let build = format!(
                    " run `{tool} build --platform linux/amd64 -t {image} .` (linux/arm64 for Arm hosts),"
                );
                (build, format!("{source}:{image}"))
            }
        };
        format!(
            "check the file,{build} then preview a push: `deployinator push {source} --dry-run`"
        )
    }

    /// Deploys the project as a Nix store path. A Dockerfile takes precedence, because many flakes
    /// provide only a development shell.
    fn add_flake(&mut self) {
        let copy = format!("add `cp {} $out/` to the package's postInstall", manifest::FILE);
        if self.is_image() {
            self.notes.push(format!(
                "to deploy with flake.nix instead, set the commands, {copy}, run `nix build`, and push ./result"
            ));
            return;
        }
        self.kind = if self.kind.is_empty() {
            "a Nix flake".into()
        } else {
            format!("a Nix flake with {}", self.kind)
        };
        self.artifact = Artifact::StorePath;
        self.notes.push(format!("the file must be in the root of the store path: {copy}"));
    }

    /// Decides whether the web service runs the command of the image, the Procfile or the
    /// framework.
    fn choose_image_command(&mut self, root: &Path, dockerfile: &Dockerfile, procfile: &Procfile) {
        let has_low_port = dockerfile.low_port().is_some();
        let is_usable = dockerfile.has_command && !has_low_port && !dockerfile.starts_thruster;
        if procfile.has(WEB) {
            // Prefer the Procfile, as Dokku does. But Heroku ignores the Procfile if there is a
            // heroku.yml, so in that case its command may not work in the image.
            self.keeps_cmd = is_usable && root.join("heroku.yml").exists();
            let note = if self.keeps_cmd {
                "the image's CMD runs instead of the Procfile's web, because the project has a heroku.yml"
            } else {
                "the Procfile's web runs instead of the image's CMD"
            };
            self.notes.push(note.into());
        } else if self.services.iter().any(|service| service.is_web) {
            self.keeps_cmd = match self.framework {
                // If the image's command is unusable, fall back to the framework's usual server,
                // which listens on PORT.
                Some(Framework::Rails | Framework::Django) => is_usable,
                // PHP's base images start a server.
                Some(Framework::Laravel) => true,
                _ => dockerfile.has_command || has_low_port,
            };
        } else if self.services.is_empty() || !dockerfile.ports.is_empty() {
            self.services.insert(0, Service::new(WEB, argv("PROGRAM ARGUMENT")));
            self.keeps_cmd = true;
        }
    }

    /// Deploys the project as an image. The image has its own environment variables, so the
    /// framework's are dropped. The framework still supplies the migration, workers and
    /// persistent folders.
    fn add_dockerfile(&mut self, root: &Path, dockerfile: &Dockerfile) {
        let name = dockerfile.name;
        self.kind = if self.kind.is_empty() {
            format!("a {name}")
        } else {
            format!("a {name} with {}", self.kind)
        };
        self.artifact = Artifact::Image { uses_podman: name == "Containerfile" };
        self.port = dockerfile.port();
        // Elixir keeps its variables: its containers share the host's network, so they would
        // conflict just as plain processes do.
        if self.framework != Some(Framework::Elixir) {
            self.environment.clear();
        }
        if let Some(low) = dockerfile.low_port() {
            self.notes.push(format!(
                "an image cannot listen on port {low}: the application must listen on PORT"
            ));
        }
        if !dockerfile.copies_manifest {
            self.notes.push(format!(
                "add `COPY {} .` to the {name}, after its last WORKDIR",
                manifest::FILE
            ));
        }
        // A command is appended to the image's ENTRYPOINT, so remove that prefix if the command
        // repeats it.
        let entry_point = &dockerfile.entry_point;
        let with_command = self.services.iter_mut().filter(|it| !(it.is_web && self.keeps_cmd));
        let mut has_whole_command = false;
        for command in with_command.map(|it| &mut it.command).chain(&mut self.migrate) {
            if command.len() > entry_point.len() && command.starts_with(entry_point) {
                command.drain(..entry_point.len());
            } else {
                has_whole_command = true;
            }
        }
        if let Some(words) = dockerfile.doubtful_entry_point(root).filter(|_| has_whole_command) {
            self.notes.push(format!(
                "the commands are only arguments of the image's ENTRYPOINT ({words}). Unless that runs them, \
                 give each service `entrypoint = []` and its whole command"
            ));
        }
        self.writable.clear();
        self.working_directory.clone_from(&dockerfile.working_directory);
        for volume in &dockerfile.volumes {
            self.add_volume(volume);
        }
    }

    /// Takes the port, the health check and the volumes of the tool that deploys the project
    /// today. They are known to work, so they win over those of the Dockerfile and the framework.
    fn add_previous(&mut self, root: &Path, dockerfile: Option<&Dockerfile>) {
        let has_web = self.services.iter().any(|service| service.is_web);
        let previous = Previous::find(root, has_web);
        let check = dockerfile.and_then(|file| file.health_check.as_ref()).filter(|_| has_web);
        self.slow_start = check.and_then(HealthCheck::slow_start);
        // Every new Rails project has Kamal's file, so there only the routes prove that /up exists.
        let default = previous.default_probe.filter(|_| self.framework != Some(Framework::Rails));
        if let Some(probe) = previous.probe.or(default.filter(|_| check.is_none())) {
            self.probe = Probe::Http(probe);
        } else if let Some(check) = check {
            self.notes.push(check.note(self.port).into());
            if let Some(probe) = check.probe(self.port) {
                self.probe = probe;
            }
        }

        self.port = previous.port.or(self.port);
        if let Some(Dockerfile { name, ports, .. }) = dockerfile
            && has_web
            && ports.is_empty()
            && self.port.is_none()
        {
            self.notes.push(format!("the {name} exposes no port: check the one in the file"));
        }
        for (volume, file) in &previous.volumes {
            self.add_declared_volume(volume, file);
        }
        self.name_possible_volumes(&previous.possible_volumes);
        self.notes.extend(previous.notes);
    }

    /// A Procfile's commands replace the framework's usual ones.
    fn add_procfile(&mut self, procfile: &Procfile, mut convert: impl FnMut(&str) -> Argv) {
        self.notes.extend_from_slice(&procfile.notes);
        if let Some(command) = &procfile.release {
            self.migrate = Some(convert(command));
        }
        if procfile.processes.is_empty() {
            return;
        }
        // Heroku starts Rails's server even if the Procfile has only workers.
        let keeps_web = self.framework == Some(Framework::Rails) && !procfile.has(WEB);
        self.services.retain(|service| service.is_web && keeps_web);
        self.services.extend(
            procfile.processes.iter().map(|(name, command)| Service::new(name, convert(command))),
        );
        self.services.sort_by_key(|service| !service.is_web);
        self.kind = if self.kind.is_empty() {
            "a Procfile".into()
        } else {
            format!("{} and a Procfile", self.kind)
        };
    }

    fn scheduler_note(&self, service: &Service) -> Option<String> {
        let name = &service.name;
        // All services run on the data host, if there is one.
        if matches!(self.data, Some("exclusive" | "one-host")) {
            None
        } else if service.is_web {
            manifest::is_scheduler(WEB, &service.command).then(|| {
                format!("{name} starts a scheduler on each of its hosts: move that to a service of its own")
            })
        } else {
            // A lost data host needs a restore instead, and `status` prints that command.
            let may_have_data = self.may_use_sqlite || !self.persistent.is_empty();
            let condition = if may_have_data { ", and you have not set data" } else { "" };
            manifest::is_scheduler(name, &service.command).then(|| {
                format!(
                    "{name} is a scheduler, so setup gives it to one host. On EC2, replace it with [job.NAME] tables. \
                     If its host h1 is lost{condition}: `deployinator recover --lost h1 && deployinator setup root@h2 --service {name}`, \
                     and if it has secrets: `deployinator secrets import FILE --service {name}`"
                )
            })
        }
    }
}

/// Whether a flake offers a development shell, and no package to deploy.
fn has_only_shells(flake: &str) -> bool {
    let packages =
        ["packages.", "packages = {", "packages = for", "packages = each", "defaultPackage"];
    flake.contains("devShell") && !packages.iter().any(|word| flake.contains(word))
}
