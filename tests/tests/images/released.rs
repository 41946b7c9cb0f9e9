//! Starts the images that `tests/released/record-image.sh` has recorded.

#[path = "../cluster/compatibility/released/recording.rs"]
mod recording;

use std::{env::consts::ARCH, fs, path::Path};

use anyhow::Result;
use demo::programs::Released;
use tests::{TestFleet, poll_until, report_skip, run_ok};

use crate::fixture::{run_in_image, sh};

tests::for_each_recording!(from level 4: recorded_image_starts_rolls_back_and_updates);

async fn recorded_image_starts_rolls_back_and_updates(release: Released) -> Result<()> {
    if ARCH != "x86_64" {
        report_skip("the recorded images are for x86-64");
        return Ok(());
    }
    let archive = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("released")
        .join(release.commit)
        .join("image.tar.gz");
    let mut fixture = TestFleet::plaintext(1).await?;
    let _lock = recording::restore(&mut fixture, &archive).await?;
    let dir = fixture.dir().display().to_string();
    // `restore` drops the owners of the files, but containers need them.
    sh(&format!(
        "tar -xzf '{}' -C '{dir}' --same-owner --exclude current h1.state",
        archive.display()
    ))?;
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
    // The agent must release its address before `_lock` is dropped.
    drop(fixture);
    Ok(())
}
