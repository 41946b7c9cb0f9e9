//! Releases that hosts fetch as archives, from a web server.

use std::{fs, net::TcpListener, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use api::v1;
use demo::{
    fleet::{SERVICE, SERVICE_PORT},
    programs::Released,
};
use tests::{
    Files, Stage, Web, answer_at, by, client, done, exit_of, host, next_of, packed, policy, typed, within,
};

/// The release that users of the Terraform modules push first.
const HELLO: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/examples/complete/hello");
/// How `terraform/service` declares its probe.
const PROBE: &str = r#"probe = { kind = "http", path = "/healthz" }"#;

#[tokio::test(flavor = "multi_thread")]
async fn an_archive_reaches_every_host_though_its_server_breaks_off_and_is_the_release_that_it_was_made_of()
-> Result<()> {
    let mut stage = Stage::formed(3).await?;
    let (root, archive) = packed(&stage, "release-1").await?;
    let away = stage.dir().join("away");
    fs::rename(&root, &away)?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    files.break_off(2);
    let push = stage.push(&address, policy()).await?;
    let release = push.release.clone().context("a release")?;
    assert_eq!(release.source, address);
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    stage.all_on(&release.id).await?;
    assert_eq!(stage.answers().await?, vec![release.id.clone(); 3]);
    assert_eq!((files.answered(), files.rests()), (3, 2), "one host fetches it, and goes on after a cut");

    let again = stage.push(&away.display().to_string(), policy()).await?;
    ensure!(again.joined, "the same content is another release: {again:#?}");
    assert_eq!(stage.migrations_of("release-1"), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn what_is_not_there_or_another_archive_is_rejected_with_the_way_out() -> Result<()> {
    let stage = Stage::formed(1).await?;
    let (_, archive) = packed(&stage, "release-1").await?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    let other = "0".repeat(64);
    for (pushed, words) in [
        (format!("{}/none-{other}.tar.zst", files.url()), "it answered 404: upload the archive"),
        (format!("{address} --sha256 {other}"), "the upload is incomplete, or it is a different archive"),
    ] {
        let (code, said) = typed(&stage, &[0], &format!("push {pushed} --service web")).await?;
        ensure!(code == 5 && said.contains(words) && said.contains("next: "), "{code}: {said}");
    }
    assert_eq!(stage.history_at(0).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn who_pushes_an_archive_of_what_is_stuck_as_a_directory_is_told_to_abort_that() -> Result<()> {
    let mut stage = Stage::set(3).await?;
    // Without an older agent, the host would get the release from the others.
    let asked = 0;
    let late = 2;
    stage.fleet.agents[late].program = Some(Released::SECOND.agent()?);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let (root, archive) = packed(&stage, "release-1").await?;
    stage.fleet.kill(late)?;
    stage.another_leads(late).await?;
    let stuck = stage.push_at(asked, &root.display().to_string(), Some(policy())).await??;
    fs::remove_dir_all(root)?;
    stage.fleet.start(late)?;
    let name = stage.fleet.agents[late].host.clone();
    let lacks =
        |status: &v1::StatusResponse| host(status, &name).is_some_and(|host| host.stage_trouble.is_some());
    stage.wait_at(asked, &format!("{name} has no such directory"), lacks).await?;
    let files = Files::start().await?;
    let address = files.put(&archive)?;
    let refused = stage.push_at(asked, &address, None).await?.expect_err("nobody would fetch it from there");
    assert_eq!(exit_of(&refused), Some(5), "{refused:?}");
    ensure!(next_of(&refused).is_some_and(|next| next.contains("abort")), "{refused:?}");
    let abort =
        v1::AbortRequest { service: SERVICE.into(), by: by("it is stuck"), leave: false, basis: None };
    client(stage.fleet.agents[asked].address).await?.abort(abort).await?;
    let push = stage.push_at(asked, &address, None).await??;
    ensure!(!push.joined && push.rollout != stuck.rollout, "{push:?}");
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_channel_may_name_an_archive() -> Result<()> {
    let pointer = Web::start().await?;
    let channel = format!("channel = {{ url = \"{}\", poll = \"200ms\" }}\n", pointer.url());
    let mut stage = Stage::set_with(3, &channel).await?;
    let (root, archive) = packed(&stage, "release-1").await?;
    fs::remove_dir_all(root)?;
    let files = Files::start().await?;
    pointer.say(&files.put(&archive)?);
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let rollout = within("what the channel says is rolled out", async || {
        let all = stage.history_at(0).await.ok()?;
        all.into_iter().find(|rollout| rollout.ended_ms.is_some())
    });
    let target = rollout.await?.target.context("a target")?;
    stage.all_on(&target.id).await?;
    let late = stage.fleet.add()?;
    stage.fleet.start(late)?;
    let ip = stage.fleet.agents[late].address.ip();
    within("a new host serves it", async || answer_at(ip, SERVICE_PORT).await.ok()).await?;
    assert_eq!(files.answered(), 1, "hosts pass the archive on");
    Ok(())
}

/// A port that is free at all addresses of this machine, and none that the kernel gives to connections.
fn free_port() -> Result<u16> {
    let first = 20_000 + u16::try_from(std::process::id() % 10_000)?;
    let is_free = |port: &u16| TcpListener::bind(("0.0.0.0", *port)).is_ok();
    (first..32_000).find(is_free).context("a free port")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Python"]
async fn the_release_of_the_terraform_example_is_packed_and_answers() -> Result<()> {
    let python = Command::new("python3").arg("--version").output();
    if !python.is_ok_and(|said| said.status.success()) {
        tests::skipped("the example needs python3");
        return Ok(());
    }
    let mut stage = Stage::headless(1, "")?;
    let port = free_port()?;
    let agent = &stage.fleet.agents[0];
    let ip = agent.address.ip();
    let text = fs::read_to_string(&agent.config)?;
    ensure!(text.contains(PROBE), "the service has another probe: {text}");
    // It listens at all addresses, and other fleets have the usual port at theirs.
    let text = text.replace(&format!("port = {SERVICE_PORT}\n"), &format!("port = {port}\n"));
    fs::write(&agent.config, text)?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;

    let said = done(&stage, &[], &format!("pack {HELLO} -o {}", stage.dir().display())).await?;
    let files = Files::start().await?;
    let push = stage.push(&files.put(Path::new(said.trim_end()))?, policy()).await?;
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    stage.all_on(&push.release.context("a release")?.id).await?;
    assert_eq!(answer_at(ip, port).await?, fs::read_to_string(format!("{HELLO}/public/index.html"))?);
    Ok(())
}
