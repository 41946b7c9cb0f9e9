//! Packing release archives, and pushing them by URL.

use std::{
    fs,
    net::TcpListener,
    os::unix::{fs::PermissionsExt as _, process::ExitStatusExt as _},
    path::PathBuf,
    process::Stdio,
    time::Duration,
};

use api::{
    fake::{FakeAgent, Script},
    refusal, v1,
    v1::PushResponse,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::{Output, agent, command, run, wait_for_exit};

/// Creates a release in a temporary directory.
fn release() -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("dist");
    fs::create_dir_all(root.join("bin")).unwrap();
    fs::write(root.join("bin/serve"), "#!/bin/sh\n").unwrap();
    fs::set_permissions(root.join("bin/serve"), fs::Permissions::from_mode(0o755)).unwrap();
    (folder, root)
}

async fn run_in(folder: &TempDir, arguments: &[&str]) -> Output {
    wait_for_exit(command(&[], arguments).current_dir(folder.path()).spawn().unwrap()).await
}

#[tokio::test]
async fn pack_prints_only_digest_based_name() {
    let (folder, _) = release();
    let output = run_in(&folder, &["pack", "./dist"]).await;
    assert_eq!((output.code, &*output.err), (Some(0), ""));
    let name = output.out.trim_end().to_owned();
    let digest = name.strip_prefix("dist-").and_then(|rest| rest.strip_suffix(".tar.zst")).unwrap();
    let output = run_in(&folder, &["pack", "dist", "-o", "web.tar.zst", "--output", "json"]).await;
    let json: Value = serde_json::from_str(&output.out).unwrap();
    assert_eq!(
        (&json["item"], &json["file"], &json["sha256"]),
        (&"archive".into(), &"web.tar.zst".into(), &digest.into())
    );
    assert!(json["release"].as_str().is_some_and(|release| release.starts_with("dir-")), "{json}");
    let [one, other] =
        [&name, "web.tar.zst"].map(|name| fs::read(folder.path().join(name)).unwrap());
    assert!(one == other && json["bytes"] == one.len(), "{json}");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 3, "no other files are left");
}

#[tokio::test]
async fn failed_pack_reports_cause_and_leaves_no_file() {
    let (folder, root) = release();
    fs::create_dir(folder.path().join("empty")).unwrap();
    for (arguments, code, expected) in [
        (&["pack", "none"][..], 5, "pack none: No such file"),
        (&["pack", "empty"], 5, "has no bin/serve"),
        (
            &["pack", "dist", "--to", "dist/web.tar.zst"],
            64,
            "would be inside the directory being packed",
        ),
        (&["pack", "dist", "--to", "none/web.tar.zst"], 1, "write none: No such file"),
    ] {
        let output = run_in(&folder, arguments).await;
        assert!(
            output.code == Some(code) && output.err.contains(expected),
            "{arguments:?}: {:?} {}",
            output.code,
            output.err
        );
    }
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2);
    assert_eq!(fs::read_dir(root).unwrap().count(), 1);
}

