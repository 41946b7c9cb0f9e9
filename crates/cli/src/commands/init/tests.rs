use std::{collections::BTreeSet, fs};

use super::*;

const MIX: (&str, &str) = ("mix.exs", "def project, do: [app: :shop]");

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
    let text = detect(files).manifest();
    assert!(manifest::parse(text.as_bytes()).unwrap().application().unwrap().is_some(), "{text}");
    text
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
    let procfile = "\u{feff}# jobs\r\nclock: ruby clock.rb\r\nweb: puma -p $PORT\r\nrelease: a && b\r\n";
    let projects: [(&[_], &[&str]); 5] = [
        (
            &rails,
            &[r#"migrate = ["bin/rails", "db:migrate"]"#, r#"["bundle", "exec", "sidekiq"]"#, "writable"],
        ),
        (
            &[("manage.py", manage), ("shop/wsgi.py", "")],
            &[r#""gunicorn", "shop.wsgi"]"#, r#"= "shop.settings""#],
        ),
        (&[("package.json", r#"{"scripts": {"start": "node app.js"}}"#)], &[r#"["node", "app.js"]"#]),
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
    let text =
        manifest(&[("Dockerfile", stages), ("package.json", r#"{"scripts": {"start": "node a.js"}}"#)]);
    assert!(
        text.contains("\n# command = ") && text.contains("port = 3000") && !text.contains("PATH"),
        "{text}"
    );

    // Rails's own command listens on port 80.
    let dockerfile = ("Dockerfile", "FROM ruby\nEXPOSE 80\nCMD [\"./bin/thrust\"]");
    let text = manifest(&[dockerfile, ("config/application.rb", ""), ("bin/rails", "")]);
    assert!(text.contains("\ncommand = [\"bundle\", \"exec\", \"puma\"]\nport = 8080"), "{text}");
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
        ("[apps_path: \"apps\", releases: releases()]\ndefp releases do\n  [store: []]\nend", "store"),
        ("[app: :shop, default_release: :other, releases: [store: [], other: []]]", "other"),
        ("[apps_path: \"apps\"]", "NAME"),
    ] {
        let manifest = manifest(&[("mix.exs", text), ("package.json", "{}")]);
        assert!(manifest.contains(&format!(r#"command = ["bin/{name}", "start"]"#)), "{text}\n{manifest}");
    }
}

/// The example's settings are tested on real agents.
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
    let files = [("mix.exs", r#"[app: :shop, deps: [{:phoenix, "~> 1.7"}, {:ecto_sql, "~> 3.10"}]]"#)];
    assert!(manifest(&files).contains(r#"PHX_SERVER = "true""#));
    assert!(detect(&files).notes.concat().contains("`bin/shop eval` that runs Ecto's migrations"));
    assert!(!manifest(&[MIX]).contains("PHX_SERVER"));
}

#[test]
fn a_distributed_node_gets_no_known_cookie() {
    for (file, is_distributed) in [
        (("rel/env.sh.eex", "export RELEASE_DISTRIBUTION=name"), true),
        (("rel/env.sh.eex", "# export RELEASE_DISTRIBUTION=name"), false),
        (("rel/vm.args.eex", "-sname shop"), true),
        (("rel/vm.args.eex", "## -mode/-name/-sname/-setcookie are configured via env vars"), false),
    ] {
        assert_eq!(manifest(&[MIX, file]).contains("RELEASE_COOKIE ="), !is_distributed, "{file:?}");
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
    assert!(text.contains(r#"RELEASE_DISTRIBUTION = "none""#) && text.contains("\n# command = "), "{text}");
}

#[test]
fn the_next_step_pushes_what_the_project_builds() {
    let flake = ("flake.nix", "");
    let projects: [(&[_], &str, &str); 6] = [
        (&[], "this folder", "check the file, then preview a push: `deployinator push . --dry-run`"),
        (&[MIX], "Elixir", "push _build/prod/rel/shop "),
        (&[flake], "a Nix flake", "nix build`, then preview a push: `deployinator push ./result "),
        (&[MIX, ("flake.nix", "devShells.default = mkShell { };")], "Elixir", "push "),
        (&[MIX, flake], "a Nix flake with Elixir", "push ./result "),
        (&[("Dockerfile", "FROM a"), flake], "a Dockerfile", "push docker-daemon:app "),
    ];
    for (files, kind, next_step) in projects {
        let project = detect(files);
        assert_eq!(project.kind, kind);
        assert!(project.next_step().contains(next_step), "{}", project.next_step());
        assert_eq!(
            project.next_step().contains("docker build --platform linux/amd64"),
            kind == "a Dockerfile"
        );
        assert_eq!(project.notes.concat().contains("cp deployinator.toml $out/"), files.contains(&flake));
    }
}

#[test]
fn the_schema_has_exactly_the_keys_that_are_valid() {
    let schema: serde_json::Value = serde_json::from_str(SCHEMA).unwrap();
    let service = &schema["properties"]["service"]["additionalProperties"];
    for (table, described) in [
        ("", &schema),
        ("[service.a]", service),
        ("[service.a.probe]\nkind = 'tcp'", &service["properties"]["probe"]),
        ("[service.a.limits]", &service["properties"]["limits"]),
    ] {
        let text = format!("version = 1\n{table}\nzzzzzzzz = 1\n[service.b]");
        let problem = manifest::parse(text.as_bytes()).unwrap().application().unwrap_err().problem;
        let valid: BTreeSet<&str> = problem.split_once("valid keys: ").unwrap().1.split(", ").collect();
        assert_eq!(
            valid,
            described["properties"].as_object().unwrap().keys().map(String::as_str).collect(),
            "{table}"
        );
    }
}
