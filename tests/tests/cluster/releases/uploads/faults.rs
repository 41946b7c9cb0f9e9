//! Uploads with cut connections, dying hosts and full disks.

use std::{net::SocketAddr, process::Stdio};

use anyhow::{Context, Result};
use localbalancer::Faults;
use tests::{
    Disk, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, run_ok, wait_for_output,
    with_own_mounts,
};
use tokio::{
    io::{AsyncReadExt as _, copy},
    net::{TcpListener, TcpStream},
    process::{Child, Command},
    time::timeout,
};

use super::{UPLOADS_ONLY, has_release, last_pushed, release, start_fleet, upload_only_fleet};

/// Forwards one connection to `agent`, and cuts it after the client has sent `limit` bytes.
pub(super) async fn forward(listener: &TcpListener, agent: SocketAddr, limit: u64) -> Result<()> {
    let (from_client, mut to_client) =
        timeout(WAIT_TIMEOUT, listener.accept()).await??.0.into_split();
    let (mut from_agent, mut to_agent) = TcpStream::connect(agent).await?.into_split();
    let mut from_client = from_client.take(limit);
    tokio::select! {
        _ = copy(&mut from_client, &mut to_agent) => Ok(()),
        _ = copy(&mut from_agent, &mut to_client) => Ok(()),
    }
}

pub(super) fn push(fixture: &TestFleet, root: &str, agents: &[SocketAddr]) -> Result<Child> {
    let mut command = Command::from(fixture.fleet.cli());
    let agents: Vec<String> = agents.iter().map(ToString::to_string).collect();
    command.env("DEPLOYINATOR_AGENTS", agents.join(",")).env("TMPDIR", fixture.dir());
    command.args(["push", root, "--service", "web"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    Ok(command.kill_on_drop(true).spawn()?)
}

async fn wait_for_success(push: Child) -> Result<String> {
    let output = timeout(2 * WAIT_TIMEOUT, push.wait_with_output()).await??;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert!(output.status.success(), "{text}");
    Ok(text)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn upload_resumes_after_disconnect_and_on_rerun() -> Result<()> {
    let fixture = upload_only_fleet(1).await?;
    let root = release(&fixture, "release-1", 6)?;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let mut first = push(&fixture, &root, &[proxy.local_addr()?])?;
    for _ in 0..4 {
        forward(&proxy, fixture.fleet.agents[0].address, 1_200_000).await?;
    }
    first.kill().await?;
    assert_eq!(fixture.history_at(0).await?, []);
    let text = run_ok(&fixture, &[0], &format!("push {root} --wait")).await?;
    let resumed_at = text
        .split("resumed at ")
        .nth(1)
        .and_then(|rest| rest.split_once(" MB"))
        .context(text.clone())?;
    assert!(resumed_at.0.parse::<f64>()? > 1.2, "progress should span several connections: {text}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn upload_fails_over_when_its_host_dies() -> Result<()> {
    let mut fixture = upload_only_fleet(3).await?;
    let root = release(&fixture, "release-1", 30)?;
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let push = push(&fixture, &root, &[proxy.local_addr()?, fixture.fleet.agents[1].address])?;
    forward(&proxy, fixture.fleet.agents[0].address, 500_000).await?;
    fixture.fleet.kill(0)?;
    drop(proxy);
    let text = wait_for_success(push).await?;
    let id = last_pushed(&fixture, 1).await?.id;
    assert!(
        text.contains("files to h2")
            && has_release(&fixture, 1, &id)
            && has_release(&fixture, 2, &id),
        "{text}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn upload_handles_full_disks_and_a_lost_copy() -> Result<()> {
    with_own_mounts(async || {
        let fixture = TestFleet::with_service_config(3, UPLOADS_ONLY).await?;
        let mut disks: Vec<Disk> =
            fixture.fleet.agents.iter().map(Disk::mount_for).collect::<Result<_>>()?;
        let mut fixture = start_fleet(fixture).await?;
        let root = release(&fixture, "release-1", 1)?;
        disks[1..].iter().try_for_each(|disk| disk.fill_leaving(30 << 20))?;
        expect_exit(
            &fixture,
            &[],
            1,
            &format!("push {root}"),
            (69, "upload to h2: the state directory needs"),
        )
        .await?;
        assert_eq!(fixture.history_at(0).await?, []);

        let mut aborted = push(
            &fixture,
            &release(&fixture, "release-0", 1)?,
            &[fixture.fleet.agents[0].address],
        )?;
        poll_until("the push is recorded", async || last_pushed(&fixture, 1).await.ok()).await?;
        run_ok(&fixture, &[0], "abort").await?;
        assert_eq!(timeout(WAIT_TIMEOUT, aborted.wait()).await??.code(), Some(1));

        let mut push =
            push(&fixture, &root, &[0, 1].map(|host| fixture.fleet.agents[host].address))?;
        poll_until("the next push is recorded", async || {
            fixture.history_at(1).await.ok().filter(|all| all.len() == 2)
        })
        .await?;
        let id = last_pushed(&fixture, 1).await?.id;
        wait_for_output(&fixture, "status", "of free space").await?;
        assert!(push.try_wait()?.is_none(), "the push should wait for a second copy");
        fixture.fleet.kill(0)?;
        disks[1..].iter_mut().try_for_each(Disk::repair)?;
        let text = wait_for_success(push).await?;
        assert!(
            text.contains("uploading again")
                && has_release(&fixture, 1, &id)
                && has_release(&fixture, 2, &id),
            "{text}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn upload_waiting_for_the_balancer_survives_a_restart() -> Result<()> {
    let mut fixture = upload_only_fleet(1).await?;
    let set_faults =
        |fixture: &TestFleet, faults| fixture.balancer.as_ref().unwrap().set_faults(faults);
    set_faults(&fixture, Faults { refuse_calls: u32::MAX, ..Faults::default() });
    run_ok(&fixture, &[0], &format!("push {}", release(&fixture, "release-1", 0)?)).await?;
    wait_for_output(&fixture, "status web", "the balancer cannot be used").await?;

    fixture.fleet.stop(0).await?;
    // Switch to a different fault, so that a second event proves that the restarted agent has
    // checked the balancer.
    set_faults(&fixture, Faults { throttle_calls: u32::MAX, ..Faults::default() });
    fixture.fleet.start(0)?;
    poll_until("the release still waits", async || {
        let events = run_ok(&fixture, &[0], "events --service web").await.ok()?;
        (events.matches("the balancer cannot be used").count() >= 2).then_some(())
    })
    .await?;
    assert_eq!(fixture.migration_count("release-1"), 0);

    set_faults(&fixture, Faults::default());
    let pushed = last_pushed(&fixture, 0).await?;
    fixture.wait_until_all_serve(&pushed.id).await.map(drop)
}
