//! A Procfile's tasks, schedulers and Python scripts.

use std::process::Command;

use super::*;

const REQUIREMENTS: (&str, &str) = ("requirements.txt", "gunicorn==23.0\nddtrace");

/// The command of a Python project's `web`, as one line.
fn python_command(line: &str, other_file: (&str, &str)) -> String {
    let project = detect(&[REQUIREMENTS, other_file, ("Procfile", &format!("web: {line}"))]);
    project.services[0].command.join(" ")
}

#[test]
fn one_off_lines_are_named_and_become_no_services() {
    for line in [
        "postdeploy: bin/after",
        "post-deploy: bin/after",
        "console: bin/rails c",
        "rake: bundle exec rake",
        "db: cd api && python manage.py migrate --noinput",
        "admin: python manage.py shell",
    ] {
        let project = detect(&[("Procfile", &format!("web: serve\n{line}"))]);
        assert_eq!(project.services.len(), 1, "{line}");
        let name = line.split(':').next().unwrap();
        assert!(project.notes.concat().contains(&format!("{name} is no service")), "{line}");
    }
    for line in
        ["jobs: rails db:migrate && sidekiq", "jobs: rq worker build", "deploy: sidekiq -e test"]
    {
        assert_eq!(detect(&[("Procfile", &format!("web: serve\n{line}"))]).services.len(), 2);
    }
}

#[test]
fn scripts_of_pip_start_with_the_hosts_python() {
    for (line, expected) in [
        ("huey_consumer shop.huey", "python3 vendor/bin/huey_consumer shop.huey"),
        (
            "alembic upgrade head && A=1 exec datasette 2>&1",
            "sh -c python3 vendor/bin/alembic upgrade head && A=1 exec python3 vendor/bin/datasette 2>&1",
        ),
        ("python -c 'import a; import b'", "sh -c python3 -c 'import a; import b'"),
        (
            "cd api; daphne a",
            r#"sh -c export PYTHONPATH=.:"$DEPLOYINATOR_ROOT"/vendor; cd api; python3 "$DEPLOYINATOR_ROOT"/vendor/bin/daphne a"#,
        ),
    ] {
        assert_eq!(python_command(line, ("app.py", "")), expected);
    }
}

#[test]
fn other_programs_start_as_they_are() {
    for line in ["sh start.sh", "sleep 9", "uwsgi app.ini", "bin/web", "python3.13 app.py"] {
        assert_eq!(python_command(line, ("app.py", "")), line);
    }
    assert_eq!(python_command("serve", ("serve", "")), "serve");
    assert_eq!(python_command("serve", ("vendor/bin/serve", "\x7fELF")), "serve");
}

#[test]
fn build_command_repairs_scripts_that_another_program_starts() {
    let build_note = |line: &str| detect(&[REQUIREMENTS, ("Procfile", line)]).notes.remove(0);
    assert!(build_note("web: gunicorn app").ends_with(
        "requirements.txt && python3 -m compileall -q --invalidation-mode unchecked-hash vendor`"
    ));
    assert_eq!(build_note("web: bin/start"), build_note("web: ddtrace-run gunicorn app"));

    let scripts = [
        ("#!/laptop/bin/python3.13\nmain()", "#!/usr/bin/env python3\nmain()"),
        ("#!/bin/sh\n'''exec' \"/a b/python\"", "#!/usr/bin/env python3\n'''exec' \"/a b/python\""),
        ("#!/bin/sh\npython3 a", "#!/bin/sh\npython3 a"),
    ];
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("vendor/bin/script");
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    let note = build_note("web: bin/start");
    let repair = note.split(" && ").nth(1).unwrap();
    for (before, after) in scripts {
        fs::write(&file, before).unwrap();
        let status = Command::new("sh").args(["-c", repair]).current_dir(&root).status();
        assert!(status.unwrap().success());
        assert_eq!(fs::read_to_string(&file).unwrap(), after);
    }
}

#[test]
fn celery_beat_gets_a_writable_schedule_file() {
    let option = "--schedule=$HOME/celerybeat-schedule";
    for (line, needs_file) in [
        ("celery -A shop beat -l INFO", true),
        ("celery -A shop worker -B", true),
        ("celery -A shop beat -s /tmp/times", false),
        ("celery -A shop worker -Q beat", false),
    ] {
        assert_eq!(python_command(line, ("app.py", "")).contains(option), needs_file, "{line}");
    }
}

#[test]
fn scheduler_note_has_the_final_name_and_the_way_back() {
    let mut project = detect(&[("Procfile", "web: serve\nclock: ruby times.rb\nworker: jobs")]);
    project.rename_services(&"shop".parse().unwrap());
    let notes = project.all_notes();
    assert_eq!(notes.len(), 1, "{notes:?}");
    assert!(notes[0].contains("setup root@h2 --service shop-clock"), "{notes:?}");

    let text = template::render(&project, "shop");
    assert!(!text.contains("data ="), "the key is refused on EC2: {text}");
    assert_output(&[("Procfile", "web: celery beat & serve")], &["a scheduler on each"]);
}

