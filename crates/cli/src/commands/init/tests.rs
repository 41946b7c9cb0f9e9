mod previous;
mod processes;

use std::{collections::BTreeSet, fs};

use super::*;

const MIX: (&str, &str) = ("mix.exs", "def project, do: [app: :shop]");
const RAILS: [(&str, &str); 2] = [("config/application.rb", ""), ("bin/rails", "")];
const MANAGE: (&str, &str) =
    ("manage.py", "setdefault('DJANGO_SETTINGS_MODULE', 'shop.settings.dev')");
const IMAGE: (&str, &str) = ("Dockerfile", "FROM a\nEXPOSE 5000\nCMD [\"serve\"]");

fn detect(files: &[(&str, &str)]) -> Project {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
        fs::write(dir.path().join(name), text).unwrap();
    }
    Project::detect(dir.path())
}

/// The manifest for a project with these files. It must be valid.
fn manifest(files: &[(&str, &str)]) -> String {
    let text = template::render(&detect(files), "shop");
    assert!(manifest::parse(text.as_bytes()).unwrap().application().unwrap().is_some(), "{text}");
    text
}

/// The valid manifest of a project, followed by its notes.
fn output(files: &[(&str, &str)]) -> String {
    manifest(files) + &detect(files).all_notes().join("\n")
}

#[track_caller]
fn assert_output(files: &[(&str, &str)], parts: &[&str]) {
    let text = output(files);
    for part in parts {
        assert!(text.contains(part), "{part} is missing in:\n{text}");
    }
}

fn rails_with<'a>(file: (&'a str, &'a str)) -> [(&'a str, &'a str); 3] {
    [RAILS[0], RAILS[1], file]
}

