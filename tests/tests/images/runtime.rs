//! A container's root file system, process 1 and output, with and without the manifest key
//! `container`.

use std::fs;

use anyhow::{Context, Result};
use ociimage::fake::Layer;
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};
use tests::{TestFleet, expect_exit, keeper_of, poll_until, run_ok, signal, wait_for_output};

use crate::fixture::{HEADLESS, deploy, image, pids, run_in_image, save, sh, shell, start};

const CONTAINER: &str = "version = 1\n[service.web]\ncontainer = {}\n";
const IDLE: &str = "while :; do sleep 0.1; done";

async fn start_host() -> Result<TestFleet> {
    start(TestFleet::headless(1, "")?, "").await
}

fn as_root(script: &str) -> Value {
    json!({ "Cmd": ["sh", "-c", script], "User": "" })
}

fn send_signal(pid: u32, kind: Signal) -> Result<()> {
    signal(Pid::from_raw(pid.cast_signed()).context("missing pid")?, kind)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn each_start_gets_a_fresh_root() -> Result<()> {
    let mut fixture = start_host().await?;
    fixture.set_policy("stop_grace = '200ms'").await?;
    let modify_root =
        "test $$ = 1 && grep -qx one name && mkdir /new /tmp/new && echo changed > name";
    let command = format!("['sh', '-c', '{modify_root}']");
    let manifest = format!(
        "migrate = {command}\n{CONTAINER}probe = {{ kind = 'command', command = {command} }}"
    );
    deploy(
        &fixture,
        "one",
        &manifest,
        &as_root(&format!("{modify_root} && touch /secret && exec sleep 1000")),
    )
    .await?;
    run_in_image(&fixture, modify_root).await?;

    let roots = fixture.fleet.agents[0].state.join("images/web/roots");
    let wait_for_new_root = async |old: &str| {
        let list = format!("ls {}/*/upper/secret", roots.display());
        poll_until("only a new root is left", async || {
            sh(&list).ok().filter(|listing| listing != old && listing.lines().count() == 1)
        })
        .await
    };
    let first = wait_for_new_root("").await?;
    send_signal(pids(&mut fixture).await?.0, Signal::KILL)?;
    let second = wait_for_new_root(&first).await?;
    fixture.reboot(0)?;
    wait_for_new_root(&second).await?;
    poll_until("the service is healthy", async || {
        run_ok(&fixture, &[0], "status --check").await.ok()
    })
    .await?;
    // As process 1, `sleep` ignores the stop signal, so the container's init process is killed
    // after the grace period.
    run_ok(&fixture, &[0], "stop web --reason test --yes --wait").await?;
    poll_until("no root is left", async || (fs::read_dir(&roots).ok()?.count() == 0).then_some(()))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn container_key_grants_docker_permissions() -> Result<()> {
    let fixture = start_host().await?;
    let script = "for it in 'chroot / true' 'unshare -U true' 'touch /etc/hosts'; do $it && echo yes || echo no; done";
    deploy(&fixture, "one", HEADLESS, &as_root(IDLE)).await?;
    assert_eq!(run_in_image(&fixture, script).await?, "no\nyes\nno\n");
    deploy(&fixture, "two", CONTAINER, &as_root(IDLE)).await?;
    assert_eq!(run_in_image(&fixture, script).await?, "yes\nno\nyes\n");
    assert_eq!(shell(&fixture, "web", "exit 7").output().await?.status.code(), Some(7));
    expect_exit(&fixture, &[], 0, "run -- missing", (5, "not found in $PATH")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn process_1_stops_in_both_kill_modes() -> Result<()> {
    let fixture = start_host().await?;
    fixture.set_policy("stop_grace = '10m'").await?;
    // The child gets the stop signal only with `control-group`. With `mixed`, the handler has to
    // kill the child itself.
    for (mode, handler) in [("mixed", "kill $!"), ("control-group", "wait")] {
        let script = format!(
            "trap '{handler} && echo {mode} stops > /proc/1/fd/1; exit' USR1; sh -c 'echo {mode} runs; exec sleep 1000' & {IDLE}"
        );
        let manifest = format!("{CONTAINER}kill_mode = '{mode}'\nstop_signal = 'SIGUSR1'");
        deploy(&fixture, mode, &manifest, &as_root(&script)).await?;
        wait_for_output(&fixture, "logs", &format!("{mode} runs")).await?;
        run_ok(&fixture, &[0], "restart --wait").await?;
        wait_for_output(&fixture, "logs --since 1h", &format!("{mode} stops")).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn run_folder_keeps_files_and_links() -> Result<()> {
    let fixture = start_host().await?;
    for manifest in [HEADLESS, CONTAINER] {
        let mut image = image("one", manifest, &json!({ "Cmd": ["sleep", "1000"] }));
        let layer = Layer::default().link("run/name", "/app/name").owner(1000).file(
            "run/app.pid",
            0o640,
            "old\n",
        );
        image.layers.push(layer.finish());
        run_ok(&fixture, &[0], &format!("push {} --wait", save(&fixture, &image)?)).await?;
        let script = "cd /run; echo new >> app.pid; stat -c '%u %a' app.pid; cat app.pid name";
        for _ in 0..2 {
            assert_eq!(run_in_image(&fixture, script).await?, "1000 640\nold\nnew\none");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reopened_output_is_logged_without_a_keeper() -> Result<()> {
    let mut fixture = start_host().await?;
    let script = format!("trap 'su app -c \"echo second > /dev/stderr\"' USR1; echo first; {IDLE}");
    deploy(&fixture, "one", HEADLESS, &as_root(&script)).await?;
    wait_for_output(&fixture, "logs", "first").await?;
    let (_, program) = pids(&mut fixture).await?;
    let keeper = keeper_of(&fixture.fleet.agents[0])?;
    fixture.fleet.kill(0)?;
    signal(keeper, Signal::KILL)?;
    send_signal(program, Signal::USR1)?;
    let read = format!(
        "find {} -name 'serve-*.log' -exec cat {{}} +",
        fixture.fleet.agents[0].state.display()
    );
    let log = poll_until("the line is logged", async || {
        sh(&read).ok().filter(|log| log.contains("second"))
    })
    .await?;
    assert_eq!(log, "first\nsecond\n");
    Ok(())
}
