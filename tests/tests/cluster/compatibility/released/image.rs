//! The host that `record-image.sh` recorded, without runc. The tests in `images/released.rs` do
//! start its containers.

use std::env::consts::ARCH;

use anyhow::{Context, Result};
use demo::programs::Released;
use tests::{report_skip, wait_for_output};

use super::{
    answers,
    cli::{self, expect, json},
    recording_path, restore_fleet,
};

tests::for_each_recording!(from level 4: images_keep_their_ids_and_layers);

async fn images_keep_their_ids_and_layers(release: Released) -> Result<()> {
    if ARCH != "x86_64" {
        report_skip("the recorded images are for x86-64");
        return Ok(());
    }
    let (_lock, mut fixture) = restore_fleet(release, "image.tar.gz", 1).await?;
    // Hide runc, so that no container starts even for root.
    fixture.fleet.agents[0].environment.push(("PATH".into(), "/nonexistent".into()));
    fixture.fleet.start_all()?;
    // Starting the service must fail at `failed_step`. The agent reaches that step only if it can
    // read the recorded image's settings, user and ids.
    let (failed_step, obstacle) = if rustix::process::geteuid().is_root() {
        ("prepare the container: runc", "runc is not installed")
    } else {
        ("data/web/+data: Operation not permitted", "images need an agent that runs as root")
    };
    wait_for_output(&fixture, "status", failed_step).await?;
    answers::compare(&fixture, &recording_path(release, "image-answers.txt"), || {
        cli::command(&fixture)
    })
    .await?;

    // Each push is refused, but only after the host has assembled and verified the image.
    expect(&fixture, "push pushed/image-2.tar --dry-run", (5, "uploaded 0 of 2 layers")).await?;
    expect(&fixture, "push pushed/image-3.tar --dry-run", (5, "uploaded 1 of 2 layers")).await?;
    let status = json(&fixture, "status").await?;
    for (source, field) in [
        ("--from-fleet released", "completed"),
        ("pushed/image-2.tar", "completed"),
        ("pushed/image-1.tar", "rollback_target"),
    ] {
        let id = status["services"][0][field].as_str().context("missing release")?;
        let refusal = format!("{id} to web: h1 cannot run this release: {obstacle}");
        expect(&fixture, &format!("push {source} --dry-run"), (5, &refusal)).await?;
    }
    Ok(())
}
