//! Recognises a project by its files, and writes its manifest.

use std::{fmt::Write as _, fs, path::Path};

use config::FIRST_UNPRIVILEGED_PORT;
use model::ServiceName;
use toml::Value;

use super::{dockerfile::Dockerfile, mix::Mix};

const WEB: &str = "web";
const DEFAULT_PORT: u16 = 8080;
const TCP_PROBE: &str = "probe = { kind = \"tcp\" }    # better: { kind = \"http\", path = \"/healthz\" }\n";

const ELIXIR_COMMENT: &str = "\
# Without distribution, several copies can run on a host. To turn it on, first make RELEASE_COOKIE a secret.
# tmp is relative to the working directory, DEPLOYINATOR_ROOT.
";

type Words = Vec<String>;

/// Whether a flake offers a development shell, and no package to deploy.
fn has_only_shells(flake: &str) -> bool {
    let packages = ["packages.", "packages = {", "packages = for", "packages = each", "defaultPackage"];
    flake.contains("devShell") && !packages.iter().any(|word| flake.contains(word))
}

/// The form in which a project is pushed.
#[derive(Debug, Default)]
enum Artifact {
    #[default]
    Folder,
    /// The output of `mix release`, with the release's name.
    MixRelease(String),
    StorePath,
    Image,
}

#[derive(Debug, Default)]
pub(super) struct Project {
    pub(super) kind: String,
    /// Manual steps before the first push.
    pub(super) notes: Vec<String>,
    migrate: Option<Words>,
    environment: Vec<(&'static str, String)>,
    environment_comment: &'static str,
    services: Vec<(String, Words)>,
    health_path: Option<&'static str>,
    writable: Vec<&'static str>,
    persistent: Vec<&'static str>,
    artifact: Artifact,
    /// `web` runs the image's own command.
    keeps_cmd: bool,
    port: Option<u16>,
}

impl Project {
    pub(super) fn detect(root: &Path) -> Self {
        let mut project = rails(root)
            .or_else(|| django(root))
            .or_else(|| elixir(root))
            .or_else(|| node(root))
            .unwrap_or_default();
        if let Some(procfile) = read(root, "Procfile") {
            project.add_procfile(&procfile);
        }
        if let Some(dockerfile) = Dockerfile::find(root) {
            project.add_dockerfile(&dockerfile);
        }
        if read(root, "flake.nix").is_some_and(|flake| !has_only_shells(&flake)) {
            project.add_flake();
        }
        if project.services.is_empty() {
            project.services.push((WEB.to_owned(), words("bin/serve")));
            if !root.join("bin/serve").exists() {
                project.notes.push("replace bin/serve with the command that starts your application".into());
            }
        }
        if project.kind.is_empty() {
            project.kind = "this folder".into();
        }
        project
    }

    pub(super) fn services(&self) -> Vec<ServiceName> {
        self.services.iter().filter_map(|(name, _)| name.parse().ok()).collect()
    }

    pub(super) fn next_step(&self) -> String {
        let file = manifest::FILE;
        let (build, source) = match &self.artifact {
            Artifact::Folder => (String::new(), ".".to_owned()),
            Artifact::MixRelease(name) => (
                format!(" run `MIX_ENV=prod mix release && cp {file} _build/prod/rel/{name}`,"),
                format!("_build/prod/rel/{name}"),
            ),
            Artifact::StorePath => {
                (format!(" run `git add {file} && nix build`,"), "./result --nix-key KEY_FILE".to_owned())
            }
            // Without the platform, Docker builds for this machine, which on a Mac is seldom that of the hosts.
            Artifact::Image => (
                " run `docker build --platform linux/amd64 -t app .` (linux/arm64 for Arm hosts),".to_owned(),
                "docker-daemon:app".to_owned(),
            ),
        };
        format!("check the file,{build} then preview a push: `deployinator push {source} --dry-run`")
    }

