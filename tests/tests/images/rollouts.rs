//! Rollouts of images, with the features that directory releases have.

use std::fs;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal};
use serde_json::json;
use tests::{
    AgentCommand, FileServer, TestFleet, WebServer, expect_exit, keeper_of, poll_until,
    query_release_at, run_ok, signal, wait_for_output,
};

use crate::fixture::{
    HEADLESS, WEB, completed_release, deploy, image, pids, save, sh, shell, start,
    world_writable_dir,
};

async fn wait_until_serving(fixture: &TestFleet, port: u16, release: &str) -> Result<()> {
    let answer = async || query_release_at(fixture.fleet.agents[0].address.ip(), port).await.ok();
    poll_until(&format!("port {port} serves {release}"), async || {
        answer().await.filter(|it| it.contains(release))
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_migrate_once_and_roll_back() -> Result<()> {
    let fixture = TestFleet::new(2).await?;
    let shared = world_writable_dir(&fixture, "shared")?;
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config)
        .replace("[service.web]", "[service.worker]\n[service.web]")?;
    let fixture = start(fixture, &format!("mounts = ['{}:/shared:rw']", shared.display())).await?;
    wait_for_output(&fixture, "status", "worker").await?;
    run_ok(
        &fixture,
        &[0],
        &format!("policy set {} worker", fixture.dir().join("policy.toml").display()),
    )
    .await?;
    let manifest = format!(
        "migrate = ['sh', '-c', 'cat name >> /shared/migrations']\n{WEB}[service.worker]\ncommand = ['sleep', '1000']"
    );
    deploy(&fixture, "one", &manifest, &json!({})).await?;
    let first = completed_release(&fixture).await?;
    let load = fixture.load()?;
    let output = deploy(&fixture, "two", &manifest, &json!({})).await?;
    assert!(output.contains("uploaded 1 of 2 layers"), "{output}");
    assert_eq!(shell(&fixture, "worker", "cat name").output().await?.stdout, b"two");

    let bad = save(
        &fixture,
        &image("bad", &manifest, &json!({ "Cmd": ["sh", "-c", "echo no config; exit 3"] })),
    )?;
    let output =
        expect_exit(&fixture, &[], 0, &format!("push {bad} --wait"), (1, "rolled back")).await?;
    assert!(output.contains("no config") && output.contains("code 3"), "{output}");
    run_ok(&fixture, &[0], "rollback --wait").await?;
    wait_until_serving(&fixture, 8100, &first).await?;
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(fs::read_to_string(shared.join("migrations"))?, "onetwobad");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn container_outlives_its_agent_and_keeper() -> Result<()> {
    let mut fixture = start(TestFleet::new(1).await?, "").await?;
    deploy(&fixture, "one", "", &json!({ "ExposedPorts": { "80/tcp": {}, "8250/tcp": {} } }))
        .await?;
    let release = completed_release(&fixture).await?;
    let before = pids(&mut fixture).await?;
    let keeper = keeper_of(&fixture.fleet.agents[0])?;
    fixture.fleet.kill(0)?;
    signal(keeper, Signal::KILL)?;
    wait_until_serving(&fixture, 8250, &release).await?;
    fixture.fleet.start(0)?;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(pids(&mut fixture).await?, before);

    // Killing the container's init process ends the whole container, and the keeper starts a new
    // container.
    signal(Pid::from_raw(before.0.cast_signed()).context("missing pid")?, Signal::KILL)?;
    poll_until("the program has exited", async || {
        fs::metadata(format!("/proc/{}", before.1)).err()
    })
    .await?;
    wait_until_serving(&fixture, 8250, &release).await?;
    fixture.reboot(0)?;
    wait_until_serving(&fixture, 8250, &release).await?;
    let state = fixture.fleet.agents[0].state.display().to_string();
    assert!(!fs::read_to_string("/proc/self/mountinfo")?.contains(&state));
    assert_eq!(
        sh("runc list --quiet | grep deployinator || find /sys/fs/cgroup -name deployinator")?,
        ""
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_instances_and_a_command_probe_work() -> Result<()> {
    let fixture = start(TestFleet::new(1).await?, "beside = 8210").await?;
    let probe = "probe = { kind = 'command', command = ['sh', '-c', 'test -e /tmp/$PORT && wget -qO- $DEMO_BIND:$PORT'] }";
    let manifest = format!("{HEADLESS}port = 8100\ninstances = 2\n{probe}");
    let wrapped = json!({ "Entrypoint": ["sh", "-c", "touch /tmp/$PORT; exec \"$@\"", "wrapper"] });
    deploy(&fixture, "one", &manifest, &wrapped).await?;
    let load = fixture.load()?;
    deploy(&fixture, "two", &manifest, &wrapped).await?;
    wait_until_serving(&fixture, 8211, &completed_release(&fixture).await?).await?;
    assert_eq!(load.stop().await.failed, 0);
    let unready = save(&fixture, &image("three", &manifest, &json!({})))?;
    expect_exit(&fixture, &[], 0, &format!("push {unready} --wait"), (1, "sh exited with code 1"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_in_a_channel_rolls_out_once_it_is_signed() -> Result<()> {
    let fixture = TestFleet::new(1).await?;
    let channel = WebServer::start().await?;
    let files = FileServer::start().await?;
    let dir = fixture.dir().display().to_string();
    sh(&format!(
        "cd {dir}; ssh-keygen -q -t ed25519 -N '' -f ann; echo \"ann $(cat ann.pub)\" > signers"
    ))?;
    let keys = format!(
        "channel = {{ url = '{}', poll = '200ms' }}\nsignatures = {{ people = 1, signers = '{dir}/signers' }}",
        channel.url()
    );
    let fixture = start(fixture, &keys).await?;
    channel.set_body(&files.put(save(&fixture, &image("one", WEB, &json!({})))?.as_ref())?);
    wait_for_output(&fixture, "status", "deployinator sign img-").await?;
    run_ok(&fixture, &[0], &format!("sign img- --key {dir}/ann --yes")).await?;
    wait_until_serving(&fixture, 8100, "img-").await
}
