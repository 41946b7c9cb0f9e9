//! Starts the images that `tests/released/record-image.sh` has recorded.

#[path = "../cluster/compatibility/released/recording.rs"]
mod recording;

use std::{env::consts::ARCH, fs, path::Path};

use anyhow::Result;
use demo::programs::Released;
use tests::{Stage, done, skipped, within};

use crate::fixture::{inside, sh};

tests::for_each_recording!(from level 4: a_recorded_image_starts_rolls_back_and_updates);

async fn a_recorded_image_starts_rolls_back_and_updates(release: Released) -> Result<()> {
    if ARCH != "x86_64" {
        skipped("the recorded images are for x86-64");
        return Ok(());
    }
    let archive =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("released").join(release.commit).join("image.tar.gz");
    let mut stage = Stage::plaintext(1).await?;
    let _turn = recording::restore(&mut stage, &archive).await?;
    let dir = stage.dir().display().to_string();
    // `restore` drops the owners of the files, but containers need them.
    sh(&format!("tar -xzf '{}' -C '{dir}' --same-owner --exclude current h1.state", archive.display()))?;
    let log = stage.fleet.agents[0].state.join("data/web/+data/log");
    let before = fs::read_to_string(&log)?;

    stage.fleet.start_all()?;
    within("the image has started", async || fs::read_to_string(&log).ok().filter(|it| *it != before))
        .await?;
    within("the service is healthy", async || done(&stage, &[0], "status --check").await.ok()).await?;
    done(&stage, &[0], "rollback --wait").await?;
    let output = done(&stage, &[0], &format!("push {dir}/pushed/image-3.tar --wait")).await?;
    assert!(output.contains("uploaded 1 of 2 layers"), "{output}");
    assert_eq!(
        inside(&stage, "cat /data/log").await?,
        format!("{before}start 2\nstart 1\nmigrate 3\nstart 3\n")
    );
    assert_eq!(inside(&stage, "echo $ORIGIN $(id -u) $PWD").await?, "image+entrypoint 1000 /app\n");
    // The agent must release its address before the turn ends.
    drop(stage);
    Ok(())
}
