//! Uploads of releases that only the client has. All test hosts share this machine's file system,
//! so the tests use the `sources` setting to stop hosts from reading the release directory
//! directly.

mod access;
mod checkouts;
mod faults;
mod prefetch;
mod repairs;
mod sharing;

use std::{fs, io::Read as _, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::{programs::Released, releases::Recipe};
use tests::{TestFleet, expect_exit, pack_release, policy, poll_until, run_ok};

const UPLOADS_ONLY: &str = "sources = ['upload']\n";

async fn start_fleet(mut fixture: TestFleet) -> Result<TestFleet> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let file = fixture.dir().join("policy.toml");
    fs::write(&file, "soak = '100ms'\nmax_unavailable = 3\nwave_soak = '0s'\n")?;
    run_ok(&fixture, &[0], &format!("policy set {} --service web", file.display())).await?;
    Ok(fixture)
}

async fn upload_only_fleet(hosts: usize) -> Result<TestFleet> {
    start_fleet(TestFleet::with_service_config(hosts, UPLOADS_ONLY).await?).await
}

/// A release with incompressible data.
fn release(fixture: &TestFleet, name: &str, megabytes: u64) -> Result<String> {
    let root = fixture.release(&Recipe::good(name))?;
    let mut random = fs::File::open("/dev/urandom")?.take(megabytes * 1_000_000);
    std::io::copy(&mut random, &mut fs::File::create(format!("{root}/data"))?)?;
    Ok(root)
}

async fn last_pushed(fixture: &TestFleet, agent: usize) -> Result<api::v1::Release> {
    fixture
        .history_at(agent)
        .await?
        .into_iter()
        .next()
        .and_then(|rollout| rollout.target)
        .context("missing rollout")
}

fn has_release(fixture: &TestFleet, host: usize, id: &str) -> bool {
    fixture.fleet.agents[host].state.join("releases").join(id).exists()
}

