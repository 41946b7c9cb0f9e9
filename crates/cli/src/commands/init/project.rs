//! Combines a project's framework, Procfile, Dockerfile and flake into its services.

use std::path::Path;

use model::{ServiceName, ids::InvalidId};

use super::{
    command::{Argv, argv, from_shell},
    dockerfile::Dockerfile,
    files::read,
    frameworks::{self, Framework},
    name,
    procfile::Procfile,
};

pub(super) const WEB: &str = "web";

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
    /// Manual steps before the first push.
    pub(super) notes: Vec<String>,
    pub(super) migrate: Option<Argv>,
    pub(super) environment: Vec<(&'static str, String)>,
    pub(super) environment_comment: &'static str,
    /// The web service is the first.
    pub(super) services: Vec<Service>,
    /// The web service is known to speak HTTP.
    pub(super) speaks_http: bool,
    /// The selected fleet cannot read the keys of fleet level 7.
    pub(super) has_older_fleet: bool,
    pub(super) health_path: Option<&'static str>,
    /// The probe of the image, which replaces `health_path`.
    pub(super) probe: Option<String>,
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
        project.speaks_http |= procfile.has(WEB)
            || matches!(
                project.framework,
                Some(Framework::Rails | Framework::Django | Framework::Laravel)
            );
        project.add_procfile(&procfile, dockerfile.is_none() && !has_flake);
        if let Some(dockerfile) = &dockerfile {
            project.choose_image_command(root, dockerfile, &procfile);
            project.add_dockerfile(dockerfile);
        } else if let Some(note) = project.build_note.take() {
            project.notes.insert(0, note);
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
        if project.kind.is_empty() {
            project.kind = "this folder".into();
        }
        project.add_storage_notes(dockerfile.as_ref());
        project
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
        if let Some(exposed) = self.port.replace(port).filter(|exposed| *exposed != port) {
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
        if matches!(self.artifact, Artifact::Image { .. }) {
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
    fn add_dockerfile(&mut self, dockerfile: &Dockerfile) {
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
        } else if self.port.is_none() && self.services.iter().any(|service| service.is_web) {
            self.notes.push(format!("the {name} exposes no port: check the one in the file"));
        }
        if !dockerfile.copies_manifest {
            self.notes.push(format!(
                "add `COPY {} .` to the {name}, after its last WORKDIR",
                manifest::FILE
            ));
        }
        if let Some(check) = &dockerfile.health_check
            && self.services.iter().any(|service| service.is_web)
        {
            self.probe = check.probe(self.port);
            self.notes.extend(check.notes(self.port));
        }
        // A command is appended to the image's ENTRYPOINT, so remove that prefix if the command
        // repeats it.
        let entry_point = &dockerfile.entry_point;
        for command in self.services.iter_mut().map(|it| &mut it.command).chain(&mut self.migrate) {
            if command.len() > entry_point.len() && command.starts_with(entry_point) {
                command.drain(..entry_point.len());
            }
        }
        self.writable.clear();
        dockerfile.volumes.iter().for_each(|volume| self.add_volume(volume));
    }

    /// Adds a Dockerfile's `VOLUME` to the persistent folders, unless it is temporary, already
    /// covered, or has an unusual path. `push` warns about a volume that is left out.
    fn add_volume(&mut self, volume: &str) {
        let path = Path::new(volume);
        let is_plain = volume.chars().all(|it| it.is_ascii_alphanumeric() || "/-_.".contains(it))
            && !volume.contains("..");
        let is_listed = self
            .persistent
            .iter()
            .any(|known| path.ancestors().any(|outer| outer.ends_with(known)));
        if !is_plain || is_listed || manifest::is_temporary_volume(path) {
            return;
        }
        let is_inside = |known: &Path| {
            known.ancestors().any(|it| it.file_name().is_some() && path.ends_with(it))
        };
        self.persistent.retain(|known| !is_inside(Path::new(known)));
        self.persistent.push(volume.to_owned());
    }

    /// A Procfile's commands replace the framework's usual ones.
    fn add_procfile(&mut self, procfile: &Procfile, is_folder: bool) {
        let uses_host_python =
            is_folder && matches!(self.framework, Some(Framework::Django | Framework::Python));
        let convert = |command: &str| {
            if uses_host_python {
                from_shell(&frameworks::with_host_python(command))
            } else {
                from_shell(command)
            }
        };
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

    fn add_storage_notes(&mut self, dockerfile: Option<&Dockerfile>) {
        if !self.persistent.is_empty() {
            self.notes.push(super::data::UNSHARED_NOTE.into());
        }
        if dockerfile.is_none() && self.services.len() > 1 && !self.persistent.is_empty() {
            let folders = self.persistent.join(", ");
            self.notes.push(format!("the services on a host share {folders} only if they have the same user, which setup's --user chooses"));
        }
    }
}

/// Whether a flake offers a development shell, and no package to deploy.
fn has_only_shells(flake: &str) -> bool {
    let packages =
        ["packages.", "packages = {", "packages = for", "packages = each", "defaultPackage"];
    flake.contains("devShell") && !packages.iter().any(|word| flake.contains(word))
}
