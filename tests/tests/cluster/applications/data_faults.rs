//! Saves and restores that get bad input, or are interrupted.

use std::{fs, os::unix::fs::symlink, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use api::v1::{self, data_response::Item, restore_data_request};
use rustix::process::Signal;
use tests::{
    AgentCommand, Disk, TestFleet, WAIT_TIMEOUT, expect_exit, poll_until, poll_with_timeout,
    run_ok, wait_for_output, with_own_mounts,
};
use tonic::{Streaming, codegen::tokio_stream};

type Transfer = Streaming<v1::DataResponse>;

const WORKER: &str = "[service.worker]\n";
/// More than the buffers between an agent and its caller hold.
const FILE_BYTES: usize = 12 << 20;

/// Runs `web` and `worker`, which share `storage`.
async fn start(mut fixture: TestFleet) -> Result<TestFleet> {
    configure(&fixture, "probe = { kind = \"http\", path = \"/healthz\" }", "")?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    fixture.set_policy("").await?;
    run_ok(&fixture, &[0], &format!("{} --wait", push_command(&fixture, 1000)?)).await?;
    fs::write(storage(&fixture).join("large"), vec![1; FILE_BYTES])?;
    Ok(fixture)
}

fn configure(fixture: &TestFleet, part: &str, with: &str) -> Result<()> {
    AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config).replace(part, with)
}

fn push_command(fixture: &TestFleet, seconds: u32) -> Result<String> {
    let root = fixture.dir().join(format!("release-{seconds}"));
    let keys =
        format!("command = ['sleep', '{seconds}']\npersistent = ['storage']\ndata = 'exclusive'\n");
    fs::create_dir(&root)?;
    fs::write(
        root.join("deployinator.toml"),
        format!("version = 1\n[service.web]\n{keys}{WORKER}{keys}"),
    )?;
    Ok(format!("push {} --policy {}", root.display(), fixture.dir().join("policy.toml").display()))
}

fn storage(fixture: &TestFleet) -> PathBuf {
    fixture.fleet.agents[0].state.join("data/web/storage").canonicalize().unwrap()
}

fn workspace_count(fixture: &TestFleet) -> usize {
    let entries = fs::read_dir(storage(fixture).join("..")).unwrap().flatten();
    entries.filter(|it| it.file_name().to_string_lossy().contains("-restore-")).count()
}

fn target() -> Option<v1::DataTarget> {
    Some(v1::DataTarget { service: "web".into(), host: String::new() })
}

/// Begins a save without a copy on the host, as a command line before 0.8.0 does.
pub(super) async fn save(fixture: &TestFleet) -> Result<Transfer> {
    let mut client = tests::client(fixture.fleet.addresses()[0].parse()?).await?;
    Ok(client
        .save_data(v1::SaveDataRequest { target: target(), ..Default::default() })
        .await?
        .into_inner())
}

/// Begins a save, and stops reading once the services are down.
async fn stalled_save(fixture: &TestFleet) -> Result<Transfer> {
    let mut transfer = save(fixture).await?;
    while let Some(Item::Step(_)) = transfer.message().await?.context("missing chunk")?.item {}
    wait_for_services(fixture, v1::Availability::Out).await?;
    Ok(transfer)
}

async fn restore(fixture: &TestFleet, archive: &[u8], stalls: bool) -> Result<Transfer> {
    use restore_data_request::Item::{Chunk, Start};
    use tokio_stream::StreamExt as _;
    let mut items = vec![Start(v1::RestoreStart { target: target(), empty: archive.is_empty() })];
    items.extend(archive.chunks(api::DATA_CHUNK_BYTES).map(|it| Chunk(it.to_vec())));
    let items = tokio_stream::iter(items).chain(tokio_stream::pending().take(stalls.into()));
    let mut client = tests::client(fixture.fleet.addresses()[0].parse()?).await?;
    Ok(client
        .restore_data(items.map(|it| v1::RestoreDataRequest { item: Some(it) }))
        .await?
        .into_inner())
}