#[test]
fn each_kind_of_project_gets_its_commands() {
    let rails = [
        ("config/application.rb", ""),
        ("bin/rails", ""),
        ("config/database.yml", ""),
        ("Gemfile", "gem 'sidekiq'"),
    ];
    let manage = "os.environ.setdefault('DJANGO_SETTINGS_MODULE', \"shop.settings\")";
    let procfile =
        "\u{feff}# jobs\r\nclock: ruby clock.rb\r\nweb: puma -p $PORT\r\nrelease: a && b\r\n";
    let projects: [(&[_], &[&str]); 5] = [
        (
            &rails,
            &[
                r#"migrate = ["bin/rails", "db:migrate"]"#,
                r#"["bundle", "exec", "sidekiq"]"#,
                "writable",
            ],
        ),
        (
            &[("manage.py", manage), ("shop/wsgi.py", "")],
            &[r#""gunicorn", "--threads=4", "shop.wsgi"]"#, r#"= "shop.settings""#],
        ),
        (
            &[("package.json", r#"{"scripts": {"start": "node app.js"}}"#)],
            &[r#"["node", "app.js"]"#],
        ),
        (
            &[("Procfile", procfile)],
            &[r#""exec puma -p $PORT"]"#, r#"migrate = ["sh", "-c", "a && b"]"#, "[service.clock]"],
        ),
        (&[], &[r#"command = ["bin/serve"]"#]),
    ];
    for (files, parts) in projects {
        let text = manifest(files);
        assert!(parts.iter().all(|part| text.contains(part)), "{text}");
    }
}

#[test]
fn a_dockerfile_supplies_the_command_and_the_port() {
    let stages = "FROM node AS build\r\nEXPOSE 9229\r\nFROM node\r\nARG P=3000\r\nENV PORT=$P\r\nexpose 80 \\\r\n  ${PORT}/tcp\r\nCMD [\"node\", \"a.js\"]";
    let text = manifest(&[
        ("Dockerfile", stages),
        ("package.json", r#"{"scripts": {"start": "node a.js"}}"#),
    ]);
    assert!(
        text.contains("\n# command = ") && text.contains("port = 3000") && !text.contains("PATH"),
        "{text}"
    );

    // Rails's own command listens on port 80.
    let dockerfile = ("Dockerfile", "FROM ruby\nEXPOSE 80\nCMD [\"./bin/thrust\"]");
    let text = manifest(&[dockerfile, ("config/application.rb", ""), ("bin/rails", "")]);
    assert!(
        text.contains("\ncommand = [\"bundle\", \"exec\", \"puma\"]\ncontainer = {}"),
        "{text}"
    );
    assert!(text.contains("\nport = 8080"), "{text}");
}

#[test]
fn a_dockerfile_that_leaves_out_the_manifest_gets_a_note() {
    for (text, is_left_out) in [
        ("FROM a\nCOPY --chown=app . .", false),
        ("FROM a AS build\nCOPY . .\nFROM a\nCOPY --from=build /rails /rails", false),
        ("FROM a AS build\nCOPY . .\nFROM scratch\nCOPY --from=build /src/server /server", true),
        ("FROM a\nCOPY app.py .", true),
    ] {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("Dockerfile"), text).unwrap();
        let notes = Project::detect(dir.path()).notes.concat();
        assert_eq!(notes.contains("COPY deployinator.toml"), is_left_out, "{text}");
    }
}

#[test]
fn the_release_name_comes_from_mix_exs() {
    for (text, name) in [
        ("[otp_app: :other,\r\n  # app: :old\r\n  app: :my_shop2]", "my_shop2"),
        ("@app :shop\n[app: @app, releases: [{@app, []}]]", "shop"),
        ("[app: :shop, releases: [\n  # first\n  store: [], other: []]]", "store"),
        ("[app: :shop, releases: [{:store, []}]]", "store"),
        (
            "[apps_path: \"apps\", releases: releases()]\ndefp releases do\n  [store: []]\nend",
            "store",
        ),
        ("[app: :shop, default_release: :other, releases: [store: [], other: []]]", "other"),
        ("[apps_path: \"apps\"]", "NAME"),
    ] {
        let manifest = manifest(&[("mix.exs", text), ("package.json", "{}")]);
        assert!(
            manifest.contains(&format!(r#"command = ["bin/{name}", "start"]"#)),
            "{text}\n{manifest}"
        );
    }
}

/// `init` must match the NixOS example's manifest, because that manifest is tested on real agents.
#[test]
fn elixir_gets_the_settings_of_the_example() {
    let example = include_str!("../../../../../terraform/examples/nixos/app/deployinator.toml");
    let example: toml::Table = example.parse().unwrap();
    let module = ("lib/shop/release.ex", "defmodule Shop.Release do\n  def migrate do");
    let written: toml::Table = manifest(&[MIX, module]).parse().unwrap();
    assert_eq!(written["migrate"], example["migrate"]);
    assert_eq!(written["environment"], example["environment"]);
    for key in ["command", "port", "writable"] {
        assert_eq!(written["service"]["web"][key], example["service"]["web"][key]);
    }
}

#[test]
fn phoenix_starts_its_server() {
    let files =
        [("mix.exs", r#"[app: :shop, deps: [{:phoenix, "~> 1.7"}, {:ecto_sql, "~> 3.10"}]]"#)];
    assert!(manifest(&files).contains(r#"PHX_SERVER = "true""#));
    assert!(detect(&files).notes.concat().contains("`bin/shop eval` that runs Ecto's migrations"));
    assert!(!manifest(&[MIX]).contains("PHX_SERVER"));
}

#[test]
fn distributed_node_gets_no_default_cookie() {
    for (file, is_distributed) in [
        (("rel/env.sh.eex", "export RELEASE_DISTRIBUTION=name"), true),
        (("rel/env.sh.eex", "# export RELEASE_DISTRIBUTION=name"), false),
        (("rel/vm.args.eex", "-sname shop"), true),
        (
            ("rel/vm.args.eex", "## -mode/-name/-sname/-setcookie are configured via env vars"),
            false,
        ),
    ] {
        assert_eq!(
            manifest(&[MIX, file]).contains("RELEASE_COOKIE ="),
            !is_distributed,
            "{file:?}"
        );
        assert_eq!(
            detect(&[MIX, file]).notes.concat().contains("RELEASE_COOKIE"),
            is_distributed,
            "{file:?}"
        );
    }
}

#[test]
fn an_elixir_image_runs_without_distribution() {
    let text = manifest(&[MIX, ("Dockerfile", "FROM debian\nCMD [\"/app/bin/server\"]")]);
    assert!(
        text.contains(r#"RELEASE_DISTRIBUTION = "none""#) && text.contains("\n# command = "),
        "{text}"
    );
}

#[test]
fn the_next_step_pushes_what_the_project_builds() {
    let flake = ("flake.nix", "");
    let projects: [(&[_], &str, &str); 6] = [
        (
            &[],
            "this folder",
            "check the file, then preview a push: `deployinator push . --dry-run`",
        ),
        (&[MIX], "Elixir", "push _build/prod/rel/shop "),
        (&[flake], "a Nix flake", "nix build`, then preview a push: `deployinator push ./result "),
        (&[MIX, ("flake.nix", "devShells.default = mkShell { };")], "Elixir", "push "),
        (&[MIX, flake], "a Nix flake with Elixir", "push ./result "),
        (&[("Dockerfile", "FROM a"), flake], "a Dockerfile", "push docker-daemon:shop "),
    ];
    for (files, kind, next_step) in projects {
        let project = detect(files);
        assert_eq!(project.kind, kind);
        assert!(project.next_step("shop").contains(next_step), "{}", project.next_step("shop"));
        assert_eq!(
            project.next_step("shop").contains("docker build --platform linux/amd64"),
            kind == "a Dockerfile"
        );
        assert_eq!(
            project.notes.concat().contains("cp deployinator.toml $out/"),
            files.contains(&flake)
        );
    }
}

#[test]
fn the_schema_has_exactly_the_keys_that_are_valid() {
    let schema: serde_json::Value = serde_json::from_str(SCHEMA).unwrap();
    let service = &schema["properties"]["service"]["additionalProperties"];
    for (table, described) in [
        ("", &schema),
        ("[service.a]", service),
        ("[job.a]", &schema["properties"]["job"]["additionalProperties"]),
        ("[service.a.probe]\nkind = 'tcp'", &service["properties"]["probe"]),
        ("[service.a.limits]", &service["properties"]["limits"]),
    ] {
        let text = format!("version = 1\n{table}\nzzzzzzzz = 1\n[service.b]");
        let problem = manifest::parse(text.as_bytes()).unwrap().application().unwrap_err().problem;
        let valid: BTreeSet<&str> =
            problem.split_once("valid keys: ").unwrap().1.split(", ").collect();
        assert_eq!(
            valid,
            described["properties"].as_object().unwrap().keys().map(String::as_str).collect(),
            "{table}"
        );
    }
}

#[test]
fn python_procfile_finds_vendored_programs() {
    let procfile =
        ("Procfile", "web: gunicorn shop.wsgi\nworker: rq worker\nrelease: python up.py");
    for marker in [MANAGE, ("requirements.txt", "")] {
        assert_output(
            &[marker, procfile, ("package.json", "{}")],
            &[
                r#"PYTHONPATH = ".:vendor""#,
                r#"PATH = "vendor/bin:"#,
                r#"["python3", "vendor/bin/gunicorn", "shop.wsgi"]"#,
                r#"["python3", "up.py"]"#,
            ],
        );
    }
    assert_output(&[MANAGE, procfile, IMAGE], &[r#"["gunicorn", "shop.wsgi"]"#]);
}

#[test]
fn django_gets_production_settings() {
    let settings =
        ("shop/settings/production.py", "STATIC_ROOT = 'a'\nENGINE = 'django.db.backends.sqlite3'");
    assert_output(
        &[MANAGE, settings],
        &[r#"= "shop.settings.production""#, "collectstatic", "SQLite"],
    );
}

#[test]
fn procfile_replaces_cmd_except_on_heroku() {
    let procfile = ("Procfile", "web: shop");
    assert_output(&[IMAGE, procfile], &["\ncommand = [\"shop\"]", "instead of the image's CMD"]);
    assert_output(&[IMAGE, procfile, ("heroku.yml", "")], &["\n# command = ", "CMD runs instead"]);
}

#[test]
fn procfile_of_workers_keeps_web() {
    let procfile = ("Procfile", "worker: jobs");
    assert_output(
        &[IMAGE, procfile],
        &["[service.web]\n# Runs the image's CMD", "port = 5000", "[service.worker]\ncommand"],
    );
    assert_output(&rails_with(procfile), &["puma", r#"["jobs"]"#]);
    assert!(!output(&[("Dockerfile", "FROM a\nCMD jobs"), procfile]).contains("port"));
}

#[test]
fn procfile_release_applies_to_node_image() {
    assert_output(
        &[IMAGE, ("package.json", "{}"), ("Procfile", "release: up")],
        &[r#"migrate = ["up"]"#],
    );
}

#[test]
fn procfile_accepts_cr_and_no_break_spaces() {
    let plain = manifest(&[("Procfile", "web: serve -p $PORT\nworker: jobs -v")]);
    for text in [
        "# shop\rweb: serve -p $PORT\rworker: jobs -v\r",
        "web: serve\u{a0}-p $PORT\nworker: jobs\u{202f}-v",
    ] {
        assert_eq!(manifest(&[("Procfile", text)]), plain);
    }
}

#[test]
fn bundle_exec_replaces_the_shell() {
    assert_output(&[("Procfile", "web: bundle exec puma -p $PORT")], &["exec bundle exec puma"]);
    assert_output(&[("Procfile", "web: exec bundle exec puma")], &[r#""exec bundle exec puma""#]);
}

#[test]
fn procfile_problems_get_notes() {
    for (text, note) in [
        ("w\0e\0b\0", "save it as UTF-8"),
        ("web: a\u{a0}b", "no-break spaces"),
        ("web: flask db upgrade; serve", "move that step to migrate"),
        ("cache: redis-server", "separate Redis"),
    ] {
        assert_output(&[("Procfile", text)], &[note]);
    }
}

#[test]
fn thruster_is_left_out_unless_it_has_a_port() {
    assert_output(
        &[("Procfile", "web: ./bin/thrust bin/start")],
        &[r#"["bin/start"]"#, "left thrust out"],
    );
    assert_output(&[("Procfile", "web: HTTP_PORT=$PORT thrust bin/start")], &["thrust bin/start"]);
    let dockerfile = ("Dockerfile", "FROM a\nEXPOSE 3000\nCMD [\"./bin/thrust\", \"bin/start\"]");
    assert_output(&rails_with(dockerfile), &["\ncommand = [\"bundle\""]);
}

#[test]
fn next_without_a_health_check_is_advised_to_probe_a_route() {
    let next = ("package.json", r#"{"main": "a.js", "dependencies": {"next": "16"}}"#);
    let express = ("package.json", r#"{"main": "a.js", "dependencies": {"express": "5"}}"#);
    let check = ("fly.toml", "[[http_service.checks]]\npath = \"/health\"");
    let line = r#"`probe = { kind = "http", path = "/ROUTE", visitor = true, timeout = "5s" }`"#;
    assert_output(&[next], &[line]);
    assert!(!output(&[next, check]).contains(line));
    assert!(!output(&[express]).contains(line));
}

#[test]
fn next_pages_are_writable_only_in_an_image() {
    let package = ("package.json", r#"{"dependencies": {"next": "14"}}"#);
    assert_output(&[package, IMAGE], &["container = {}"]);
    assert_output(&[package], &[r#"writable = [".next/cache"]"#, "isrFlushToDisk"]);
}

#[test]
fn node_avoids_development_commands() {
    let package =
        ("package.json", r#"{"scripts": {"start": "nest start", "start:prod": "node dist/a"}}"#);
    assert_output(&[package], &[r#"["node", "dist/a"]"#]);
    assert_output(&[package, ("Dockerfile", "FROM nginx\nEXPOSE 80")], &["# Runs the image's CMD"]);
}

#[test]
fn laravel_is_detected_despite_package_json() {
    let files =
        [("artisan", ""), ("composer.json", "{}"), ("package.json", "{}"), ("app/Jobs/A.php", "")];
    assert_eq!(detect(&files).kind, "Laravel");
    assert_output(&files, &[r#""migrate", "--force"]"#, "--listen :$PORT", "queue:work"]);
}

#[test]
fn rails_migrates_without_database_yml() {
    assert_output(&rails_with(("db/migrate/1.rb", "")), &["db:migrate"]);
}

#[test]
fn persistent_folders_get_a_warning() {
    let warning = "a persistent folder is not shared between hosts";
    assert_output(&rails_with(("config/storage.yml", "")), &[warning]);
    assert_output(
        &rails_with(("config/database.yml", "database: storage/shop.sqlite3")),
        &[warning],
    );
    assert_output(&[("Dockerfile", "FROM a\nVOLUME /uploads")], &[warning]);
    assert!(!output(&RAILS).contains(warning));
}

#[test]
fn derived_name_skips_generic_candidates() {
    let dir = tempfile::tempdir().unwrap();
    for repository in ["wiki", "app"] {
        fs::create_dir_all(dir.path().join(repository).join(".git")).unwrap();
    }
    let long = "x".repeat(80);
    for (folder, expected) in [
        ("_Corner Shop.v2", "corner-shop-v2"),
        ("wiki/apps/api", "wiki-api"),
        ("app", "acme-blog"),
        (long.as_str(), &long[..63]),
    ] {
        assert_eq!(name::derive(&dir.path().join(folder), Some("@acme/blog")), expected);
    }
}

#[test]
fn generic_names_get_a_random_suffix() {
    for root in ["/app", "/", "/商店"].map(std::path::Path::new) {
        let first = name::derive(root, Some("my-app2"));
        assert!(first.starts_with("app-"), "{first}");
        assert_ne!(first, name::derive(root, Some("my-app2")));
    }
}

#[test]
fn healthcheck_becomes_the_probe() {
    for (check, probe) in [
        (
            "--timeout=3s CMD curl -f http://localhost:5000/up || exit 1",
            r#""http", path = "/up", visitor = true, timeout = "3s""#,
        ),
        (
            r#"CMD ["wget", "-q", "127.0.0.1:5000"]"#,
            r#""http", path = "/", visitor = true, timeout = "30s""#,
        ),
        (
            "--timeout=5m \\\n CMD curl \"http://localhost:${PORT:-80}/a\"",
            r#""http", path = "/a", visitor = true, timeout = "60s""#,
        ),
        ("CMD curl http://localhost:9090/admin", r#"["curl", "http://localhost:9090/admin"]"#),
        ("CMD curl localhost:5000 | grep ok", r#"["sh", "-c", "curl localhost:$PORT | grep ok"]"#),
        ("CMD pgrep httpd", r#"probe = { kind = "tcp" }"#),
        ("CMD curl localhost:8000/\nEXPOSE 8000", "port = 8000"),
        ("--start-period=5m CMD true", "`deployinator policy set deadlines.healthy=5m web`"),
        ("CMD curl -H Host:a localhost:5000", r#"["curl", "-H","#),
        ("CMD true\nHEALTHCHECK NONE", r#"probe = { kind = "tcp" }"#),
    ] {
        assert_output(&[("Dockerfile", &format!("{}\nHEALTHCHECK {check}", IMAGE.1))], &[probe]);
    }
}

#[test]
fn volumes_with_data_become_persistent() {
    let text = "FROM a\nENV DATA=/data\nVOLUME [\"/tmp\", \"/data/a\"]\nVOLUME $DATA /data/b/";
    assert_output(&[("Dockerfile", text)], &[r#"persistent = ["/data"]"#]);
}

#[test]
fn assets_key_is_set_only_for_supported_projects() {
    let rails = [RAILS[0], RAILS[1], ("Gemfile", "gem 'propshaft'"), ("app/assets/a.css", "")];
    assert_output(&rails, &[r#"assets = "public/assets""#]);
    let laravel = [
        ("artisan", ""),
        ("composer.json", "{}"),
        ("vite.config.js", ""),
        ("package-lock.json", ""),
    ];
    assert_output(&laravel, &[r#"assets = "public/build""#]);
    let next = [("package.json", r#"{"dependencies": {"next": "16"}}"#)];
    assert_output(&next, &["Serve static assets"]);
    for files in [&RAILS[..], &laravel[..3], &next, &[MANAGE]] {
        assert!(!manifest(files).contains("assets"), "{files:?}");
    }
}

#[test]
fn commands_do_not_repeat_the_entry_point() {
    let files =
        [("Dockerfile", "FROM a\nENTRYPOINT [\"/server\"]"), ("Procfile", "worker: /server jobs")];
    assert_output(&files, &[r#"command = ["jobs"]"#]);
}

#[test]
fn web_process_gets_a_lenient_probe_if_the_fleet_can_read_it() {
    let mut project = detect(&[("Procfile", "web: ./serve")]);
    let text = template::render(&project, "shop");
    let line =
        r#"probe = { kind = "http", path = "/", lenient = true, visitor = true, timeout = "5s" }"#;
    assert!(text.contains(line) && text.contains("# restart_if_hung"), "{text}");

    project.fleet_level = Some(7);
    let text = template::render(&project, "shop");
    assert!(text.contains("lenient = true") && !text.contains("visitor"), "{text}");

    project.fleet_level = Some(6);
    let text = template::render(&project, "shop");
    assert!(text.contains(r#"kind = "tcp""#) && !text.contains("restart_if_hung"), "{text}");
}

#[test]
fn health_page_of_a_framework_is_probed_as_a_visitor() {
    let files = rails_with(("config/routes.rb", "get 'up' => 'rails/health#show'"));
    assert_output(&files, &[r#"probe = { kind = "http", path = "/up", visitor = true }"#]);
}

#[test]
fn image_without_a_persistent_folder_gets_a_note() {
    let note = "files are lost at each start";
    assert_output(&[IMAGE], &[note]);
    assert!(!output(&[("Dockerfile", "FROM a\nVOLUME /data")]).contains(note));
    assert!(!output(&RAILS).contains(note));
}

#[test]
fn node_image_without_cmd_finds_the_programs_of_its_packages() {
    let package = ("package.json", r#"{"scripts": {"start": "pm2-runtime app.js"}}"#);
    assert_output(
        &[package, ("Dockerfile", "FROM node")],
        &[
            "\ncommand = [\"sh\", \"-c\", \"PATH=$PWD/node_modules/.bin:$PATH; exec pm2-runtime app.js\"]",
        ],
    );
}