/// The size of each parcel that a host has received.
fn received_sizes(fixture: &TestFleet, host: usize) -> Result<Vec<u64>> {
    let log = fs::read_to_string(&fixture.fleet.agents[host].log)?;
    let lines = log.lines().filter(|line| line.contains("received a release from other hosts"));
    lines.map(|line| Ok(line.rsplit_once("bytes=").context("missing size")?.1.parse()?)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_are_replicated_and_incremental() -> Result<()> {
    let mut fixture = upload_only_fleet(4).await?;
    let root = release(&fixture, "release-1", 3)?;
    expect_exit(&fixture, &[], 0, &format!("push {root}/bin"), (5, "has no bin/serve")).await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {root} --no-upload"),
        (5, "outside service.web.sources"),
    )
    .await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {root}"),
        (0, "uploaded 4 of 4 files to h1 (3.0 MB)"),
    )
    .await?;
    let first = last_pushed(&fixture, 0).await?;
    assert!((0..4).filter(|host| has_release(&fixture, *host, &first.id)).count() >= 3);
    fixture.wait_until_all_serve(&first.id).await?;
    assert_eq!(fixture.migration_count("release-1"), 1);

    fs::write(format!("{root}/NAME"), "second")?;
    fs::remove_file(format!("{root}/bin/migrate"))?;
    expect_exit(
        &fixture,
        &[],
        1,
        &format!("push {root} --dry-run"),
        (0, "uploaded 1 of 3 files to h2"),
    )
    .await?;
    assert_eq!(last_pushed(&fixture, 0).await?, first);
    run_ok(&fixture, &[1], &format!("push {root} --wait")).await?;
    assert_eq!(fixture.served_releases().await?, vec![last_pushed(&fixture, 0).await?.id; 4]);
    let sizes = received_sizes(&fixture, 3)?;
    assert!(matches!(sizes[..], [whole, delta] if whole > 3_000_000 && delta < 1000), "{sizes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn files_are_uploaded_but_shared_directories_are_not() -> Result<()> {
    let fixture = start_fleet(TestFleet::new(2).await?).await?;
    let (root, zst) = pack_release(&fixture, "release-1").await?;
    let root = root.display().to_string();
    let gz = fixture.dir().join("release.tar.gz");
    let output = run_ok(&fixture, &[0], &format!("push {root} --wait")).await?;
    let first = last_pushed(&fixture, 0).await?;
    assert!(
        !output.contains("uploaded")
            && first.source == root
            && received_sizes(&fixture, 1)?.is_empty(),
        "{output}"
    );
    ensure!(Command::new("tar").arg("-czf").arg(&gz).args(["-C", &root, "."]).status()?.success());
    for archive in [zst, gz] {
        expect_exit(
            &fixture,
            &[],
            0,
            &format!("push {}", archive.display()),
            (0, "uploaded 0 of 4 files"),
        )
        .await?;
        assert_eq!(
            last_pushed(&fixture, 0).await?,
            first,
            "the same content should have the same id"
        );
    }
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {root}/NAME"),
        (5, "not a .tar.zst, a .tar.gz, a .tar or a Linux executable"),
    )
    .await?;
    run_ok(&fixture, &[0], &format!("push {root}/bin/serve --wait")).await?;
    let second = last_pushed(&fixture, 0).await?.id;
    assert!(second != first.id && fixture.served_releases().await? == [second.clone(), second]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn rollback_works_after_every_host_is_replaced() -> Result<()> {
    let mut fixture = upload_only_fleet(3).await?;
    let mut ids = Vec::new();
    for name in ["release-1", "release-2"] {
        let root = release(&fixture, name, 1)?;
        run_ok(&fixture, &[0], &format!("push {root} --wait")).await?;
        fs::remove_dir_all(root)?;
        ids.push(last_pushed(&fixture, 0).await?.id);
    }
    for old in 0..3 {
        let new = fixture.fleet.add_with_inventory(&[old, old + 1, old + 2])?;
        fixture.fleet.start(new)?;
        poll_until("the new host has both releases", async || {
            ids.iter().all(|id| has_release(&fixture, new, id)).then_some(())
        })
        .await?;
        fixture.wait_until_all_serve(&ids[1]).await?;
        fixture.fleet.destroy_host(old)?;
        let name = fixture.fleet.agents[old].host.clone();
        let remove = format!("hosts remove {name} --reason replaced --yes");
        poll_until("the old host is removed", async || {
            run_ok(&fixture, &[new], &remove).await.ok()
        })
        .await?;
        let is_replaced = |cluster: &api::v1::ClusterShowResponse| {
            cluster.voters.len() == 3 && cluster.voters.iter().all(|it| it.host != name)
        };
        poll_until("the old voter is replaced", async || {
            tests::cluster_show(&fixture, new).await.ok().filter(is_replaced)
        })
        .await?;
    }
    run_ok(&fixture, &[5], "rollback --wait").await?;
    fixture.wait_until_all_serve(&ids[0]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn queued_upload_is_replicated_immediately() -> Result<()> {
    let fixture = upload_only_fleet(2).await?;
    let slow = fixture.release(&Recipe { migrate_ms: 600_000, ..Recipe::good("release-1") })?;
    run_ok(&fixture, &[0], &format!("push {slow}")).await?;
    poll_until("the migration runs", async || {
        (fixture.migration_count("release-1") == 1).then_some(())
    })
    .await?;
    run_ok(&fixture, &[0], &format!("push {}", release(&fixture, "release-2", 1)?)).await?;
    assert_eq!(fixture.history_at(0).await?[0].phase_kind(), api::v1::RolloutWord::Queued);
    assert!(has_release(&fixture, 1, &last_pushed(&fixture, 0).await?.id));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn older_agent_disables_uploads_but_not_directories() -> Result<()> {
    let mut fixture = TestFleet::new(2).await?;
    // The older agent is the only voter, so the fleet level cannot rise before that agent has
    // enrolled.
    fixture.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    let fixture = start_fleet(fixture).await?;
    let root = release(&fixture, "release-1", 0)?;
    for agent in [0, 1] {
        expect_exit(
            &fixture,
            &[],
            agent,
            &format!("push {root}/bin/serve"),
            (5, "older than 0.3.0"),
        )
        .await?;
        run_ok(&fixture, &[agent], &format!("push {root} --wait")).await?;
    }
    assert_eq!(last_pushed(&fixture, 0).await?.source, root);
    let files = tests::FileServer::start().await?;
    let (_, archive) = pack_release(&fixture, "release-2").await?;
    let push = fixture.push(&files.put(Path::new(&archive))?, policy()).await?;
    assert_eq!(
        (fixture.watch(&push).wait_for_end().await?.exit_code, files.request_count()),
        (0, 2)
    );
    Ok(())
}
