//! Uploads with cut connections, dying hosts and full disks.

use std::{net::SocketAddr, process::Stdio};

use anyhow::{Context, Result};
use localbalancer::Faults;
use tests::{Disk, PATIENCE, Stage, done, ends_with, says, with_own_mounts, within};
use tokio::{
    io::{AsyncReadExt as _, copy},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
    time::timeout,
};

use super::{UPLOADS_ONLY, fleet, has, last_pushed, release, started};

/// Forwards one connection to `agent`, and cuts it after the client has sent `limit` bytes.
pub(super) async fn forward(listener: &TcpListener, agent: SocketAddr, limit: u64) -> Result<()> {
    let (from_client, mut to_client) = timeout(PATIENCE, listener.accept()).await??.0.into_split();
    let (mut from_agent, mut to_agent) = TcpStream::connect(agent).await?.into_split();
    let mut from_client = from_client.take(limit);
    tokio::select! {
        _ = copy(&mut from_client, &mut to_agent) => Ok(()),
        _ = copy(&mut from_agent, &mut to_client) => Ok(()),
    }
}

pub(super) fn push(stage: &Stage, root: &str, agents: &[SocketAddr]) -> Result<Child> {
    let mut command = Command::from(stage.fleet.cli());
    let agents: Vec<String> = agents.iter().map(ToString::to_string).collect();
    command.env("DEPLOYINATOR_AGENTS", agents.join(",")).env("TMPDIR", stage.dir());
    command.args(["push", root, "--service", "web"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

async fn succeeds(push: Child) -> Result<String> {
    let output = timeout(2 * PATIENCE, push.wait_with_output()).await??;
    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert!(output.status.success(), "{said}");
    Ok(said)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_upload_resumes_after_a_cut_and_in_the_next_command() -> Result<()> {
    let stage = fleet(1).await?;
    let (root, proxy) = (release(&stage, "release-1", 6)?, TcpListener::bind("127.0.0.1:0").await?);
    let mut first = push(&stage, &root, &[proxy.local_addr()?])?;
    for _ in 0..4 {
        forward(&proxy, stage.fleet.agents[0].address, 1_200_000).await?;
    }
    first.kill().await?;
    assert_eq!(stage.history_at(0).await?, []);
    let said = done(&stage, &[0], &format!("push {root} --wait")).await?;
    let resumed_at =
        said.split("resumed at ").nth(1).and_then(|rest| rest.split_once(" MB")).context(said.clone())?;
    assert!(1.2 < resumed_at.0.parse::<f64>()?, "more than one connection has carried: {said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn another_host_takes_the_upload_if_the_first_dies_during_it() -> Result<()> {
    let mut stage = fleet(3).await?;
    let (root, proxy) = (release(&stage, "release-1", 30)?, TcpListener::bind("127.0.0.1:0").await?);
    let push = push(&stage, &root, &[proxy.local_addr()?, stage.fleet.agents[1].address])?;
    forward(&proxy, stage.fleet.agents[0].address, 500_000).await?;
    stage.fleet.kill(0)?;
    drop(proxy);
    let said = succeeds(push).await?;
    let id = last_pushed(&stage, 1).await?.id;
    assert!(said.contains("files to h2") && has(&stage, 1, &id) && has(&stage, 2, &id), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn full_disks_refuse_or_delay_a_push_and_a_lost_only_copy_is_uploaded_again() -> Result<()> {
    let name = "uploads::faults::full_disks_refuse_or_delay_a_push_and_a_lost_only_copy_is_uploaded_again";
    with_own_mounts(name, async || {
        let stage = Stage::set_with(3, UPLOADS_ONLY).await?;
        let mut disks: Vec<Disk> = stage.fleet.agents.iter().map(Disk::of).collect::<Result<_>>()?;
        let mut stage = started(stage).await?;
        let root = release(&stage, "release-1", 1)?;
        disks[1..].iter().try_for_each(|disk| disk.fill_but(30 << 20))?;
        ends_with(&stage, &[], 1, &format!("push {root}"), (69, "upload to h2: the state directory needs"))
            .await?;
        assert_eq!(stage.history_at(0).await?, []);

        let mut aborted = push(&stage, &release(&stage, "release-0", 1)?, &[stage.fleet.agents[0].address])?;
        within("the push is recorded", async || last_pushed(&stage, 1).await.ok()).await?;
        done(&stage, &[0], "abort").await?;
        assert_eq!(timeout(PATIENCE, aborted.wait()).await??.code(), Some(1));

        let mut push = push(&stage, &root, &[0, 1].map(|host| stage.fleet.agents[host].address))?;
        within("the next push is recorded", async || {
            stage.history_at(1).await.ok().filter(|all| all.len() == 2)
        })
        .await?;
        let id = last_pushed(&stage, 1).await?.id;
        says(&stage, "status", "of free space").await?;
        assert!(push.try_wait()?.is_none(), "one copy is not enough");
        stage.fleet.kill(0)?;
        disks[1..].iter_mut().try_for_each(Disk::mend)?;
        let said = succeeds(push).await?;
        assert!(said.contains("uploading again") && has(&stage, 1, &id) && has(&stage, 2, &id), "{said}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn upload_waiting_for_the_balancer_survives_a_restart() -> Result<()> {
    let mut stage = fleet(1).await?;
    let set_faults = |stage: &Stage, faults| stage.balancer.as_ref().unwrap().set_faults(faults);
    set_faults(&stage, Faults { refuse_calls: u32::MAX, ..Faults::default() });
    done(&stage, &[0], &format!("push {}", release(&stage, "release-1", 0)?)).await?;
    says(&stage, "status web", "the balancer cannot be used").await?;

    stage.fleet.stop(0).await?;
    // Another error shows that the new agent has checked the balancer itself.
    set_faults(&stage, Faults { throttle_calls: u32::MAX, ..Faults::default() });
    stage.fleet.start(0)?;
    within("the release still waits", async || {
        let events = done(&stage, &[0], "events --service web").await.ok()?;
        (events.matches("the balancer cannot be used").count() >= 2).then_some(())
    })
    .await?;
    assert_eq!(stage.migrations_of("release-1"), 0);

    set_faults(&stage, Faults::default());
    let pushed = last_pushed(&stage, 0).await?;
    stage.all_on(&pushed.id).await.map(drop)
}
