//! Recognises frameworks by their files, and supplies their usual settings.

use std::path::Path;

use super::{
    command::{Argv, argv, from_shell},
    files::{has_any, mentions, read, read_code},
    mix::Mix,
    probe::Probe,
    project::{Artifact, Project, Service, WEB},
};

const WORKER: &str = "worker";
const NEXT_CACHE: &str = ".next/cache";

/// Appended to a generated `PATH`, because a release's `PATH` replaces the host's. The last folder
/// is for NixOS.
const SYSTEM_PATH: &str = "/usr/local/bin:/usr/bin:/bin:/run/current-system/sw/bin";

const SQLITE_NOTE: &str = "a release is read-only: if production uses SQLite, keep its file in a persistent folder, on a single host";

const DEBUG_NOTE: &str = "the settings turn on DEBUG by default, which shows your code and settings to visitors: turn it off, and set your own SECRET_KEY as a secret";
const HUEY_NOTE: &str = "give the HUEY setting a fixed \"name\", or the worker gets no tasks: the default is the database's path, which differs for each service and release";

const ASSETS_NOTE: &str = "pages can miss their scripts during a rollout: follow the guide \"Serve static assets during a rollout\"";

const ELIXIR_COMMENT: &str = "\
# Without distribution, several copies can run on a host. To turn it on, first make RELEASE_COOKIE a secret.
# tmp is relative to the working directory, DEPLOYINATOR_ROOT.
";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Framework {
    Rails,
    Django,
    Laravel,
    Elixir,
    Node,
    Python,
}

pub(super) fn detect(root: &Path, is_image: bool) -> Option<Project> {
    rails(root)
        .or_else(|| django(root))
        .or_else(|| laravel(root))
        .or_else(|| elixir(root))
        .or_else(|| node(root, is_image))
        .or_else(|| has_python_packages(root).then(|| python(root)))
}

/// A project in another language may have a `pyproject.toml` only for the settings of its tools.
fn has_python_packages(root: &Path) -> bool {
    root.join("requirements.txt").exists()
        || ["[project]", "[tool.poetry]"]
            .iter()
            .any(|table| mentions(root, "pyproject.toml", table))
}

fn rails(root: &Path) -> Option<Project> {
    let application =
        read(root, "config/application.rb").filter(|_| root.join("bin/rails").exists())?;
    let workers = [
        (root.join("bin/jobs").exists(), "bin/jobs"),
        (mentions(root, "Gemfile", "sidekiq"), "bundle exec sidekiq"),
        (mentions(root, "Gemfile", "good_job"), "bundle exec good_job start"),
        (mentions(root, "Gemfile", "delayed_job"), "bin/rails jobs:work"),
    ];
    let worker = workers
        .into_iter()
        .find_map(|(is_used, command)| is_used.then(|| Service::new(WORKER, argv(command))));
    // Many projects keep database.yml out of their repository.
    let has_database = has_any(root, &["config/database.yml", "db/migrate"]);
    let has_assets = root.join("app/assets").exists()
        && ["propshaft", "sprockets", "sass-rails"]
            .into_iter()
            .any(|gem| mentions(root, "Gemfile", gem));
    let has_storage = root.join("config/storage.yml").exists()
        || mentions(root, "config/database.yml", "storage/");
    Some(Project {
        kind: "Rails".into(),
        framework: Some(Framework::Rails),
        declared_name: application
            .lines()
            .find_map(|line| line.strip_prefix("module "))
            .map(str::to_owned),
        build_note: Some(
            "the release must contain its gems and compiled assets, unless the hosts have them"
                .into(),
        ),
        migrate: has_database.then(|| argv("bin/rails db:migrate")),
        environment: vec![("RAILS_ENV", "production".into()), ("RAILS_LOG_TO_STDOUT", "1".into())],
        services: [Service::new(WEB, argv("bundle exec puma"))].into_iter().chain(worker).collect(),
        probe: Probe::of_framework(mentions(root, "config/routes.rb", "rails/health")),
        assets: has_assets.then_some("public/assets"),
        writable: vec!["log", "tmp", "tmp/pids"],
        persistent: has_storage.then(|| "storage".into()).into_iter().collect(),
        ..Project::default()
    })
}

