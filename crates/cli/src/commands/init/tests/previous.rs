//! The files of Fly.io, Dokku and Kamal.

use super::*;

const WEB: (&str, &str) = ("Procfile", "web: ./serve");
const KAMAL: &str = "config/deploy.yml";

#[test]
fn health_path_comes_from_the_previous_tool() {
    for (file, text, timeout) in [
        ("app.json", r#"{"healthchecks": {"web": [{"uptime": 5}, {"path": "/health"}]}}"#, 5),
        ("CHECKS", "# first\nWAIT=3 # seconds\nhttps://shop.example.com/health ok\n/other", 5),
        ("fly.toml", "[[http_service.checks]]\npath = '/health'\ntimeout = '9s'", 9),
        ("fly.toml", "[[services]]\n[[services.http_checks]]\npath = '/health'\ntimeout = 2000", 2),
        ("fly.toml", "[checks.alive]\ntype = 'http'\npath = 'health'\nport = 5000", 5),
        (KAMAL, "proxy:\n  healthcheck: { path: /health, timeout: 3 }", 3),
        (KAMAL, "x-check: &check\n  path: /health\nhealthcheck:\n  <<: *check", 5),
    ] {
        let probe = format!(r#"path = "/health", visitor = true, timeout = "{timeout}s" }}"#);
        let image = ("Dockerfile", "FROM a\nEXPOSE 5000\nHEALTHCHECK CMD curl localhost:5000/old");
        assert_output(&[image, (file, text)], &[&probe]);
    }
}

#[test]
fn ordinary_page_of_a_dokku_check_may_redirect() {
    assert_output(&[WEB, ("CHECKS", "/admin Django")], &[r#""/admin", lenient = true"#, "content"]);
}

#[test]
fn kamal_checks_up_by_default() {
    let kamal = (KAMAL, "service: shop\nservers: [h1]");
    assert_output(&[WEB, kamal], &[r#"path = "/up", visitor"#]);
    assert!(!manifest(&rails_with(kamal)).contains("/up"));
    assert!(!manifest(&[WEB, (KAMAL, "site: shop")]).contains("/up"));
}

#[test]
fn check_that_no_probe_can_replace_is_named() {
    for (file, text, named) in [
        (
            "fly.toml",
            "[[http_service.checks]]\npath = '/a'\nmethod = 'POST'",
            "http_service (checks)",
        ),
        (
            "fly.toml",
            "http_service.internal_port = 3000\nchecks.admin = { path = '/a', port = 9090 }",
            "checks (admin)",
        ),
        ("app.json", r#"{"healthchecks": {"web": [{"path": "/a b"}]}}"#, "healthchecks.web (path)"),
        (KAMAL, "proxy:\n  healthcheck:\n    path: /a<%= prefix %>", "proxy (healthcheck)"),
    ] {
        assert_output(&[WEB, (file, text)], &[r#"path = "/", lenient"#, named]);
    }
    assert_output(&[("Procfile", "worker: jobs"), ("CHECKS", "/health")], &["line 1 (path)"]);
}

#[test]
fn port_comes_from_the_previous_tool_unless_it_is_privileged() {
    assert_output(&[IMAGE, ("fly.toml", "http_service.internal_port = 3000")], &["port = 3000"]);
    assert_output(&[IMAGE, (KAMAL, "proxy: { app_port: 80 }")], &["port = 5000", "(app_port)"]);
}

#[test]
fn volumes_of_an_image_become_persistent() {
    for (file, text) in [
        ("fly.toml", "[mounts]\nsource = 'shop'\ndestination = '/data'"),
        ("fly.toml", "[[mounts]]\nsource = 'shop'\ndestination = '/data/'"),
        (KAMAL, "volumes:\n  - <%= ENV['DISK'] || \"a:b\" %>:/data:rw\n  - /etc/ssl:/ssl:ro"),
        (KAMAL, "servers:\n  web:\n    options:\n      volume: shop:/data"),
    ] {
        assert_output(&[IMAGE, (file, text)], &[r#"persistent = ["/data"]"#]);
    }
}

#[test]
fn volumes_of_compose_are_only_named() {
    let compose = "services:
  db: { image: postgres, volumes: ['db:/var/lib/postgresql'], environment: [KEY=hunter2] }
  web:
    build: .
    volumes: ['.:/app', /app/node_modules, './conf:/conf:ro', 'media:/app/media', { target: /data }]";
    for file in ["compose.yaml", "docker-compose.yml"] {
        let text = output(&[IMAGE, (file, compose)]);
        assert!(text.contains(&format!("{file} has volumes for /app/media, /data:")), "{text}");
        assert!(!text.contains("persistent =") && !text.contains("left out"), "{text}");
    }
}

#[test]
fn variables_of_compose_are_named_without_values() {
    for variables in ["[DB_FILE=hunter2]", "{ DB_FILE: hunter2 }"] {
        let compose = format!("services:\n  web: {{ build: ., environment: {variables} }}");
        let text = output(&[IMAGE, ("compose.yaml", &compose)]);
        assert!(text.contains("services.web.environment") && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn volume_is_compared_with_the_frameworks_folder() {
    let image = ("Dockerfile", "FROM a\nWORKDIR /rails");
    for (volume, folders) in
        [("/rails/storage", r#"["storage"]"#), ("/mnt/storage", r#"["storage", "/mnt/storage"]"#)]
    {
        let kamal = format!("volumes: ['shop:{volume}']");
        let files = [RAILS[0], RAILS[1], ("config/storage.yml", ""), image, (KAMAL, &kamal)];
        assert_output(&files, &[&format!("persistent = {folders}")]);
    }
}

#[test]
fn volumes_of_a_folder_are_relative_to_the_release() {
    let laravel =
        [("artisan", ""), ("composer.json", "{}"), (KAMAL, "volumes: ['a:/app/storage']")];
    assert_output(&laravel, &[r#"persistent = ["storage"]"#, r#"writable = ["bootstrap/cache"]"#]);
    assert_output(
        &[WEB, ("fly.toml", "mounts.destination = '/data'")],
        &[r#"persistent = ["data"]"#, "must use that relative path"],
    );
}

#[test]
fn volumes_that_cannot_be_persistent_are_named() {
    for (volume, named) in [
        ("a:/app/shop.sqlite3", "the volume /app/shop.sqlite3"),
        ("a:/tmp/cache", "the volume /tmp/cache"),
        ("a:/app", "the volume /app"),
        ("a:/my data", "the volume /my data"),
        ("a:/data:ro", "volumes"),
        ("a:<%= folder %>", "volumes"),
    ] {
        let text = output(&[IMAGE, (KAMAL, &format!("volumes: ['{volume}']"))]);
        assert!(text.contains(&format!("left out {named} of")), "{text}");
        assert!(!text.contains("persistent ="), "{text}");
    }
}

#[test]
fn other_settings_are_named_without_their_values() {
    let app = r#"{"cron": [{"command": "hunter2", "schedule": "@daily"}], "addons": ["hunter2"],
        "env": {"TOKEN": {"value": "hunter2"}}, "scripts": {"dokku": {"predeploy": "hunter2"}},
        "healthchecks": {"web": [{"path": "/", "httpHeaders": [{"value": "hunter2"}]}]}}"#;
    let fly = "future_key = 'hunter2'\nempty = []\nenv.PASSWORD = 'hunter2'\n\
        deploy.release_command = 'hunter2'\nprocesses.mailer = 'hunter2'";
    let kamal = "<% require 'dotenv' %>\nservers:\n  web: [h1]\n  job: { hosts: [h1], cmd: hunter2 }\n\
        accessories: { db: { env: hunter2 } }\nregistry: { password: hunter2 }\n\
        env: { clear: { LEVEL: hunter2 }, secret: [MASTER_KEY, OTHER=hunter2] }";
    let text = output(&[WEB, ("app.json", app), ("fly.toml", fly), (KAMAL, kamal)]);
    for named in [
        "cron (command, schedule) of app.json: give each task a [job.NAME]",
        "keys of app.json: addons",
        "env (TOKEN)",
        "scripts.dokku (predeploy)",
        "(httpHeaders)",
        "keys of fly.toml: future_key\n",
        "env (PASSWORD)",
        "deploy.release_command",
        "processes (mailer)",
        "servers (job)",
        "accessories (db)",
        "registry (password)",
        "env.clear (LEVEL)",
        "env.secret (MASTER_KEY, OTHER)",
    ] {
        assert!(text.contains(named), "{named} is missing in:\n{text}");
    }
    assert!(!text.contains("hunter2"), "{text}");
}

#[test]
fn conditions_in_erb_get_a_note() {
    let text = "<% if staging %>\nvolumes: ['a:/a']\n<% else %>\nvolumes: ['b:/b']\n<% end -%>";
    assert_output(&[IMAGE, (KAMAL, text)], &[r#"["/b"]"#, "conditions or loops in ERB"]);
}

#[test]
fn unreadable_files_are_named_without_their_text() {
    let aliases: Vec<String> =
        (1..40).map(|level| format!("a{level}: &a{level} [*a{0}, *a{0}]", level - 1)).collect();
    let expanding = format!("a0: &a0 hunter2\n{}", aliases.join("\n"));
    let nested = format!("a = {}", "[".repeat(20_000));
    for (file, text, cause) in [
        ("fly.toml", "app = 'a'\ntoken = hunter2", "line 2"),
        ("fly.toml", nested.as_str(), "TOML"),
        ("app.json", "\"hunter2\"", "JSON"),
        (KAMAL, "a: 1\nb: hunter2: [", "line 2"),
        (KAMAL, expanding.as_str(), "YAML"),
        ("CHECKS", "/\0u\0p\0", "UTF-8"),
    ] {
        assert_output(&[WEB, (file, text)], &[&format!("could not read {file} ("), cause]);
        assert!(!output(&[WEB, (file, text)]).contains("hunter2"));
    }
}

#[test]
fn other_environments_and_hooks_are_named() {
    let files = ["fly.qa.toml", "config/deploy.qa.yml", ".kamal/hooks/a", ".kamal/hooks/b.sample"];
    assert_output(
        &files.map(|file| (file, "")),
        &["did not read .kamal/hooks/a, config/deploy.qa.yml, fly.qa.toml"],
    );
}
