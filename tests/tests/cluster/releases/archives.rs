//! Releases that hosts fetch as archives, from a web server.

use std::{fs, net::TcpListener, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{SERVICE, SERVICE_PORT},
    programs::Released,
};
use tests::{
    Files, TestFleet, Web, answer_at, by, client, exit_of, host, next_of, packed, policy, poll_until,
    run_cli, run_ok,
};

/// The release that users of the Terraform modules push first.
const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/examples/complete/hello");
/// How `terraform/service` declares its probe.
const PROBE: &str = r#"probe = { kind = "http", path = "/healthz" }"#;

#[tokio::test(flavor = "multi_thread")]
async fn download_resumes_and_keeps_the_release_id() -> Result<()> {
    let mut fixture = TestFleet::formed(3).await?;
    let (root, archive) = packed(&fixture, "release-1").await?;
    let away = fixture.dir().join("away");
    fs::rename(&root, &away)?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    files.truncate_responses(2);
    let push = fixture.push(&address, policy()).await?;
    let release = push.release.clone().context("missing release")?;
    assert_eq!(release.source, address);
    let ended = fixture.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.all_on(&release.id).await?;
    assert_eq!(fixture.answers().await?, vec![release.id.clone(); 3]);
    assert_eq!(
        (files.request_count(), files.range_responses()),
        (3, 2),
        "one host should download and resume"
    );

    let again = fixture.push(&away.display().to_string(), policy()).await?;
    ensure!(again.joined, "the same content should be the same release: {again:#?}");
    assert_eq!(fixture.migrations_of("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn missing_or_mismatched_archive_is_rejected() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    let (_, archive) = packed(&fixture, "release-1").await?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    let other = "0".repeat(64);
    for (pushed, words) in [
        (format!("{}/none-{other}.tar.zst", files.url()), "it answered 404: upload the archive"),
        (format!("{address} --sha256 {other}"), "the upload is incomplete, or it is a different archive"),
    ] {
        let (code, output) = run_cli(&fixture, &[0], &format!("push {pushed} --service web")).await?;
        ensure!(code == 5 && output.contains(words) && output.contains("next: "), "{code}: {output}");
    }
    assert_eq!(fixture.history_at(0).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn archive_of_a_stuck_directory_push_needs_abort() -> Result<()> {
    let mut fixture = TestFleet::new(3).await?;
    // Without an older agent, the host would get the release from the others.
    let asked = 0;
    let late = 2;
    fixture.fleet.agents[late].program = Some(Released::SECOND.agent()?);
    fixture.fleet.start_all()?;
    fixture.fleet.formed().await?;
    let (root, archive) = packed(&fixture, "release-1").await?;
    fixture.fleet.kill(late)?;
    fixture.wait_for_new_leader(late).await?;
    let stuck = fixture.push_at(asked, &root.display().to_string(), Some(policy())).await??;
    fs::remove_dir_all(root)?;
    fixture.fleet.start(late)?;
    let name = fixture.fleet.agents[late].host.clone();
    let lacks =
        |status: &v1::StatusResponse| host(status, &name).is_some_and(|host| host.stage_trouble.is_some());
    fixture.wait_at(asked, &format!("{name} has no such directory"), lacks).await?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    let refused = fixture
        .push_at(asked, &address, None)
        .await?
        .expect_err("the stuck rollout would not use the archive");
    assert_eq!(exit_of(&refused), Some(5), "{refused:?}");
    ensure!(next_of(&refused).is_some_and(|next| next.contains("abort")), "{refused:?}");
    let abort =
        v1::AbortRequest { service: SERVICE.into(), by: by("it is stuck"), leave: false, basis: None };
    client(fixture.fleet.agents[asked].address).await?.abort(abort).await?;
    let push = fixture.push_at(asked, &address, None).await??;
    ensure!(!push.joined && push.rollout != stuck.rollout, "{push:?}");
    assert_eq!(fixture.watch(&push).ended().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn channel_may_name_an_archive() -> Result<()> {
    let pointer = Web::start().await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", pointer.url());
    let mut fixture = TestFleet::with_service_config(3, &channel).await?;
    let (root, archive) = packed(&fixture, "release-1").await?;
    fs::remove_dir_all(root)?;
    let files = Files::start().await?;
    pointer.set_body(&files.put(&archive)?);
    fixture.fleet.start_all()?;
    fixture.fleet.formed().await?;
    let rollout = poll_until("the channel's release is rolled out", async || {
        let all = fixture.history_at(0).await.ok()?;
        all.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let target = rollout.await?.target.context("missing target")?;
    fixture.all_on(&target.id).await?;
    let late = fixture.fleet.add()?;
    fixture.fleet.start(late)?;
    let ip = fixture.fleet.agents[late].address.ip();
    poll_until("a new host serves it", async || answer_at(ip, SERVICE_PORT).await.ok()).await?;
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
        tests::skipped("the example needs python3");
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
    fixture.fleet.formed().await?;

    let output = run_ok(&fixture, &[], &format!("pack {HELLO} -o {}", fixture.dir().display())).await?;
    let files = Files::start().await?;
    let push = fixture.push(&files.put(Path::new(output.trim_end()))?, policy()).await?;
    let ended = fixture.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.all_on(&push.release.context("missing release")?.id).await?;
    assert_eq!(answer_at(ip, port).await?, fs::read_to_string(format!("{HELLO}/public/index.html"))?);
    Ok(())
}