fn django(root: &Path) -> Option<Project> {
    let manage = read_code(root, "manage.py")?;
    let (_, after) = manage.split_once("DJANGO_SETTINGS_MODULE")?;
    // The variable's name ends at the first quote, and its value is between the next two.
    let module = after.split(['"', '\'']).nth(2);
    let package = module.and_then(|module| module.split('.').next());
    let application = match package.filter(|package| root.join(package).join("wsgi.py").exists()) {
        Some(package) => format!("{package}.wsgi"),
        None => "django.core.wsgi:get_wsgi_application()".to_owned(),
    };
    let mut project = Project {
        kind: "Django".into(),
        framework: Some(Framework::Django),
        declared_name: package.map(str::to_owned),
        probe: Probe::HomePage,
        migrate: Some(argv("python3 manage.py migrate --noinput")),
        services: vec![Service::new(
            WEB,
            // By default gunicorn handles one request at a time.
            [argv("python3 -m gunicorn --threads=4"), vec![application]].concat(),
        )],
        ..python(root)
    };
    if let Some(module) = module {
        let module = production_settings(root, module).unwrap_or_else(|| module.to_owned());
        if mentions(root, &module_file(&module), "STATIC_ROOT") {
            project
                .notes
                .push("the release must contain the output of `manage.py collectstatic`".into());
            project.notes.push(ASSETS_NOTE.into());
        }
        if read_code(root, &module_file(&module)).is_some_and(|it| may_turn_on_debug(&it)) {
            project.notes.push(DEBUG_NOTE.into());
        }
        project.may_use_sqlite = mentions(root, &module_file(&module), "backends.sqlite3");
        let has_name =
            ["\"name\"", "'name'"].iter().any(|key| mentions(root, &module_file(&module), key));
        if project.may_use_sqlite && mentions(root, "Procfile", "run_huey") && !has_name {
            project.notes.push(HUEY_NOTE.into());
        }
        project.environment.insert(0, ("DJANGO_SETTINGS_MODULE", module));
    }
    Some(project)
}

/// Finds the production counterpart of the settings `module`. If a project has several settings
/// modules, `manage.py` names the one for development.
fn production_settings(root: &Path, module: &str) -> Option<String> {
    let prefix = ["dev", "development", "local"]
        .into_iter()
        .find_map(|end| module.strip_suffix(end))
        .map_or_else(|| format!("{module}."), str::to_owned);
    ["production", "prod"]
        .into_iter()
        .map(|name| format!("{prefix}{name}"))
        .find(|module| root.join(module_file(module)).exists())
}

/// Whether `DEBUG` is true, or has that default. A value that it is compared with does not count.
fn may_turn_on_debug(settings: &str) -> bool {
    let mut values =
        settings.lines().filter_map(|line| line.strip_prefix("DEBUG")?.trim().strip_prefix('='));
    values.any(|value| {
        let end = ["#", "==", "!=", " in "].iter().filter_map(|it| value.find(it)).min();
        value[..end.unwrap_or(value.len())].to_lowercase().contains("true")
    })
}

fn module_file(module: &str) -> String {
    format!("{}.py", module.replace('.', "/"))
}

fn python(root: &Path) -> Project {
    let has_procfile = root.join("Procfile").exists();
    // Buildpacks put the project on the path, and scripts such as `django-admin` rely on that.
    let path = if has_procfile { ".:vendor" } else { "vendor" };
    let mut environment = vec![("PYTHONPATH", path.into()), ("PYTHONUNBUFFERED", "1".into())];
    if has_procfile {
        environment.push(("PATH", format!("vendor/bin:{SYSTEM_PATH}")));
    }
    // A server such as Gunicorn holds its port even while the application fails to load.
    let servers = ["django", "fastapi", "flask", "gunicorn", "starlette", "uvicorn"];
    let mut packages =
        ["requirements.txt", "pyproject.toml"].into_iter().filter_map(|file| read_code(root, file));
    let speaks_http =
        packages.any(|text| servers.iter().any(|name| text.to_lowercase().contains(name)));
    Project {
        kind: "Python".into(),
        framework: Some(Framework::Python),
        probe: if speaks_http { Probe::HomePage } else { Probe::Tcp },
        may_use_sqlite: ["app.py", "config.py", "main.py", "settings.py"]
            .iter()
            .any(|file| mentions(root, file, "sqlite")),
        environment,
        ..Project::default()
    }
}

