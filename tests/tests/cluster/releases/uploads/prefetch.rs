//! Hosts fetch an upload while it is still running.

use std::fs;

use anyhow::{Context as _, Result};
use api::v1;
use tests::{OneDaemon, Stage, done, ends_with, within};
use tokio::net::TcpListener;

use super::{
    UPLOADS_ONLY,
    faults::{forward, push},
    fleet, has, last_pushed, received, release, started,
};

/// The size of an agent's transfers, which are files without a name.
fn spooled(stage: &Stage, host: usize) -> Result<u64> {
    let open = fs::read_dir(format!("/proc/{}/fd", stage.fleet.pid(host)?.as_raw_nonzero()))?.flatten();
    let unnamed = open
        .filter(|fd| fs::read_link(fd.path()).is_ok_and(|it| it.to_string_lossy().ends_with("(deleted)")));
    Ok(unnamed.filter_map(|fd| fs::metadata(fd.path()).ok()).map(|found| found.len()).sum())
}

/// Starts to push to the first host, and ends the command after half of the upload.
async fn upload_half(stage: &Stage, root: &str) -> Result<()> {
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = push(stage, root, &[proxy.local_addr()?])?;
    forward(&proxy, stage.fleet.agents[0].address, 3_000_000).await?;
    Ok(command.kill().await?)
}

async fn has_pieces(stage: &Stage, host: usize) -> Result<()> {
    within("the host has pieces", async || spooled(stage, host).ok().filter(|bytes| *bytes > 1_000_000))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pieces_reach_only_the_hosts_that_accept_uploads_and_are_not_fetched_again() -> Result<()> {
    let stage = Stage::set_with(4, UPLOADS_ONLY).await?;
    let daemon =
        |stage: &Stage, host: usize| OneDaemon::new(stage.agent_program(), &stage.fleet.agents[host].config);
    daemon(&stage, 2).replace(UPLOADS_ONLY, "sources = ['/srv/releases/']\n")?;
    let stage = started(stage).await?;
    daemon(&stage, 3).replace("[service.web]", "[service.api]")?;
    stage.fleet.signal(3, rustix::process::Signal::HUP)?;
    stage
        .wait_at(0, "h4 runs only api", |status| tests::web(status).is_some_and(|web| web.hosts.len() == 3))
        .await?;
    let root = release(&stage, "release-1", 6)?;
    upload_half(&stage, &root).await?;
    has_pieces(&stage, 1).await?;
    let log = fs::read_to_string(&stage.fleet.agents[0].log)?;
    let source = log.split('"').find(|word| word.starts_with("upload://")).context("an audit line")?;
    let push_unfinished =
        v1::PushRequest { service: "web".into(), source: source.into(), ..Default::default() };
    let mut client = tests::client(stage.fleet.agents[0].address).await?;
    let refused = client
        .push(v1::PushRequest { by: tests::by("test"), ..push_unfinished })
        .await
        .unwrap_err()
        .to_string();
    assert!(refused.contains("was not uploaded"), "{refused}");

    let _resumed = push(&stage, &root, &[stage.fleet.agents[0].address])?;
    let id = within("the push is recorded", async || last_pushed(&stage, 0).await.ok()).await?.id;
    within("the second host has staged it", async || has(&stage, 1, &id).then_some(())).await?;
    assert_eq!(received(&stage, 1)?.len(), 1);
    for host in [2, 3] {
        assert_eq!((spooled(&stage, host)?, received(&stage, host)?), (0, vec![]));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_abandoned_upload_does_not_hold_up_one_to_another_host() -> Result<()> {
    let stage = fleet(3).await?;
    let root = release(&stage, "release-1", 6)?;
    upload_half(&stage, &root).await?;
    has_pieces(&stage, 2).await?;
    ends_with(&stage, &[], 1, &format!("push {root} --wait"), (0, "files to h2")).await?;
    for agent in &stage.fleet.agents {
        let log = fs::read_to_string(&agent.log)?;
        assert!(!log.contains("no answer"), "{} waited for the first upload: {log}", agent.host);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_dry_run_reaches_no_other_host() -> Result<()> {
    let stage = fleet(2).await?;
    done(&stage, &[0], &format!("push {} --dry-run", release(&stage, "release-1", 6)?)).await?;
    done(&stage, &[0], &format!("push {} --wait", release(&stage, "release-2", 1)?)).await?;
    let sizes = received(&stage, 1)?;
    assert!(
        matches!(sizes[..], [bytes] if bytes < 2_000_000) && spooled(&stage, 1)? < 2_000_000,
        "{sizes:?}"
    );
    Ok(())
}
