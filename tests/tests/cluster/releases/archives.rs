//! Releases that hosts fetch as archives, from a web server.

use std::{fs, net::TcpListener, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{SERVICE, SERVICE_PORT},
    programs::Released,
};
use tests::{
    FileServer, TestFleet, WebServer, client, exit_code_of, host, next_step_of, pack_release,
    policy, poll_until, query_release_at, run_cli, run_ok, test_operator,
};

/// The release that users of the Terraform modules push first.
const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/examples/complete/hello");
/// How `terraform/service` declares its probe.
const PROBE: &str = r#"probe = { kind = "http", path = "/healthz" }"#;

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_and_keeps_the_release_id() -> Result<()> {
    let mut fixture = TestFleet::formed(3).await?;
    let (root, archive) = pack_release(&fixture, "release-1").await?;
    let moved_root = fixture.dir().join("away");
    fs::rename(&root, &moved_root)?;
    let files = FileServer::start().await?;
    let address = files.put(&archive)?;
    files.truncate_responses(2);
    let push = fixture.push(&address, policy()).await?;
    let release = push.release.clone().context("missing release")?;
    assert_eq!(release.source, address);
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&release.id).await?;
    assert_eq!(fixture.served_releases().await?, vec![release.id.clone(); 3]);
    assert_eq!(
        (files.request_count(), files.range_responses()),
        (3, 2),
        "one host should download and resume"
    );

    let again = fixture.push(&moved_root.display().to_string(), policy()).await?;
    ensure!(again.joined, "the same content should be the same release: {again:#?}");
    assert_eq!(fixture.migration_count("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn missing_or_mismatched_archive_is_rejected() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    let (_, archive) = pack_release(&fixture, "release-1").await?;
    let files = FileServer::start().await?;
    let address = files.put(&archive)?;
    let wrong_sha256 = "0".repeat(64);
    for (pushed, expected) in [
        (
            format!("{}/none-{wrong_sha256}.tar.zst", files.url()),
            "it answered 404: upload the archive",
        ),
        (
            format!("{address} --sha256 {wrong_sha256}"),
            "the upload is incomplete, or it is a different archive",
        ),
    ] {
        let (code, output) =
            run_cli(&fixture, &[0], &format!("push {pushed} --service web")).await?;
        ensure!(
            code == 5 && output.contains(expected) && output.contains("next: "),
            "{code}: {output}"
        );
    }
    assert_eq!(fixture.history_at(0).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn archive_of_a_stuck_directory_push_needs_abort() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    // The late host runs an older agent. A current agent would fetch the deleted directory from the
    // other hosts, and the rollout would not get stuck.
    let contacted = 0;
    let late_host = 2;
    fixture.fleet.agents[late_host].program = Some(Released::SECOND.agent()?);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let (root, archive) = pack_release(&fixture, "release-1").await?;
    fixture.fleet.kill(late_host)?;
    fixture.wait_for_new_leader(late_host).await?;
    let stuck = fixture.push_at(contacted, &root.display().to_string(), Some(policy())).await??;
    fs::remove_dir_all(root)?;
    fixture.fleet.start(late_host)?;
    let name = fixture.fleet.agents[late_host].host.clone();
    let has_staging_error = |status: &v1::StatusResponse| {
        host(status, &name).is_some_and(|host| host.stage_trouble.is_some())
    };
    fixture.wait_at(contacted, &format!("{name} has no such directory"), has_staging_error).await?;
    let files = FileServer::start().await?;
    let address = files.put(&archive)?;
    let refused = fixture
        .push_at(contacted, &address, None)
        .await?
        .expect_err("the stuck rollout would not use the archive");
    assert_eq!(exit_code_of(&refused), Some(5), "{refused:?}");
    ensure!(next_step_of(&refused).is_some_and(|next| next.contains("abort")), "{refused:?}");
    let abort = v1::AbortRequest {
        service: SERVICE.into(),
        by: test_operator("it is stuck"),
        leave: false,
        basis: None,
    };
    client(fixture.fleet.agents[contacted].address).await?.abort(abort).await?;
    let push = fixture.push_at(contacted, &address, None).await??;
    ensure!(!push.joined && push.rollout != stuck.rollout, "{push:?}");
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn channel_may_name_an_archive() -> Result<()> {
    let channel_server = WebServer::start().await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", channel_server.url());
    let mut fixture = TestFleet::with_service_config(3, &channel).await?;
    let (root, archive) = pack_release(&fixture, "release-1").await?;
    fs::remove_dir_all(root)?;
    let files = FileServer::start().await?;
    channel_server.set_body(&files.put(&archive)?);
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let rollout = poll_until("the channel's release is rolled out", async || {
        let history = fixture.history_at(0).await.ok()?;
        history.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let target = rollout.await?.target.context("missing target")?;
    fixture.wait_until_all_serve(&target.id).await?;
    let late_host = fixture.fleet.add()?;
    fixture.fleet.start(late_host)?;
    let ip = fixture.fleet.agents[late_host].address.ip();
    poll_until("a new host serves it", async || query_release_at(ip, SERVICE_PORT).await.ok())
        .await?;
    assert_eq!(files.request_count(), 1, "hosts should share the archive");
    Ok(())
}

/// A port that is free on all addresses, below the ephemeral range.
fn free_port() -> Result<u16> {
    let first = 20_000 + u16::try_from(std::process::id() % 10_000)?;
    let is_free = |port: &u16| TcpListener::bind(("0.0.0.0", *port)).is_ok();
    (first..32_000).find(is_free).context("no free port")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn terraform_example_packs_and_serves() -> Result<()> {
    let python = Command::new("python3").arg("--version").output();
    if !python.is_ok_and(|output| output.status.success()) {
        tests::report_skip("the example needs python3");
        return Ok(());
    }
    let mut fixture = TestFleet::headless(1, "")?;
    let port = free_port()?;
    let agent = &fixture.fleet.agents[0];
    let ip = agent.address.ip();
    let text = fs::read_to_string(&agent.config)?;
    ensure!(text.contains(PROBE), "the service has another probe: {text}");
    // The example listens on all addresses, so the usual port would clash with other test fleets.
    let text = text.replace(&format!("port = {SERVICE_PORT}\n"), &format!("port = {port}\n"));
    fs::write(&agent.config, text)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;

    let output =
        run_ok(&fixture, &[], &format!("pack {HELLO} -o {}", fixture.dir().display())).await?;
    let files = FileServer::start().await?;
    let push = fixture.push(&files.put(Path::new(output.trim_end()))?, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    assert_eq!(
        query_release_at(ip, port).await?,
        fs::read_to_string(format!("{HELLO}/public/index.html"))?
    );
    Ok(())
}
