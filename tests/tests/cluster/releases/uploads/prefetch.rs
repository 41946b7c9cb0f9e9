//! Other hosts start to fetch a release while the client is still uploading it.

use std::fs;

use anyhow::{Context as _, Result};
use api::v1;
use tests::{AgentCommand, TestFleet, expect_exit, poll_until, run_ok};
use tokio::net::TcpListener;

use super::{
    UPLOADS_ONLY,
    faults::{forward, push},
    has_release, last_pushed, received_sizes, release, start_fleet, upload_only_fleet,
};

/// The total size of an agent's partial transfers, which it keeps in open, unlinked files.
fn spooled_bytes(fixture: &TestFleet, host: usize) -> Result<u64> {
    let open =
        fs::read_dir(format!("/proc/{}/fd", fixture.fleet.pid(host)?.as_raw_nonzero()))?.flatten();
    let unnamed = open.filter(|fd| {
        fs::read_link(fd.path()).is_ok_and(|it| it.to_string_lossy().ends_with("(deleted)"))
    });
    Ok(unnamed.filter_map(|fd| fs::metadata(fd.path()).ok()).map(|metadata| metadata.len()).sum())
}

/// Starts a push to the first host, and kills the CLI halfway through the upload.
async fn upload_half(fixture: &TestFleet, root: &str) -> Result<()> {
    let proxy = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = push(fixture, root, &[proxy.local_addr()?])?;
    forward(&proxy, fixture.fleet.agents[0].address, 3_000_000).await?;
    Ok(command.kill().await?)
}

async fn wait_for_partial_download(fixture: &TestFleet, host: usize) -> Result<()> {
    poll_until("the host has pieces", async || {
        spooled_bytes(fixture, host).ok().filter(|bytes| *bytes > 1_000_000)
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn only_eligible_hosts_prefetch_and_only_once() -> Result<()> {
    let fixture = TestFleet::with_service_config(4, UPLOADS_ONLY).await?;
    let daemon = |fixture: &TestFleet, host: usize| {
        AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[host].config)
    };
    daemon(&fixture, 2).replace(UPLOADS_ONLY, "sources = ['/srv/releases/']\n")?;
    let fixture = start_fleet(fixture).await?;
    daemon(&fixture, 3).replace("[service.web]", "[service.api]")?;
    fixture.fleet.signal(3, rustix::process::Signal::HUP)?;
    fixture
        .wait_at(0, "h4 runs only api", |status| {
            tests::web(status).is_some_and(|web| web.hosts.len() == 3)
        })
        .await?;
    let root = release(&fixture, "release-1", 6)?;
    upload_half(&fixture, &root).await?;
    wait_for_partial_download(&fixture, 1).await?;
    let log = fs::read_to_string(&fixture.fleet.agents[0].log)?;
    let source =
        log.split('"').find(|word| word.starts_with("upload://")).context("missing audit line")?;
    let push_unfinished =
        v1::PushRequest { service: "web".into(), source: source.into(), ..Default::default() };
    let mut client = tests::client(fixture.fleet.agents[0].address).await?;
    let request = v1::PushRequest { by: tests::test_operator("test"), ..push_unfinished };
    let refused = client.push(request).await.unwrap_err().to_string();
    assert!(refused.contains("was not uploaded"), "{refused}");

    let _resumed = push(&fixture, &root, &[fixture.fleet.agents[0].address])?;
    let id =
        poll_until("the push is recorded", async || last_pushed(&fixture, 0).await.ok()).await?.id;
    poll_until("the second host has staged it", async || {
        has_release(&fixture, 1, &id).then_some(())
    })
    .await?;
    assert_eq!(received_sizes(&fixture, 1)?.len(), 1);
    for host in [2, 3] {
        assert_eq!((spooled_bytes(&fixture, host)?, received_sizes(&fixture, host)?), (0, vec![]));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn abandoned_upload_does_not_block_another() -> Result<()> {
    let fixture = upload_only_fleet(3).await?;
    let root = release(&fixture, "release-1", 6)?;
    upload_half(&fixture, &root).await?;
    wait_for_partial_download(&fixture, 2).await?;
    expect_exit(&fixture, &[], 1, &format!("push {root} --wait"), (0, "files to h2")).await?;
    for agent in &fixture.fleet.agents {
        let log = fs::read_to_string(&agent.log)?;
        assert!(!log.contains("no answer"), "{} waited for the first upload: {log}", agent.host);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dry_run_upload_is_not_replicated() -> Result<()> {
    let fixture = upload_only_fleet(2).await?;
    run_ok(&fixture, &[0], &format!("push {} --dry-run", release(&fixture, "release-1", 6)?))
        .await?;
    run_ok(&fixture, &[0], &format!("push {} --wait", release(&fixture, "release-2", 1)?)).await?;
    let sizes = received_sizes(&fixture, 1)?;
    assert!(
        matches!(sizes[..], [bytes] if bytes < 2_000_000)
            && spooled_bytes(&fixture, 1)? < 2_000_000,
        "{sizes:?}"
    );
    Ok(())
}