    /// A Dockerfile takes precedence, because many flakes provide only a development shell.
    fn add_flake(&mut self) {
        let copy = format!("add `cp {} $out/` to the package's postInstall", manifest::FILE);
        if matches!(self.artifact, Artifact::Image) {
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

    /// The image brings its own variables and command. The framework still supplies migration, workers and folders.
    fn add_dockerfile(&mut self, dockerfile: &Dockerfile) {
        let Dockerfile { name, ports, volumes, has_command, copies_manifest } = dockerfile;
        self.kind =
            if self.kind.is_empty() { format!("a {name}") } else { format!("a {name} with {}", self.kind) };
        let is_elixir = matches!(self.artifact, Artifact::MixRelease(_));
        self.artifact = Artifact::Image;
        self.port = ports.iter().copied().find(|port| FIRST_UNPRIVILEGED_PORT <= *port);
        let uses_npm = self.environment.iter().any(|(name, _)| *name == "NODE_ENV");
        self.migrate.iter_mut().filter(|_| uses_npm).for_each(|command| *command = words("npm run migrate"));
        // Copies of an Elixir image share the host's network, so they need the same settings as a folder.
        if !is_elixir {
            self.environment.clear();
            self.notes.retain(|note| note.contains("Procfile"));
        }
        let low = ports.first().filter(|_| self.port.is_none());
        self.keeps_cmd = self.services.is_empty() || (*has_command && low.is_none());
        if self.services.is_empty() {
            self.services.push((WEB.to_owned(), words("PROGRAM ARGUMENT")));
        }
        self.notes.extend(match low {
            Some(low) => {
                Some(format!("an image cannot listen on port {low}: the application must listen on PORT"))
            }
            None if self.port.is_none() => {
                Some(format!("the {name} exposes no port: check the one in the file"))
            }
            None => None,
        });
        if !copies_manifest {
            self.notes.push(format!("add `COPY {} .` to the {name}, after its last WORKDIR", manifest::FILE));
        }
        if !volumes.is_empty() {
            let volumes = model::output::neutral(&volumes.join(", ")).to_string();
            self.notes.push(format!("a VOLUME has no effect: list {volumes} under persistent or writable"));
        }
        self.notes.push("an image is read-only, except for /tmp: list other folders under writable".into());
    }

    /// A Procfile's commands replace the framework's usual ones.
    fn add_procfile(&mut self, text: &str) {
        let mut services: Vec<(String, Words)> = Vec::new();
        for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let entry = line.split_once(':').map(|(name, command)| (name.trim(), command.trim()));
            match entry.filter(|(name, command)| {
                !command.is_empty() && name.parse::<ServiceName>().is_ok_and(|it| !it.is_system())
            }) {
                Some(("release", command)) => self.migrate = Some(from_shell(command)),
                Some((name, command)) => {
                    services.retain(|(other, _)| other != name);
                    services.push((name.to_owned(), from_shell(command)));
                }
                None => self
                    .notes
                    .push(format!("skipped this line of the Procfile: {}", model::output::neutral(line))),
            }
        }
        if !services.is_empty() {
            services.sort_by_key(|(name, _)| name != WEB);
            self.services = services;
            self.kind = if self.kind.is_empty() {
                "a Procfile".into()
            } else {
                format!("{} with a Procfile", self.kind)
            };
        }
    }

    pub(super) fn manifest(&self) -> String {
        let mut text =
            "# How Deployinator runs this application. It rolls out and back with the code.\nversion = 1\n\n\
                        # Runs once for each release, before any host starts it.\n"
                .to_owned();
        let _ = match &self.migrate {
            Some(command) => writeln!(text, "migrate = {}", list(command)),
            None => writeln!(text, "# migrate = [\"bin/migrate\"]"),
        };
        text.push_str("\n# Keep secrets out of this file.\n[environment]\n");
        text.push_str(self.environment_comment);
        for (name, value) in &self.environment {
            let _ = writeln!(text, "{name} = {}", Value::from(value.as_str()));
        }
        for (name, command) in &self.services {
            let key = if name.contains('.') { format!("\"{name}\"") } else { name.clone() };
            let _ = match self.keeps_cmd && name == WEB {
                true => writeln!(
                    text,
                    "\n[service.{key}]\n# command = {}    # default: the image's CMD",
                    list(command)
                ),
                false => writeln!(text, "\n[service.{key}]\ncommand = {}", list(command)),
            };
            if name == WEB {
                let _ = writeln!(text, "port = {}    # passed as PORT", self.port.unwrap_or(DEFAULT_PORT));
                let http = self
                    .health_path
                    .map(|path| format!("probe = {{ kind = \"http\", path = \"{path}\" }}\n"));
                text.push_str(http.as_deref().unwrap_or(TCP_PROBE));
            } else {
                text.push_str("soak = \"15s\"    # a new process must stay up this long\n");
            }
            if !self.writable.is_empty() {
                let _ = writeln!(text, "writable = {}    # empty with each release", list(&self.writable));
            }
            if !self.persistent.is_empty() {
                let _ = writeln!(
                    text,
                    "persistent = {}    # kept, but each host has its own",
                    list(&self.persistent)
                );
            }
        }
        text
    }
}

fn rails(root: &Path) -> Option<Project> {
    read(root, "config/application.rb").filter(|_| root.join("bin/rails").exists())?;
    let mentions = |file, word| {
        read(root, file)
            .is_some_and(|text| text.lines().any(|line| !line.trim().starts_with('#') && line.contains(word)))
    };
    let workers = [
        (root.join("bin/jobs").exists(), "bin/jobs"),
        (mentions("Gemfile", "sidekiq"), "bundle exec sidekiq"),
        (mentions("Gemfile", "good_job"), "bundle exec good_job start"),
        (mentions("Gemfile", "delayed_job"), "bin/rails jobs:work"),
    ];
    let worker = workers
        .into_iter()
        .find_map(|(is_used, command)| is_used.then(|| ("worker".to_owned(), words(command))));
    Some(Project {
        kind: "Rails".into(),
        notes: vec![
            "the release must contain its gems and compiled assets, unless the hosts have them".into(),
        ],
        migrate: root.join("config/database.yml").exists().then(|| words("bin/rails db:migrate")),
        environment: vec![("RAILS_ENV", "production".into()), ("RAILS_LOG_TO_STDOUT", "1".into())],
        services: [(WEB.to_owned(), words("bundle exec puma"))].into_iter().chain(worker).collect(),
        health_path: mentions("config/routes.rb", "rails/health").then_some("/up"),
        writable: vec!["log", "tmp", "tmp/pids"],
        persistent: root.join("config/storage.yml").exists().then_some("storage").into_iter().collect(),
        ..Project::default()
    })
}

fn django(root: &Path) -> Option<Project> {
    let manage = read(root, "manage.py")?;
    let (_, after) = manage.split_once("DJANGO_SETTINGS_MODULE")?;
    // The variable's name ends at the first quote, and its value is between the next two.
    let package = after.split(['"', '\'']).nth(2).and_then(|module| module.split('.').next());
    let application = match package.filter(|package| root.join(package).join("wsgi.py").exists()) {
        Some(package) => format!("{package}.wsgi"),
        None => "django.core.wsgi:get_wsgi_application()".to_owned(),
    };
    let module = after.split(['"', '\'']).nth(2).map(|module| ("DJANGO_SETTINGS_MODULE", module.to_owned()));
    Some(Project {
        kind: "Django".into(),
        notes: vec!["install gunicorn and your packages into the release: `pip install --target vendor gunicorn -r requirements.txt`".into()],
        migrate: Some(words("python3 manage.py migrate --noinput")),
        environment: module.into_iter().chain([("PYTHONPATH", "vendor".into()), ("PYTHONUNBUFFERED", "1".into())]).collect(),
        services: vec![(WEB.to_owned(), [words("python3 -m gunicorn"), vec![application]].concat())],
        ..Project::default()
    })
}

fn elixir(root: &Path) -> Option<Project> {
    let mix = Mix::find(root)?;
    let mut notes = Vec::new();
    let name = mix.release.unwrap_or_else(|| {
        notes.push("mix.exs names no release: replace NAME in the commands".into());
        "NAME".into()
    });
    let mut environment = vec![
        ("LANG", "C.UTF-8".into()),
        ("ERL_CRASH_DUMP", "tmp/erl_crash.dump".into()),
        ("RELEASE_TMP", "tmp".into()),
        ("RELEASE_DISTRIBUTION", "none".into()),
    ];
    if mix.is_distributed {
        // A known cookie would let anyone who can reach the node run code on it.
        notes.push(
            "a file in rel turns distribution on: set the secret RELEASE_COOKIE, and give each copy on a host its own node name"
                .into(),
        );
    } else {
        // The start script needs a value, and Nix's `mixRelease` removes the release's own.
        environment.push(("RELEASE_COOKIE", "unused".into()));
    }
    if mix.uses_phoenix {
        environment.push(("PHX_SERVER", "true".into()));
        notes.push(
            "set what config/runtime.exs reads, such as PHX_HOST and the secret SECRET_KEY_BASE".into(),
        );
        notes.push("the release must contain its compiled assets".into());
    }
    if mix.uses_ecto && mix.migration_module.is_none() {
        notes.push(format!("set migrate to a `bin/{name} eval` that runs Ecto's migrations"));
    }
    Some(Project {
        kind: if mix.uses_phoenix { "Phoenix" } else { "Elixir" }.into(),
        notes,
        migrate: mix.migration_module.map(|module| words(&format!("bin/{name} eval {module}.migrate()"))),
        environment,
        environment_comment: ELIXIR_COMMENT,
        services: vec![(WEB.to_owned(), words(&format!("bin/{name} start")))],
        writable: vec!["tmp"],
        artifact: Artifact::MixRelease(name),
        ..Project::default()
    })
}

/// Runs the start script's command itself, because npm does not pass SIGTERM on reliably.
fn node(root: &Path) -> Option<Project> {
    let package: serde_json::Value = serde_json::from_str(&read(root, "package.json")?).ok()?;
    let script =
        |name: &str| package["scripts"][name].as_str().filter(|it| !it.trim().is_empty()).map(from_shell);
    let main = package["main"]
        .as_str()
        .or(["server.js", "index.js"].into_iter().find(|file| root.join(file).exists()));
    let command = script("start").or_else(|| Some(vec!["node".to_owned(), main?.to_owned()]));
    Some(Project {
        kind: "Node.js".into(),
        notes: vec!["the release must contain node_modules and your build's output".into()],
        migrate: script("migrate"),
        environment: vec![
            ("NODE_ENV", "production".into()),
            ("PATH", "node_modules/.bin:/usr/local/bin:/usr/bin:/bin".into()),
        ],
        services: command.map(|command| (WEB.to_owned(), command)).into_iter().collect(),
        writable: package["dependencies"]["next"].is_string().then_some(".next/cache").into_iter().collect(),
        ..Project::default()
    })
}

pub(super) fn read(root: &Path, file: &str) -> Option<String> {
    model::text::decode(&fs::read(root.join(file)).ok()?).ok()
}

fn words(command: &str) -> Words {
    command.split_whitespace().map(str::to_owned).collect()
}

/// Keeps a shell only for a command that needs one.
fn from_shell(command: &str) -> Words {
    let is_plain = |letter: char| letter.is_alphanumeric() || " -_./:=,@+".contains(letter);
    let assigns = command.split_whitespace().next().is_some_and(|first| first.contains('='));
    if command.chars().all(is_plain) && !assigns && !command.contains("..") && !command.starts_with("exec ") {
        return words(command);
    }
    let is_single =
        !command.contains([';', '&', '|', '\n']) && !command.split(' ').any(|word| word == "exec");
    let exec = if assigns { "exec env " } else { "exec " };
    vec!["sh".into(), "-c".into(), format!("{}{command}", if is_single { exec } else { "" })]
}

fn list(words: &[impl AsRef<str>]) -> Value {
    words.iter().map(|word| word.as_ref().to_owned()).collect::<Vec<_>>().into()
}