#[test]
fn huey_with_sqlite_needs_a_name_for_its_queue() {
    let procfile = ("Procfile", "worker: python manage.py run_huey");
    for (huey, needs_name) in [("{}", true), ("{'name': 'shop'}", false)] {
        let settings = format!("ENGINE = 'django.db.backends.sqlite3'\nHUEY = {huey}");
        let text = output(&[MANAGE, procfile, ("shop/settings/dev.py", &settings)]);
        assert_eq!(text.contains("give the HUEY setting"), needs_name, "{text}");
        assert!(text.contains(r#"`persistent = ["storage"]` and `data = "one-host"`"#), "{text}");
    }
}

#[test]
fn project_without_requirements_txt_starts_without_its_launcher() {
    let procfile = "web: poetry run uvicorn shop:app\ndb: alembic upgrade head\n\
                    static: python manage.py collectstatic --noinput";
    let project = detect(&[("pyproject.toml", "[tool.poetry]"), ("Procfile", procfile)]);
    let commands: Vec<_> =
        project.services.iter().map(|service| service.command.join(" ")).collect();
    assert_eq!(commands, ["python3 vendor/bin/uvicorn shop:app"]);
    assert_eq!(detect(&[("pyproject.toml", "[tool.ruff]")]).framework, None);
}

#[test]
fn fixed_address_of_the_web_process_gets_a_note() {
    for (options, is_fixed) in [
        ("--bind 127.0.0.1:$PORT", true),
        ("-b :8000", true),
        ("--host 0.0.0.0 --port=8000", true),
        ("--bind 0.0.0.0:$PORT -w 4", false),
        ("--bind 0.0.0.0:${PORT:-8000}", false),
        ("-p ${PORT:-3000}", false),
    ] {
        let notes = detect(&[("Procfile", &format!("web: serve {options}"))]).notes.concat();
        assert_eq!(notes.contains("has a fixed address"), is_fixed, "{options}");
    }
}

#[test]
fn entry_point_that_may_ignore_the_commands_gets_a_note() {
    for (entry_point, script, needs_note) in [
        (r#""/app/start.sh""#, "exec gunicorn shop", true),
        (r#""tini", "--", "sh", "start.sh""#, "# exec \"$@\"\nserve", true),
        (r#""node", "server.js""#, "", true),
        (r#""/app/start.sh""#, "prepare\nexec \"$@\"", false),
        (r#""/usr/bin/tini", "--""#, "", false),
    ] {
        let image = format!("FROM a\nEXPOSE 5000\nENTRYPOINT [{entry_point}]");
        let procfile = ("Procfile", "web: serve\nworker: jobs");
        let notes =
            detect(&[("Dockerfile", &image), ("start.sh", script), procfile]).notes.concat();
        assert_eq!(notes.contains("`entrypoint = []`"), needs_note, "{entry_point}: {notes}");
    }
}

#[test]
fn default_main_of_npm_counts_only_if_it_exists() {
    let project = detect(&[("package.json", r#"{"main": "index.js"}"#), ("src/index.js", "")]);
    assert_eq!(project.services[0].command, ["node", "src/index.js"]);
}

#[test]
fn python_servers_trust_the_headers_of_the_balancer() {
    for other in [("Procfile", "web: gunicorn shop"), IMAGE] {
        assert_output(&[MANAGE, other], &[r#"FORWARDED_ALLOW_IPS = "*""#]);
    }
}

#[test]
fn uvicorn_is_not_told_to_trust_a_forged_address() {
    for file in [
        ("Procfile", "web: uvicorn shop.asgi:application"),
        ("Procfile", "web: gunicorn -k uvicorn_worker.UvicornWorker shop.asgi"),
        ("requirements.txt", "Django\nUvicorn[standard]"),
        ("pyproject.toml", "[project]\ndependencies = ['fastapi[standard]']"),
    ] {
        let project = detect(&[MANAGE, file]);
        assert!(project.environment.iter().all(|(name, _)| *name != "FORWARDED_ALLOW_IPS"));
        assert!(project.notes.concat().contains("FORWARDED_ALLOW_IPS"), "{file:?}");
    }
}

#[test]
fn project_with_sqlite_learns_where_to_keep_it() {
    let package = r#"{"main": "app.js", "dependencies": {"better-sqlite3": "12"}}"#;
    let flask = [("requirements.txt", "flask"), ("config.py", "URI = 'sqlite:///app.db'")];
    for files in [&[("package.json", package)][..], &flask] {
        assert_output(files, &[r#"`persistent = ["storage"]`"#]);
    }
}

#[test]
fn django_in_debug_mode_gets_a_note() {
    for (line, is_on) in [
        ("DEBUG=True", true),
        ("DEBUG = False  # True locally", false),
        ("DEBUG = getenv('DEBUG', 'False').lower() in ('true', '1')", false),
        ("DEBUG = envbool('DEBUG', 'True')", true),
        ("DEBUG = getenv('DEBUG', 'true') == 'true'", true),
        ("DEBUG = getenv('DEBUG') == 'True'", false),
        ("DEBUG = False\n# DEBUG = True", false),
    ] {
        let text = output(&[MANAGE, ("shop/settings/dev.py", line)]);
        assert_eq!(text.contains("turn on DEBUG"), is_on, "{line}");
    }
}

#[test]
fn uv_project_without_a_build_system_exports_its_packages() {
    let files = |project| [MANAGE, ("uv.lock", ""), ("pyproject.toml", project)];
    assert_output(&files("[project]"), &["`uv export", "gunicorn -r requirements.txt"]);
    assert_output(&files("[project]\n[build-system]"), &["`pip install", "gunicorn . &&"]);
}

#[test]
fn existing_migration_program_is_named() {
    let note = "bin/migrate runs once";
    assert_output(&[("bin/migrate", "")], &[note]);
    assert!(!output(&[("bin/migrate", ""), IMAGE]).contains(note));
}

#[test]
fn python_web_application_gets_an_http_probe() {
    assert_output(
        &[("pyproject.toml", "[project]\ndependencies = ['Flask']")],
        &["lenient = true"],
    );
    assert_output(&[("requirements.txt", "grpcio")], &[r#"probe = { kind = "tcp" }"#]);
}