#[tokio::test]
async fn archive_push_waits_for_download() {
    let address = format!("https://releases.example/web-{}.tar.zst", "0a".repeat(32));
    let fetched = |bytes_done| Ok(v1::Fetched { bytes_done, bytes: 9 });
    let pushed = PushResponse { rollout: 7, joined: false, ..Default::default() };
    let script = Script {
        fetches: [fetched(1), fetched(5)].into(),
        push: Some(Ok(pushed)),
        ..Script::default()
    };
    let agent = FakeAgent::start(script).await;
    let output = run(&[&agent], &["push", &address, "--service", "web"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert!(agent.script().fetches.is_empty(), "push should wait for the download");
    assert_eq!(agent.script().pushed[0].source, address);

    agent.script().fetches =
        [Err(refusal::rejected("it unpacks to too much", Some("pack it anew")))].into();
    let output = run(&[&agent], &["push", &address, "--service", "web"]).await;
    assert!(
        output.code == Some(5) && output.err.contains("it unpacks to too much"),
        "{}",
        output.err
    );
    assert_eq!(agent.script().pushed.len(), 1, "a failed download must not be pushed");
}

#[tokio::test]
async fn pack_warns_about_secrets_unless_excluded() {
    let (folder, root) = release();
    let pack = async |more: &[&str]| run_in(&folder, &[&["pack", "dist"], more].concat()).await;
    let clean = pack(&[]).await;
    fs::write(root.join(".env"), "KEY=secret").unwrap();
    let whole = pack(&[]).await;
    let partial = pack(&["--exclude", ".env"]).await;
    assert!(whole.out != clean.out && whole.err.contains("a copy: .env."), "{}", whole.err);
    assert_eq!((partial.out, partial.err), (clean.out, clean.err));
}

#[tokio::test]
async fn a_command_for_macos_is_refused_before_anything_is_sent() {
    let (folder, root) = release();
    fs::write(root.join("bin/serve"), b"\xcf\xfa\xed\xfe\x0c\0\0\x01").unwrap();
    let archive = folder.path().join("web.tar");
    let mut tar = Command::new("tar");
    assert!(
        tar.arg("-cf")
            .arg(&archive)
            .arg("bin")
            .current_dir(&root)
            .status()
            .await
            .unwrap()
            .success()
    );
    let agent = agent(Vec::new()).await;
    let [root, program, archive] =
        [root.clone(), root.join("bin/serve"), archive].map(|it| it.display().to_string());
    let mut outputs = vec![run_in(&folder, &["pack", "dist"]).await];
    for source in [&root, &program, &archive] {
        outputs.push(run(&[&agent], &["push", source, "--service", "web"]).await);
    }
    for output in outputs {
        let has_hint = output.err.contains("built for macOS") && output.err.contains("GOOS=linux");
        assert!(output.code == Some(5) && has_hint, "{:?} {}", output.code, output.err);
    }
    assert!(agent.script().pushed.is_empty());

    let output = run(&[&agent], &["push", &root, "--service", "web", "--no-upload"]).await;
    assert_eq!(output.code, Some(0), "the hosts' copy may be for Linux: {}", output.err);
}

/// Starts a push of an archive to an agent that never answers, and waits until it has unpacked the
/// archive.
async fn stalled_push(folder: &TempDir, agent: &TcpListener, options: &str) -> (Child, PathBuf) {
    run_in(folder, &["pack", "dist", "-o", "web.tar.zst"]).await;
    let scratch = folder.path().join("tmp");
    fs::create_dir(&scratch).unwrap();
    let mut push = Command::new("/usr/bin/env");
    push.arg(options);
    push.args([
        env!("CARGO_BIN_EXE_deployinator"),
        "push",
        "web.tar.zst",
        "--service",
        "web",
        "--agent",
    ]);
    push.arg(agent.local_addr().unwrap().to_string()).current_dir(folder.path());
    push.env_clear()
        .env("TMPDIR", &scratch)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let push = push.kill_on_drop(true).spawn().unwrap();
    let is_unpacked = || {
        fs::read_dir(&scratch)
            .unwrap()
            .any(|it| it.unwrap().path().join("release/bin/serve").exists())
    };
    let unpacked = async {
        while !is_unpacked() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), unpacked).await.unwrap();
    (push, scratch)
}

#[tokio::test]
#[cfg_attr(target_os = "macos", ignore = "needs GNU env")]
async fn a_signal_ends_a_push_and_leaves_no_unpacked_copy() {
    let agent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (options, signals) in [
        ("--default-signal", &[Signal::INT][..]),
        ("--default-signal", &[Signal::TERM]),
        ("--default-signal", &[Signal::HUP]),
        ("--ignore-signal=INT,HUP", &[Signal::INT, Signal::HUP, Signal::TERM]),
    ] {
        let (folder, _) = release();
        let (mut push, scratch) = stalled_push(&folder, &agent, options).await;
        let pid = Pid::from_raw(push.id().unwrap().cast_signed()).unwrap();
        signals.iter().for_each(|signal| kill_process(pid, *signal).unwrap());
        assert_eq!(push.wait().await.unwrap().signal(), signals.last().map(|last| last.as_raw()));
        assert_eq!(fs::read_dir(scratch).unwrap().count(), 0, "{signals:?}");
    }
}