fn laravel(root: &Path) -> Option<Project> {
    let composer = read(root, "composer.json").filter(|_| root.join("artisan").exists())?;
    // `artisan serve` is only for development.
    let (server, command) = if composer.contains("laravel/octane") {
        ("Octane's server", "php artisan octane:start --host=0.0.0.0 --port=$PORT")
    } else {
        ("FrankenPHP", "frankenphp php-server --root public --listen :$PORT")
    };
    let worker = root
        .join("app/Jobs")
        .exists()
        .then(|| Service::new(WORKER, argv("php artisan queue:work")));
    let needs = if mentions(root, "Procfile", "web:") {
        "PHP".to_owned()
    } else {
        format!("PHP and {server}")
    };
    Some(Project {
        kind: "Laravel".into(),
        framework: Some(Framework::Laravel),
        build_note: Some(format!(
            "the release must contain vendor and compiled assets, and the hosts need {needs}"
        )),
        notes: vec![
            "set the secret APP_KEY, and the database's DB_ variables".into(),
            SQLITE_NOTE.into(),
        ],
        migrate: Some(argv("php artisan migrate --force")),
        environment: vec![
            ("APP_ENV", "production".into()),
            ("APP_DEBUG", "false".into()),
            ("LOG_CHANNEL", "stderr".into()),
        ],
        services: [Service::new(WEB, from_shell(command))].into_iter().chain(worker).collect(),
        probe: Probe::of_framework(mentions(root, "bootstrap/app.php", "health: '/up'")),
        assets: uses_vite(root).then_some("public/build"),
        writable: vec!["storage", "bootstrap/cache"],
        persistent: vec!["storage/app".into()],
        ..Project::default()
    })
}

/// Whether Vite builds assets into `public/build`. Its configuration file alone is no proof: every
/// new Laravel project has one, but an API-only project never installs Vite.
fn uses_vite(root: &Path) -> bool {
    let config = ["vite.config.js", "vite.config.ts", "vite.config.mjs"]
        .into_iter()
        .find_map(|file| read(root, file));
    config.is_some_and(|config| !config.contains("buildDirectory") && !config.contains("outDir"))
        && has_any(
            root,
            &["public/build", "package-lock.json", "yarn.lock", "pnpm-lock.yaml", "bun.lock"],
        )
}

