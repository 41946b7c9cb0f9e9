//! Rollouts of images, with the features that directory releases have.

use std::fs;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal};
use serde_json::json;
use tests::{Files, OneDaemon, Stage, Web, answer_at, done, ends_with, keeper_of, says, signal, within};

use crate::fixture::{HEADLESS, WEB, completed, deploy, image, open_folder, pids, save, sh, shell, start};

async fn serves(stage: &Stage, port: u16, release: &str) -> Result<()> {
    let answer = async || answer_at(stage.fleet.agents[0].address.ip(), port).await.ok();
    within(&format!("port {port} serves {release}"), async || {
        answer().await.filter(|it| it.contains(release))
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_services_update_migrate_once_and_roll_back_under_load() -> Result<()> {
    let stage = Stage::set(2).await?;
    let shared = open_folder(&stage, "shared")?;
    OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config)
        .replace("[service.web]", "[service.worker]\n[service.web]")?;
    let stage = start(stage, &format!("mounts = ['{}:/shared:rw']", shared.display())).await?;
    says(&stage, "status", "worker").await?;
    done(&stage, &[0], &format!("policy set {} worker", stage.dir().join("policy.toml").display())).await?;
    let manifest = format!(
        "migrate = ['sh', '-c', 'cat name >> /shared/migrations']\n{WEB}[service.worker]\ncommand = ['sleep', '1000']"
    );
    deploy(&stage, "one", &manifest, &json!({})).await?;
    let first = completed(&stage).await?;
    let load = stage.load()?;
    let said = deploy(&stage, "two", &manifest, &json!({})).await?;
    assert!(said.contains("uploaded 1 of 2 layers"), "{said}");
    assert_eq!(shell(&stage, "worker", "cat name").output().await?.stdout, b"two");

    let bad =
        save(&stage, &image("bad", &manifest, &json!({ "Cmd": ["sh", "-c", "echo no config; exit 3"] })))?;
    let said = ends_with(&stage, &[], 0, &format!("push {bad} --wait"), (1, "rolled back")).await?;
    assert!(said.contains("no config") && said.contains("code 3"), "{said}");
    done(&stage, &[0], "rollback --wait").await?;
    serves(&stage, 8100, &first).await?;
    assert_eq!(load.stop().await.failed, 0);
    assert_eq!(fs::read_to_string(shared.join("migrations"))?, "onetwobad");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exposed_port_is_enough_and_the_container_outlives_agent_and_keeper() -> Result<()> {
    let mut stage = start(Stage::set(1).await?, "").await?;
    deploy(&stage, "one", "", &json!({ "ExposedPorts": { "80/tcp": {}, "8250/tcp": {} } })).await?;
    let release = completed(&stage).await?;
    let before = pids(&mut stage).await?;
    let keeper = keeper_of(&stage.fleet.agents[0])?;
    stage.fleet.kill(0)?;
    signal(keeper, Signal::KILL)?;
    serves(&stage, 8250, &release).await?;
    stage.fleet.start(0)?;
    stage.all_on(&release).await?;
    assert_eq!(pids(&mut stage).await?, before);

    // A crash of init takes the whole container along, and the keeper starts a new one.
    signal(Pid::from_raw(before.0.cast_signed()).context("a pid")?, Signal::KILL)?;
    within("the program has ended", async || fs::metadata(format!("/proc/{}", before.1)).err()).await?;
    serves(&stage, 8250, &release).await?;
    stage.reboot(0)?;
    serves(&stage, 8250, &release).await?;
    let state = stage.fleet.agents[0].state.display().to_string();
    assert!(!fs::read_to_string("/proc/self/mountinfo")?.contains(&state));
    assert_eq!(sh("runc list --quiet | grep deployinator || find /sys/fs/cgroup -name deployinator")?, "");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn beside_instances_and_a_command_probe_work() -> Result<()> {
    let stage = start(Stage::set(1).await?, "beside = 8210").await?;
    let probe = "probe = { kind = 'command', command = ['sh', '-c', 'test -e /tmp/$PORT && wget -qO- $DEMO_BIND:$PORT'] }";
    let manifest = format!("{HEADLESS}port = 8100\ninstances = 2\n{probe}");
    let wrapped = json!({ "Entrypoint": ["sh", "-c", "touch /tmp/$PORT; exec \"$@\"", "wrapper"] });
    deploy(&stage, "one", &manifest, &wrapped).await?;
    let load = stage.load()?;
    deploy(&stage, "two", &manifest, &wrapped).await?;
    serves(&stage, 8211, &completed(&stage).await?).await?;
    assert_eq!(load.stop().await.failed, 0);
    let unready = save(&stage, &image("three", &manifest, &json!({})))?;
    ends_with(&stage, &[], 0, &format!("push {unready} --wait"), (1, "sh exited with code 1")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_in_a_channel_rolls_out_once_it_is_signed() -> Result<()> {
    let stage = Stage::set(1).await?;
    let pointer = Web::start().await?;
    let files = Files::start().await?;
    let dir = stage.dir().display().to_string();
    sh(&format!("cd {dir}; ssh-keygen -q -t ed25519 -N '' -f ann; echo \"ann $(cat ann.pub)\" > signers"))?;
    let keys = format!(
        "channel = {{ url = '{}', poll = '200ms' }}\nsignatures = {{ people = 1, signers = '{dir}/signers' }}",
        pointer.url()
    );
    let stage = start(stage, &keys).await?;
    pointer.say(&files.put(save(&stage, &image("one", WEB, &json!({})))?.as_ref())?);
    says(&stage, "status", "deployinator sign img-").await?;
    done(&stage, &[0], &format!("sign img- --key {dir}/ann --yes")).await?;
    serves(&stage, 8100, "img-").await
}
