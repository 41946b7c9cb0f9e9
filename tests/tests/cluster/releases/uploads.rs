//! Releases that only the client has. All hosts share this machine's files, so `sources` keeps them from reading the directory.

mod access;
mod checkouts;
mod faults;
mod prefetch;
mod repairs;
mod sharing;

use std::{fs, io::Read as _, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use demo::{programs::Released, releases::Recipe};
use tests::{Stage, done, ends_with, packed, policy, within};

const UPLOADS_ONLY: &str = "sources = ['upload']\n";

async fn started(mut stage: Stage) -> Result<Stage> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let file = stage.dir().join("policy.toml");
    fs::write(&file, "soak = '100ms'\nmax_unavailable = 3\nwave_soak = '0s'\n")?;
    done(&stage, &[0], &format!("policy set {} --service web", file.display())).await?;
    Ok(stage)
}

async fn fleet(hosts: usize) -> Result<Stage> {
    started(Stage::set_with(hosts, UPLOADS_ONLY).await?).await
}

/// A release with incompressible data.
fn release(stage: &Stage, name: &str, megabytes: u64) -> Result<String> {
    let root = stage.release(&Recipe::good(name))?;
    let mut random = fs::File::open("/dev/urandom")?.take(megabytes * 1_000_000);
    std::io::copy(&mut random, &mut fs::File::create(format!("{root}/data"))?)?;
    Ok(root)
}

async fn last_pushed(stage: &Stage, at: usize) -> Result<api::v1::Release> {
    stage.history_at(at).await?.into_iter().next().and_then(|rollout| rollout.target).context("a rollout")
}

fn has(stage: &Stage, host: usize, id: &str) -> bool {
    stage.fleet.agents[host].state.join("releases").join(id).exists()
}