fn elixir(root: &Path) -> Option<Project> {
    let mix = Mix::find(root)?;
    let mut notes = Vec::new();
    let name = mix.release.clone().unwrap_or_else(|| {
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
        // The start script needs a cookie even without distribution, and Nix's `mixRelease` deletes
        // the generated one.
        environment.push(("RELEASE_COOKIE", "unused".into()));
    }
    if mix.uses_phoenix {
        environment.push(("PHX_SERVER", "true".into()));
        notes.push(
            "set what config/runtime.exs reads, such as PHX_HOST and the secret SECRET_KEY_BASE"
                .into(),
        );
        notes.push("the release must contain its compiled assets".into());
        notes.push(ASSETS_NOTE.into());
    }
    if mix.uses_ecto && mix.migration_module.is_none() {
        notes.push(format!("set migrate to a `bin/{name} eval` that runs Ecto's migrations"));
    }
    Some(Project {
        kind: if mix.uses_phoenix { "Phoenix" } else { "Elixir" }.into(),
        framework: Some(Framework::Elixir),
        probe: if mix.uses_phoenix { Probe::HomePage } else { Probe::Tcp },
        declared_name: mix.release,
        notes,
        migrate: mix
            .migration_module
            .map(|module| argv(&format!("bin/{name} eval {module}.migrate()"))),
        environment,
        environment_comment: ELIXIR_COMMENT,
        services: vec![Service::new(WEB, argv(&format!("bin/{name} start")))],
        writable: vec!["tmp"],
        artifact: Artifact::MixRelease(name),
        ..Project::default()
    })
}

/// Detects a Node.js project. The service runs the start script's command directly, because `npm
/// start` does not forward SIGTERM reliably.
fn node(root: &Path, is_image: bool) -> Option<Project> {
    let package: serde_json::Value = serde_json::from_str(&read(root, "package.json")?).ok()?;
    let script = |name: &str| {
        package["scripts"][name].as_str().filter(|it| !it.trim().is_empty()).map(from_shell)
    };
    // Prefer `start:prod`: in NestJS, `start` compiles the project first.
    let start = script("start:prod").or_else(|| script("start"));
    // Projects in other languages have a package.json for their assets.
    let others =
        ["composer.json", "Gemfile", "requirements.txt", "pyproject.toml", "go.mod", "Cargo.toml"];
    if start.is_none() && has_any(root, &others) {
        return None;
    }
    // `npm init` writes a `main` whether or not the file exists. Any other may be a build's output.
    let named = package["main"].as_str().filter(|it| *it != "index.js" || root.join(it).exists());
    let usual = ["server.js", "index.js", "src/server.js", "src/index.js"];
    let main = named.or(usual.into_iter().find(|file| root.join(file).exists()));
    let command = start.or_else(|| Some(vec!["node".to_owned(), main?.to_owned()]));
    let command = if is_image { command.map(with_node_path) } else { command };
    let servers = ["express", "fastify", "koa", "hono", "next", "nuxt", "@nestjs/platform-express"];
    let speaks_http = servers.iter().any(|name| package["dependencies"][name].is_string());
    let mut project = Project {
        kind: "Node.js".into(),
        framework: Some(Framework::Node),
        probe: if speaks_http { Probe::HomePage } else { Probe::Tcp },
        declared_name: package["name"].as_str().map(str::to_owned),
        build_note: Some("the release must contain node_modules and your build's output".into()),
        // In an image, run the script through npm, because the image's PATH lacks
        // node_modules/.bin.
        migrate: script("migrate")
            .map(|command| if is_image { argv("npm run migrate") } else { command }),
        environment: vec![
            ("NODE_ENV", "production".into()),
            ("PATH", format!("node_modules/.bin:{SYSTEM_PATH}")),
        ],
        services: command.map(|command| Service::new(WEB, command)).into_iter().collect(),
        may_use_sqlite: mentions(root, "package.json", "sqlite"),
        ..Project::default()
    };
    if project.migrate.is_none() && root.join("prisma/migrations").exists() {
        project.notes.push("migrate should run `prisma migrate deploy`".into());
    }
    if package["dependencies"]["next"].is_string() {
        project.uses_next = true;
        project.writable.push(NEXT_CACHE);
        project.build_cache = Some(NEXT_CACHE);
        project.notes.push(ASSETS_NOTE.into());
        // .next/server cannot be made writable too: a writable folder starts empty, which would
        // hide the built pages.
        if !is_image {
            project.notes.push("Next.js cannot save revalidated pages in the read-only .next/server: set experimental.isrFlushToDisk to false in its configuration, or push an image".into());
        }
    }
    Some(project)
}

/// Lets a script's command find the packages' programs, which an image's `PATH` lacks.
fn with_node_path(command: Argv) -> Argv {
    let script = match &command[..] {
        [program, ..] if program == "node" => return command,
        [_, option, script] if option == "-c" => script.clone(),
        _ => format!("exec {}", command.join(" ")),
    };
    vec!["sh".into(), "-c".into(), format!("PATH=$PWD/node_modules/.bin:$PATH; {script}")]
}
