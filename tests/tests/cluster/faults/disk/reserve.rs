//! On a full disk, the agent keeps working by using the disk space that it reserved earlier.

use std::{
    fs::{self, File},
    io::Write as _,
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::Result;
use demo::releases::Recipe;
use tests::{
    Disk, TestFleet, expect_exit, policy, poll_until, query_release, run_cli, run_ok,
    wait_for_output, with_own_mounts,
};

/// One host that serves its second release, with a secret. Also returns the first release's id.
async fn updated_host() -> Result<(TestFleet, Disk, String)> {
    let (fixture, mut disks) = TestFleet::with_disks(1).await?;
    let first = served_release(&fixture).await?;
    let secrets = fixture.dir().join("prod.env");
    fs::write(&secrets, "TOKEN=on-a-full-disk")?;
    run_ok(&fixture, &[0], &format!("secrets import {} --service web --wait", secrets.display()))
        .await?;
    fixture.serve(&Recipe::good("release-2")).await?;
    Ok((fixture, disks.remove(0), first))
}

async fn served_release(fixture: &TestFleet) -> Result<String> {
    query_release(fixture.fleet.agents[0].address.ip()).await
}

fn reserve_bytes(fixture: &TestFleet) -> Result<u64> {
    Ok(fs::metadata(fixture.fleet.agents[0].state.join("disk-reserve/space"))?.len())
}

async fn assert_full_disk_reported_and_rollback_works(
    fixture: &mut TestFleet,
    first: &str,
) -> Result<()> {
    wait_for_output(fixture, "status", "has a full disk").await?;
    let state = fixture.fleet.agents[0].state.display().to_string();
    expect_exit(fixture, &[], 0, "status --check", (1, &state)).await?;
    run_ok(fixture, &[0], "restart web --wait").await?;
    run_ok(fixture, &[0], "rollback --wait").await?;
    assert_eq!(served_release(fixture).await?, first);
    assert_eq!(fixture.fleet.first_exited(), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollback_works_while_freed_space_is_taken() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, mut disk, first) = updated_host().await?;
        let initial_bytes = reserve_bytes(&fixture)?;
        let mut uploads = File::create(fixture.fleet.agents[0].state.join("uploads"))?;
        disk.fill()?;
        let running = Arc::new(());
        let is_running = Arc::downgrade(&running);
        let application = thread::spawn(move || {
            while is_running.strong_count() > 0 {
                if uploads.write_all(&[0; 4096]).is_err() {
                    thread::sleep(Duration::from_micros(100));
                }
            }
        });
        assert_full_disk_reported_and_rollback_works(&mut fixture, &first).await?;
        fixture.reboot(0)?;
        fixture.wait_until_all_serve(&first).await?;
        let used = initial_bytes - reserve_bytes(&fixture)?;
        println!("used {used} bytes of the reserve");
        assert!(used > 0 && used < initial_bytes / 2);

        let push = fixture.push(&fixture.release(&Recipe::good("release-3"))?, policy()).await?;
        wait_for_output(&fixture, "status", "of free space").await?;
        assert_eq!(served_release(&fixture).await?, first);

        drop(running);
        application.join().expect("thread should not panic");
        disk.repair()?;
        fixture.watch(&push).wait_for_end().await?;
        assert_ne!(served_release(&fixture).await?, first);
        poll_until("the reserve is refilled", async || {
            reserve_bytes(&fixture).ok().filter(|it| *it == initial_bytes)
        })
        .await?;
        let passes = async || {
            run_cli(&fixture, &[0], "status --check").await.ok().filter(|(code, _)| *code == 0)
        };
        poll_until("the check passes", passes).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollback_works_without_free_inodes() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, disk, first) = updated_host().await?;
        disk.fill_inodes_leaving(0)?;
        assert_full_disk_reported_and_rollback_works(&mut fixture, &first).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn low_reserve_blocks_a_restart() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, disks) = TestFleet::with_disks(1).await?;
        let before = fixture.pids().await?;
        disks[0].fill()?;
        let space = fixture.fleet.agents[0].state.join("disk-reserve/space");
        File::options().write(true).open(space)?.set_len(2 << 20)?;
        disks[0].fill()?;
        wait_for_output(&fixture, "status", "is full;").await?;
        let (code, output) = run_cli(&fixture, &[0], "restart web --wait --timeout 10s").await?;
        assert!(code != 0 && output.contains("is full;"), "{code}: {output}");
        assert_eq!(fixture.pids().await?, before);
        assert_eq!(fixture.fleet.first_exited(), None);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn full_disk_does_not_quarantine_a_rollback_target() -> Result<()> {
    with_own_mounts(|| async {
        let (mut fixture, mut disks) = TestFleet::with_disks(1).await?;
        let cache = fixture.fleet.agents[0].state.join("application-cache");
        let prelude = format!("head -c 8000000 /dev/zero >> '{}' || exit 1", cache.display());
        fixture.serve(&Recipe { prelude, ..Recipe::good("writes") }).await?;
        let target = served_release(&fixture).await?;
        fixture.serve(&Recipe::good("release-3")).await?;

        disks[0].fill()?;
        wait_for_output(&fixture, "status", "has a full disk").await?;
        expect_exit(&fixture, &[], 0, "rollback --dry-run", (0, "has a full disk")).await?;
        expect_exit(&fixture, &[], 0, "rollback --wait", (3, "is full")).await?;

        disks[0].repair()?;
        run_ok(&fixture, &[0], "resume web").await?;
        fixture.wait_until_all_serve(&target).await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn push_that_fills_the_disk_is_rolled_back() -> Result<()> {
    with_own_mounts(|| async {
        let (fixture, _disks) = TestFleet::with_disks(1).await?;
        let first = served_release(&fixture).await?;
        let cache = fixture.fleet.agents[0].state.join("application-cache");
        let prelude =
            format!("cat /dev/zero > '{0}'; truncate -s -4M '{0}'; exit 1", cache.display());
        let release = fixture.release(&Recipe { prelude, ..Recipe::good("fills") })?;

        let push = format!("push {release} web --wait --timeout 60s");
        let output = expect_exit(&fixture, &[], 0, &push, (1, "disk is full")).await?;
        assert!(output.contains("next: free disk space on h1"), "{output}");
        assert_eq!(served_release(&fixture).await?, first);
        Ok(())
    })
    .await
}
