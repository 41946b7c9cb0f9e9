//! On a full disk, the agent keeps working from its reserve.

use std::{
    fs::{self, File},
    io::Write as _,
    sync::Arc,
    thread,
    time::Duration,
};

use anyhow::Result;
use demo::releases::Recipe;
use tests::{Disk, Stage, answer, done, ends_with, policy, says, typed, with_own_mounts, within};

/// One host that serves its second release, with a secret. Also returns the first release's id.
async fn updated_host() -> Result<(Stage, Disk, String)> {
    let (stage, mut disks) = Stage::with_disks(1).await?;
    let first = served(&stage).await?;
    let secrets = stage.dir().join("prod.env");
    fs::write(&secrets, "TOKEN=on-a-full-disk")?;
    done(&stage, &[0], &format!("secrets import {} --service web --wait", secrets.display())).await?;
    stage.serve(&Recipe::good("release-2")).await?;
    Ok((stage, disks.remove(0), first))
}

async fn served(stage: &Stage) -> Result<String> {
    answer(stage.fleet.agents[0].address.ip()).await
}

fn reserve_bytes(stage: &Stage) -> Result<u64> {
    Ok(fs::metadata(stage.fleet.agents[0].state.join("disk-reserve/space"))?.len())
}

async fn reports_disk_and_rolls_back(stage: &mut Stage, first: &str) -> Result<()> {
    says(stage, "status", "has a full disk").await?;
    let state = stage.fleet.agents[0].state.display().to_string();
    ends_with(stage, &[], 0, "status --check", (1, &state)).await?;
    done(stage, &[0], "restart web --wait").await?;
    done(stage, &[0], "rollback --wait").await?;
    assert_eq!(served(stage).await?, first);
    assert_eq!(stage.fleet.ended(), None);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollback_works_while_freed_space_is_taken() -> Result<()> {
    with_own_mounts("faults_disk::reserve::rollback_works_while_freed_space_is_taken", || async {
        let (mut stage, mut disk, first) = updated_host().await?;
        let complete = reserve_bytes(&stage)?;
        let mut uploads = File::create(stage.fleet.agents[0].state.join("uploads"))?;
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
        reports_disk_and_rolls_back(&mut stage, &first).await?;
        stage.reboot(0)?;
        stage.all_on(&first).await?;
        let used = complete - reserve_bytes(&stage)?;
        println!("used {used} bytes of the reserve");
        assert!(used > 0 && used < complete / 2);

        let push = stage.push(&stage.release(&Recipe::good("release-3"))?, policy()).await?;
        says(&stage, "status", "of free space").await?;
        assert_eq!(served(&stage).await?, first);

        drop(running);
        application.join().expect("the thread does not panic");
        disk.mend()?;
        stage.watch(&push).ended().await?;
        assert_ne!(served(&stage).await?, first);
        within("the reserve is refilled", async || reserve_bytes(&stage).ok().filter(|it| *it == complete))
            .await?;
        let passes = async || typed(&stage, &[0], "status --check").await.ok().filter(|(code, _)| *code == 0);
        within("the check passes", passes).await.map(drop)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn rollback_works_without_free_inodes() -> Result<()> {
    with_own_mounts("faults_disk::reserve::rollback_works_without_free_inodes", || async {
        let (mut stage, disk, first) = updated_host().await?;
        disk.leave_room_for(0)?;
        reports_disk_and_rolls_back(&mut stage, &first).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn a_low_reserve_blocks_a_restart() -> Result<()> {
    with_own_mounts("faults_disk::reserve::a_low_reserve_blocks_a_restart", || async {
        let (mut stage, disks) = Stage::with_disks(1).await?;
        let before = stage.pids().await?;
        disks[0].fill()?;
        let space = stage.fleet.agents[0].state.join("disk-reserve/space");
        File::options().write(true).open(space)?.set_len(2 << 20)?;
        disks[0].fill()?;
        says(&stage, "status", "is full;").await?;
        let (code, output) = typed(&stage, &[0], "restart web --wait --timeout 10s").await?;
        assert!(code != 0 && output.contains("is full;"), "{code}: {output}");
        assert_eq!(stage.pids().await?, before);
        assert_eq!(stage.fleet.ended(), None);
        Ok(())
    })
    .await
}
