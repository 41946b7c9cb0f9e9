use std::{collections::BTreeSet, fs};

use super::*;

/// The manifest for a project with these files. It must be valid.
fn manifest(files: &[(&str, &str)]) -> String {
    let dir = tempfile::tempdir().unwrap();
    for (name, text) in files {
        fs::create_dir_all(dir.path().join(name).parent().unwrap()).unwrap();
        fs::write(dir.path().join(name), text).unwrap();
    }
    let text = Project::detect(dir.path()).manifest();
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
