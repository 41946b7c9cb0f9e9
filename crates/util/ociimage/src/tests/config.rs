use std::fs;

use serde_json::json;

use crate::{Config, Directory, User};

fn args(text: &str) -> Vec<String> {
    text.split_whitespace().map(str::to_owned).collect()
}

/// The encoding is a part of release ids, so it must never change.
#[test]
fn config_encoding_is_stable() {
    let config = json!({
        "Env": ["B=1", "A=x=y", "B=2", "UNSET"], "Entrypoint": [""], "Cmd": ["run"], "WorkingDir": "app/", "User": "1:2",
        "ExposedPorts": { "8080/tcp": {}, "53/udp": {}, "81": {} }, "Volumes": null, "StopSignal": "quit",
        "Labels": { "built": "today" }, "Healthcheck": { "Test": ["NONE"] },
    });
    let rootfs = json!({ "type": "layers", "diff_ids": [] });
    let image = json!({ "architecture": "arm64", "variant": "v8", "os": "linux", "config": config, "rootfs": rootfs });
    let config = Config::from_oci(&serde_json::from_value(image).unwrap()).unwrap();
    assert_eq!(
        String::from_utf8(config.to_bytes().unwrap()).unwrap(),
        r#"{"architecture":"arm64","layers":[],"entrypoint":[],"cmd":["run"],"environment":{"A":"x=y","B":"2"},"working_directory":"/app","user":"1:2","stop_signal":"quit","ports":[81,8080],"volumes":[]}"#
    );
    assert_eq!(config.stop_signal_name().unwrap(), "SIGQUIT");
}

#[test]
fn command_replaces_cmd_or_else_the_entry_point() {
    for (entrypoint, cmd, default_argv, with_command) in [
        ("", "serve", "serve", "migrate"),
        ("wrap", "serve", "wrap serve", "wrap migrate"),
        ("app", "", "app", "migrate"),
        ("sh -c app", "unused", "sh -c app unused", "migrate"),
    ] {
        let config = Config { entrypoint: args(entrypoint), cmd: args(cmd), ..Config::default() };
        assert_eq!(config.argv(None, None), args(default_argv));
        assert_eq!(config.argv(None, Some(&args("migrate"))), args(with_command));
        assert_eq!(config.argv(Some(&args("env")), Some(&args("migrate"))), args("env migrate"));
    }
}

#[test]
fn docker_argv_keeps_entry_point() {
    for cmd in ["", "serve"] {
        let config = Config { entrypoint: args("wrap"), cmd: args(cmd), ..Config::default() };
        assert_eq!(config.docker_argv(None, None), [args("wrap"), args(cmd)].concat());
        assert_eq!(config.docker_argv(None, Some(&args("migrate"))), args("wrap migrate"));
        assert_eq!(config.docker_argv(Some(&args("env")), None), args("env"));
        assert_eq!(config.docker_argv(Some(&[]), Some(&args("migrate"))), args("migrate"));
    }
}

#[test]
fn only_shell_form_ignores_arguments() {
    for (entrypoint, expected) in [
        ("/bin/sh -c app:$PORT", true),
        ("bash -o pipefail -c app", true),
        ("sh -c ${@}", false),
        ("sh -c", false),
        ("nginx -c file", false),
    ] {
        let config = Config { entrypoint: args(entrypoint), ..Config::default() };
        assert_eq!(config.ignores_arguments(), expected, "{entrypoint}");
    }
}

#[test]
fn user_is_resolved_from_image_passwd_and_group() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("etc")).unwrap();
    fs::write(
        dir.path().join("etc/passwd"),
        "root:x:0:0::/root:/bin/sh\napp:x:1000:100::/app:/bin/sh\n",
    )
    .unwrap();
    fs::write(dir.path().join("etc/group"), "staff:x:50:ann,app\nother:x:51:apple\n").unwrap();
    let find = |user_spec| {
        User::find(user_spec, &Directory(dir.path())).map_err(|error| error.to_string())
    };
    for (user_spec, uid, gid, groups) in [
        ("", 0, 0, vec![]),
        ("app", 1000, 100, vec![50]),
        ("1000", 1000, 100, vec![50]),
        ("1001", 1001, 0, vec![]),
        ("app:other", 1000, 51, vec![]),
        ("7:8", 7, 8, vec![]),
    ] {
        assert_eq!(find(user_spec), Ok(User { uid, gid, groups }), "{user_spec}");
    }
    assert!(find("nobody").unwrap_err().contains("not in the image's /etc/passwd"));
    assert!(find("65536").unwrap_err().contains("above 65535"));
}
