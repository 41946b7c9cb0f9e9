//! A container's process runs as its image specifies.

use std::{
    fs::{self, File},
    io::{Read as _, Write as _},
    process::Stdio,
};

use anyhow::{Context, Result};
use rustix::termios::{Winsize, tcsetwinsize};
use serde_json::json;
use tests::{TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_ok, wait_for_output};
use tokio::{io::AsyncWriteExt as _, time::timeout};

use crate::fixture::{HEADLESS, deploy, image, pids, run_in_image, save, shell, start};

async fn start_host(keys: &str) -> Result<TestFleet> {
    start(TestFleet::headless(1, "")?, keys).await
}

#[tokio::test(flavor = "multi_thread")]
async fn process_gets_user_variables_secrets_and_limits() -> Result<()> {
    let mut fixture = start_host("").await?;
    let secrets = fixture.dir().join("prod.env");
    fs::write(&secrets, "FROM_SECRET=a-long-secret-value")?;
    run_ok(&fixture, &[0], &format!("secrets import {}", secrets.display())).await?;
    let config = json!({
        "Entrypoint": ["env", "WRAPPED=yes"], "Cmd": ["sleep", "1000"],
        "Env": ["PATH=/bin", "OWN=image", "BOTH=image", "FROM_SECRET=image", "DEPLOYINATOR_TASK=forged"],
    });
    let manifest = format!(
        "{HEADLESS}environment.BOTH = 'manifest'\nlimits = {{ open_files = 300, processes = 50 }}"
    );
    deploy(&fixture, "one", &manifest, &config).await?;
    let report = run_in_image(
        &fixture,
        "id; pwd; echo $PATH $HOME $WRAPPED $OWN $BOTH ${#FROM_SECRET} [$DEPLOYINATOR_TASK]; ulimit -n",
    )
    .await?;
    assert_eq!(
        report,
        "uid=1000(app) gid=1000(app) groups=50(staff)\n/app\n/bin /home/app yes image manifest 19 []\n300\n"
    );
    let (_, program) = pids(&mut fixture).await?;
    assert!(
        fs::read_to_string(format!("/proc/{program}/environ"))?
            .contains("FROM_SECRET=a-long-secret-value")
    );
    let forked = run_in_image(&fixture, "for n in $(seq 60); do sleep 5 & done").await;
    assert!(forked.is_err_and(|error| error.to_string().contains("fork")));

    let mut piped = shell(&fixture, "web", "tr a-z A-Z; exit 7")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    piped.stdin.take().context("missing stdin pipe")?.write_all(b"input").await?;
    let output = timeout(WAIT_TIMEOUT, piped.wait_with_output()).await??;
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(7), &b"INPUT"[..]));
    expect_exit(&fixture, &[], 0, "run -- missing", (127, "missing")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_signal_reaches_the_main_process_first() -> Result<()> {
    let fixture = start_host("").await?;
    fixture.set_policy("stop_grace = '10m'").await?;
    let traps = "sh -c 'trap \"echo child stops; exit\" USR1; echo ready; while :; do sleep 0.1; done' & \
                 trap 'echo main stops; n=1' USR1; until [ $n ]; do sleep 0.1; done; sleep 0.5; echo main ends";
    deploy(&fixture, "one", HEADLESS, &json!({ "Cmd": ["sh", "-c", traps], "StopSignal": "USR1" }))
        .await?;
    wait_for_output(&fixture, "logs", "ready").await?;
    // As process 1, this program would ignore SIGTERM.
    deploy(&fixture, "two", HEADLESS, &json!({ "Cmd": ["sleep", "1000"] })).await?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    let logs = run_ok(&fixture, &[0], "logs --since 1h").await?;
    let lines = logs.lines().filter_map(|line| line.rsplit_once("│ ")).map(|(_, text)| text);
    let steps: Vec<_> =
        lines.filter(|text| text.starts_with("main") || text.starts_with("child")).collect();
    assert_eq!(steps, ["main stops", "main ends", "child stops"], "{logs}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn readiness_and_a_held_socket_reach_the_program() -> Result<()> {
    check_readiness_and_socket(HEADLESS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn process_1_gets_readiness_and_a_held_socket() -> Result<()> {
    check_readiness_and_socket(&format!("{HEADLESS}container = {{}}\n")).await
}

async fn check_readiness_and_socket(manifest: &str) -> Result<()> {
    let fixture = start_host("").await?;
    fixture.set_policy("stop_grace = '1s'\ndeadlines.healthy = '8s'").await?;
    let manifest = format!("{manifest}port = 8100\nsocket = 'held'\nready = 'notify'");
    let report = "echo socket $LISTEN_FDS $(($LISTEN_PID - $$)) $(readlink /proc/self/fd/3); exec demo-service --port 8101";
    deploy(&fixture, "one", &manifest, &json!({ "Cmd": ["sh", "-c", report] })).await?;
    wait_for_output(&fixture, "logs", "socket 1 0 socket:[").await?;
    let never_ready =
        save(&fixture, &image("two", &manifest, &json!({ "Cmd": ["sleep", "1000"] })))?;
    expect_exit(&fixture, &[], 0, &format!("push {never_ready} --wait"), (1, "READY=1"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn console_has_a_terminal() -> Result<()> {
    check_console(HEADLESS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn process_1_gets_a_terminal() -> Result<()> {
    check_console(&format!("{HEADLESS}container = {{}}\n")).await
}

async fn check_console(manifest: &str) -> Result<()> {
    let fixture = start_host("").await?;
    deploy(&fixture, "one", manifest, &json!({ "Cmd": ["sleep", "1000"] })).await?;
    let pty = nix::pty::openpty(None, None)?;
    let mut terminal = &File::from(pty.master);
    rustix::io::ioctl_fionbio(terminal, true)?;
    tcsetwinsize(&pty.slave, Winsize { ws_row: 31, ws_col: 99, ws_xpixel: 0, ws_ypixel: 0 })?;
    let console = |script| {
        let slave = || pty.slave.try_clone();
        shell(&fixture, "web", script).stdin(slave()?).stdout(slave()?).stderr(slave()?).spawn()
    };
    let wait_for_text = async |mut terminal: &File, text: &str| {
        let mut screen = Vec::new();
        let found = poll_until(text, async || {
            // The read ends with `WouldBlock`.
            let _ = terminal.read_to_end(&mut screen);
            String::from_utf8_lossy(&screen).find(text)
        });
        found.await.with_context(|| format!("{:?}", String::from_utf8_lossy(&screen)))
    };
    let mut child = console(
        "trap 'exit 9' INT; echo ready; read x </dev/tty; echo got $x $(stty size); while :; do sleep 0.1; done",
    )?;
    wait_for_text(terminal, "ready\r\n").await?;
    terminal.write_all(b"hello\r")?;
    wait_for_text(terminal, "got hello 31 99\r\n").await?;
    terminal.write_all(b"\x03")?;
    assert_eq!(timeout(WAIT_TIMEOUT, child.wait()).await??.code(), Some(9));

    let mut child = console("PS1=prompt exec sh")?;
    wait_for_text(terminal, "prompt").await?;
    child.kill().await?;
    wait_for_output(&fixture, "runs list", "stopped").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn status_counts_the_memory_in_a_container() -> Result<()> {
    let fixture = start_host("").await?;
    // `dd` keeps its buffer while it waits for the pipe.
    let config = json!({ "Cmd": ["sh", "-c", "dd if=/dev/zero bs=64M count=1 | sleep 1000"] });
    deploy(&fixture, "one", HEADLESS, &config).await?;
    let measured = fixture.wait_at(0, "the buffer is counted", |status| {
        let bytes = tests::host(status, "h1").and_then(|host| host.health.as_ref()?.memory_bytes);
        bytes.is_some_and(|bytes| (64..96).contains(&(bytes >> 20)))
    });
    measured.await.map(drop)
}