/// The size of each parcel that a host has received.
fn received(stage: &Stage, host: usize) -> Result<Vec<u64>> {
    let log = fs::read_to_string(&stage.fleet.agents[host].log)?;
    let lines = log.lines().filter(|line| line.contains("received a release from other hosts"));
    lines.map(|line| Ok(line.rsplit_once("bytes=").context("a size")?.1.parse()?)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_accepted_upload_is_on_three_hosts_and_the_next_one_sends_only_its_changes() -> Result<()> {
    let mut stage = fleet(4).await?;
    let root = release(&stage, "release-1", 3)?;
    ends_with(&stage, &[], 0, &format!("push {root}/bin"), (5, "has no bin/serve")).await?;
    ends_with(&stage, &[], 0, &format!("push {root} --no-upload"), (5, "outside service.web.sources"))
        .await?;
    ends_with(&stage, &[], 0, &format!("push {root}"), (0, "uploaded 4 of 4 files to h1 (3.0 MB)")).await?;
    let first = last_pushed(&stage, 0).await?;
    assert!((0..4).filter(|host| has(&stage, *host, &first.id)).count() >= 3);
    stage.all_on(&first.id).await?;
    assert_eq!(stage.migrations_of("release-1"), 1);

    fs::write(format!("{root}/NAME"), "second")?;
    fs::remove_file(format!("{root}/bin/migrate"))?;
    ends_with(&stage, &[], 1, &format!("push {root} --dry-run"), (0, "uploaded 1 of 3 files to h2")).await?;
    assert_eq!(last_pushed(&stage, 0).await?, first);
    done(&stage, &[1], &format!("push {root} --wait")).await?;
    assert_eq!(stage.answers().await?, vec![last_pushed(&stage, 0).await?.id; 4]);
    let sizes = received(&stage, 3)?;
    assert!(matches!(sizes[..], [whole, change] if 3_000_000 < whole && change < 1000), "{sizes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn local_archives_and_executables_are_uploaded_but_not_a_directory_that_the_hosts_have() -> Result<()> {
    let stage = started(Stage::set(2).await?).await?;
    let (root, zst) = packed(&stage, "release-1").await?;
    let root = root.display().to_string();
    let gz = stage.dir().join("release.tar.gz");
    let said = done(&stage, &[0], &format!("push {root} --wait")).await?;
    let first = last_pushed(&stage, 0).await?;
    assert!(!said.contains("uploaded") && first.source == root && received(&stage, 1)?.is_empty(), "{said}");
    ensure!(Command::new("tar").arg("-czf").arg(&gz).args(["-C", &root, "."]).status()?.success());
    for archive in [zst, gz] {
        ends_with(&stage, &[], 0, &format!("push {}", archive.display()), (0, "uploaded 0 of 4 files"))
            .await?;
        assert_eq!(last_pushed(&stage, 0).await?, first, "the same content has the same id");
    }
    ends_with(
        &stage,
        &[],
        0,
        &format!("push {root}/NAME"),
        (5, "not a .tar.zst, a .tar.gz, a .tar or a Linux executable"),
    )
    .await?;
    done(&stage, &[0], &format!("push {root}/bin/serve --wait")).await?;
    let second = last_pushed(&stage, 0).await?.id;
    assert!(second != first.id && stage.answers().await? == [second.clone(), second]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn a_rollback_works_after_the_source_is_deleted_and_every_host_is_replaced() -> Result<()> {
    let mut stage = fleet(3).await?;
    let mut ids = Vec::new();
    for name in ["release-1", "release-2"] {
        let root = release(&stage, name, 1)?;
        done(&stage, &[0], &format!("push {root} --wait")).await?;
        fs::remove_dir_all(root)?;
        ids.push(last_pushed(&stage, 0).await?.id);
    }
    for old in 0..3 {
        let new = stage.fleet.add_with_inventory(&[old, old + 1, old + 2])?;
        stage.fleet.start(new)?;
        within("the new host has both releases", async || {
            ids.iter().all(|id| has(&stage, new, id)).then_some(())
        })
        .await?;
        stage.all_on(&ids[1]).await?;
        stage.fleet.lose(old)?;
        let name = stage.fleet.agents[old].host.clone();
        let remove = format!("hosts remove {name} --reason replaced --yes");
        within("the old host is removed", async || done(&stage, &[new], &remove).await.ok()).await?;
        let is_replaced = |shown: &api::v1::ClusterShowResponse| {
            shown.voters.len() == 3 && shown.voters.iter().all(|it| it.host != name)
        };
        within("its vote is replaced", async || tests::show(&stage, new).await.ok().filter(is_replaced))
            .await?;
    }
    done(&stage, &[5], "rollback --wait").await?;
    stage.all_on(&ids[0]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_upload_that_is_queued_behind_a_migration_is_copied_at_once() -> Result<()> {
    let stage = fleet(2).await?;
    let slow = stage.release(&Recipe { migrate_ms: 600_000, ..Recipe::good("release-1") })?;
    done(&stage, &[0], &format!("push {slow}")).await?;
    within("the migration runs", async || (stage.migrations_of("release-1") == 1).then_some(())).await?;
    done(&stage, &[0], &format!("push {}", release(&stage, "release-2", 1)?)).await?;
    assert_eq!(stage.history_at(0).await?[0].phase_word(), api::v1::RolloutWord::Queued);
    assert!(has(&stage, 1, &last_pushed(&stage, 0).await?.id));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an older release"]
async fn a_fleet_with_an_older_agent_takes_directories_as_before_and_no_upload() -> Result<()> {
    let mut stage = Stage::set(2).await?;
    // The only voter, so that the level cannot rise before it has enrolled.
    stage.fleet.agents[0].program = Some(Released::SECOND.agent()?);
    let stage = started(stage).await?;
    let root = release(&stage, "release-1", 0)?;
    for at in [0, 1] {
        ends_with(&stage, &[], at, &format!("push {root}/bin/serve"), (5, "older than 0.3.0")).await?;
        done(&stage, &[at], &format!("push {root} --wait")).await?;
    }
    assert_eq!(last_pushed(&stage, 0).await?.source, root);
    let files = tests::Files::start().await?;
    let (_, archive) = packed(&stage, "release-2").await?;
    let push = stage.push(&files.put(Path::new(&archive))?, policy()).await?;
    assert_eq!((stage.watch(&push).ended().await?.exit_code, files.answered()), (0, 2));
    Ok(())
}