async fn finish(mut transfer: Transfer) -> Result<(Vec<u8>, v1::DataDone)> {
    let mut archive = Vec::new();
    while let Some(message) = transfer.message().await? {
        match message.item {
            Some(Item::Chunk(bytes)) => archive.extend(bytes),
            Some(Item::Done(done)) => return Ok((archive, done)),
            _ => (),
        }
    }
    bail!("missing result")
}

async fn assert_fails(transfer: Transfer, cause: &str) {
    let error = finish(transfer).await.map(drop).expect_err(cause).to_string();
    assert!(error.contains(cause), "{error}");
}

async fn both_services_are(fixture: &TestFleet, wanted: v1::Availability) -> Option<()> {
    let services = fixture.fleet.status().await.ok()?.services;
    (services.iter().filter(|it| it.hosts[0].availability() == wanted).count() == 2).then_some(())
}

async fn wait_for_services(fixture: &TestFleet, wanted: v1::Availability) -> Result<()> {
    let description = format!("both services are {wanted:?}");
    poll_until(&description, async || both_services_are(fixture, wanted).await).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn interrupted_transfers_leave_the_services_running() -> Result<()> {
    let mut fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let abandoned = stalled_save(&fixture).await?;
    assert_fails(save(&fixture).await?, "another transfer").await;
    expect_exit(&fixture, &[], 0, "run --service worker --host h1 -- true", (5, "transfer"))
        .await?;
    drop(abandoned);
    wait_for_services(&fixture, v1::Availability::In).await?;

    let _killed = stalled_save(&fixture).await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    wait_for_services(&fixture, v1::Availability::In).await?;

    let (archive, _) = finish(save(&fixture).await?).await?;
    let _killed = restore(&fixture, &archive[..FILE_BYTES / 2], true).await?;
    poll_until("the draft exists", async || (workspace_count(&fixture) == 1).then_some(())).await?;
    fixture.fleet.kill(0)?;
    fixture.fleet.start(0)?;
    poll_until("the draft is gone", async || (workspace_count(&fixture) == 0).then_some(()))
        .await?;
    assert_eq!(fs::read(storage(&fixture).join("large"))?.len(), FILE_BYTES);
    wait_for_services(&fixture, v1::Availability::In).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn move_stays_stopped_even_if_it_asks_for_a_copy() -> Result<()> {
    let fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let mut client = tests::client(fixture.fleet.addresses()[0].parse()?).await?;
    let request =
        v1::SaveDataRequest { target: target(), keep_stopped: true, copy_first: true, live: false };
    let mut transfer = client.save_data(request).await?.into_inner();
    loop {
        match transfer.message().await?.context("missing result")?.item {
            Some(Item::Copy(_)) => bail!("a move has made a copy"),
            Some(Item::Done(_)) => break,
            _ => (),
        }
    }

    let events = run_ok(&fixture, &[0], "events web --details").await?;
    assert!(events.contains("move requested") && !events.contains("has ended"), "{events}");
    wait_for_services(&fixture, v1::Availability::Out).await?;
    drop(transfer);
    wait_for_services(&fixture, v1::Availability::In).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn stalled_reader_ends_the_save() -> Result<()> {
    let fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let transfer = stalled_save(&fixture).await?;
    let stall_timeout = Duration::from_mins(1);
    poll_with_timeout("the agent gives up", stall_timeout + WAIT_TIMEOUT, async || {
        both_services_are(&fixture, v1::Availability::In).await
    })
    .await?;
    assert_fails(transfer, "stalled").await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn undo_hint_names_every_service_of_the_folder() -> Result<()> {
    let fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let output = run_ok(&fixture, &[0], "data restore web --empty --yes").await?;
    for command in ["stop web", "stop worker", "start web", "start worker"] {
        assert!(output.contains(command), "{output}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn save_respects_admits_pushes_and_drains() -> Result<()> {
    let fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let transfer = stalled_save(&fixture).await?;
    run_ok(&fixture, &[0], "hosts admit h1 --service worker").await?;
    assert_fails(transfer, "was started").await;
    wait_for_services(&fixture, v1::Availability::In).await?;

    let transfer = stalled_save(&fixture).await?;
    let push = push_command(&fixture, 2000)?;
    run_ok(&fixture, &[0], &push).await?;
    finish(transfer).await?;
    run_ok(&fixture, &[0], &format!("{push} --wait")).await?;
    wait_for_services(&fixture, v1::Availability::In).await?;

    run_ok(&fixture, &[0], "hosts drain h1 --service web").await?;
    finish(save(&fixture).await?).await?;
    let status = fixture.fleet.status().await?;
    assert!(tests::host(&status, "h1").context("missing host")?.parked.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn refused_restore_changes_nothing() -> Result<()> {
    with_own_mounts(async || {
        let fixture = TestFleet::headless(1, WORKER)?;
        let disk = Disk::mount_for(&fixture.fleet.agents[0])?;
        let mut fixture = start(fixture).await?;
        let (archive, _) = finish(save(&fixture).await?).await?;
        let folder = storage(&fixture);
        fs::write(folder.join("newer"), "")?;
        wait_for_services(&fixture, v1::Availability::In).await?;
        let pids = fixture.pids().await?;

        let escaping = ociimage::fake::Layer::default()
            .link("web/storage/up", &fixture.dir().display().to_string())
            .file("web/storage/up/escaped", 0o644, "")
            .finish();
        assert_fails(restore(&fixture, &escaping, false).await?, "outside its folder").await;
        assert_fails(
            restore(&fixture, &archive[..archive.len() - 1024], false).await?,
            "truncated",
        )
        .await;
        assert!(Command::new("mount").arg("--bind").args([&folder, &folder]).status()?.success());
        assert_fails(restore(&fixture, &archive, false).await?, "mount point").await;
        assert!(Command::new("umount").arg(&folder).status()?.success());
        disk.fill_leaving(70 << 20)?;
        assert_fails(restore(&fixture, &archive, false).await?, "disk is too full").await;

        assert_eq!(workspace_count(&fixture), 0);
        assert!(folder.join("newer").exists() && !fixture.dir().join("escaped").exists());
        assert_eq!(fixture.pids().await?, pids);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn empty_restore_keeps_an_administrators_link() -> Result<()> {
    let fixture = start(TestFleet::headless(1, WORKER)?).await?;
    let link = storage(&fixture);
    let elsewhere = fixture.dir().join("elsewhere");
    fs::rename(&link, &elsewhere)?;
    symlink(&elsewhere, &link)?;

    let (_, done) = finish(restore(&fixture, &[], false).await?).await?;
    assert!(link.is_symlink() && fs::read_dir(elsewhere)?.count() == 0);
    assert!(PathBuf::from(&done.kept[0]).join("large").exists());
    wait_for_services(&fixture, v1::Availability::In).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn transfers_need_run_in_every_sharing_service() -> Result<()> {
    let people =
        "[people]\nci.role = 'deployer'\nbob = { role = 'operator', services = ['web'] }\n";
    let fixture = start(TestFleet::headless(1, &format!("{WORKER}{people}"))?).await?;
    let saving =
        format!("data save --service web --yes --to {}", fixture.dir().join("saved.tar").display());
    for name in ["ci", "bob"] {
        let person = fixture.person(name)?;
        for command in [&saving, "data restore --service web --yes --empty"] {
            expect_exit(&fixture, &person, 0, command, (5, "needs operator")).await?;
        }
    }

    configure(&fixture, WORKER, &format!("{WORKER}run = false\n"))?;
    fixture.fleet.signal(0, Signal::HUP)?;
    wait_for_output(&fixture, "run --service worker -- true", "disabled").await?;
    for refused in [save(&fixture).await, restore(&fixture, &[], false).await] {
        assert!(refused.is_err_and(|error| error.to_string().contains("disabled")));
    }
    Ok(())
}
