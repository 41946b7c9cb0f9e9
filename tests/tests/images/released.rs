//! Starts the images that `record-image.sh` and `record-shared.sh` in `tests/released` have
//! recorded.

#[path = "../cluster/compatibility/released/recording.rs"]
mod recording;

use std::{env::consts::ARCH, fs, path::Path};

use anyhow::Result;
use demo::programs::Released;
use tests::{TestFleet, poll_until, report_skip, run_ok};
use tokio::net::TcpListener;

use crate::fixture::{run_in_image, sh};

async fn restore(release: Released, archive: &str) -> Result<(TcpListener, TestFleet)> {
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(release.commit).join(archive);
    let mut fixture = TestFleet::plaintext(1).await?;
    let lock = recording::restore(&mut fixture, &archive).await?;
    // Containers need the owners of the files, so unpack those again, but keep the relocated links.
    let links = "--exclude current --exclude '.deployinator-shared/*'";
    let dir = fixture.dir().display();
    sh(&format!("tar -xzf '{}' -C '{dir}' --same-owner {links} h1.state", archive.display()))?;
    Ok((lock, fixture))
}

tests::for_each_recording!(from level 4: recorded_image_starts_rolls_back_and_updates);

async fn recorded_image_starts_rolls_back_and_updates(release: Released) -> Result<()> {
    if ARCH != "x86_64" {
        report_skip("the recorded images are for x86-64");
        return Ok(());
    }
    let (_lock, mut fixture) = restore(release, "image.tar.gz").await?;
    let dir = fixture.dir().display().to_string();
    let log = fixture.fleet.agents[0].state.join("data/web/+data/log");
    let before = fs::read_to_string(&log)?;

    fixture.fleet.start_all()?;
    poll_until("the image has started", async || {
        fs::read_to_string(&log).ok().filter(|it| *it != before)
    })
    .await?;
    poll_until("the service is healthy", async || {
        run_ok(&fixture, &[0], "status --check").await.ok()
    })
    .await?;
    run_ok(&fixture, &[0], "rollback --wait").await?;
    let output = run_ok(&fixture, &[0], &format!("push {dir}/pushed/image-3.tar --wait")).await?;
    assert!(output.contains("uploaded 1 of 2 layers"), "{output}");
    assert_eq!(
        run_in_image(&fixture, "cat /data/log").await?,
        format!("{before}start 2\nstart 1\nmigrate 3\nstart 3\n")
    );
    assert_eq!(
        run_in_image(&fixture, "echo $ORIGIN $(id -u) $PWD").await?,
        "image+entrypoint 1000 /app\n"
    );
    Ok(())
}

mod shared {
    use super::*;

    tests::for_each_recording!(from level 5: containers_keep_their_shared_folder_and_assets);

    async fn containers_keep_their_shared_folder_and_assets(release: Released) -> Result<()> {
        if ARCH != "x86_64" {
            report_skip("the recorded images are for x86-64");
            return Ok(());
        }
        let (_lock, mut fixture) = restore(release, "shared.tar.gz").await?;
        let log = fixture.fleet.agents[0].state.join("data/web/+data/log");
        let before = fs::read_to_string(&log)?;
        let wait_for_lines = async |lines: [&str; 2]| {
            poll_until(&format!("the services have appended {lines:?}"), async || {
                let text = fs::read_to_string(&log).ok()?;
                let added = text.strip_prefix(&before)?;
                lines.iter().all(|line| added.contains(line)).then_some(())
            })
            .await
        };

        fixture.fleet.start_all()?;
        wait_for_lines(["start 2", "work 2"]).await?;
        poll_until("the services are healthy", async || {
            run_ok(&fixture, &[0], "status --check").await.ok()
        })
        .await?;
        let image = fixture.dir().join("pushed/image-3.tar");
        run_ok(&fixture, &[0], &format!("push {} --wait", image.display())).await?;
        wait_for_lines(["start 3", "work 3"]).await?;
        assert_eq!(run_in_image(&fixture, "cat assets/*.js").await?, "1\n2\n3\n");
        Ok(())
    }
}
