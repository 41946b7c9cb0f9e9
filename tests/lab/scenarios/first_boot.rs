//! A new fleet deploys from its channel in S3, without a push.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use serde_json::Value;

use super::{run_unbooted, wait_for_release};
use crate::{
    fleet::{Lab, WEB},
    layout::{Layout, ServiceConfig},
    traffic::Traffic,
};

const BUCKET: &str = "releases";
const KEY: &str = "web/stable";

/// Builds, signs and publishes a release, and updates the channel, as a CI job does.
async fn publish(lab: &Lab, name: &str) -> Result<()> {
    let path = lab.release(&Recipe::good(name))?;
    let pointer = format!(
        r#"{{"path": "{path}", "git_rev": "{name}", "run": "https://ci.example.com/{name}"}}"#
    );
    lab.cloud.put_object(BUCKET, KEY, pointer.into_bytes()).await.context("update the channel")?;
    Ok(())
}

/// The rollouts, newest first.
pub(super) async fn history(lab: &Lab) -> Result<Vec<Value>> {
    let output = lab.run_cli(&["history", "--service", WEB, "--output", "json"]).await?;
    let page: Value = serde_json::from_slice(&output.stdout).context("read the history")?;
    page["rollouts"].as_array().cloned().context("missing rollouts")
}

#[tokio::test(flavor = "multi_thread")]
async fn new_fleet_deploys_from_its_channel() -> Result<()> {
    let mut layout = Layout::default();
    let channel = format!("channel = {{ url = \"s3://{BUCKET}/{KEY}\", poll = \"2s\" }}\n");
    layout.services = layout
        .services
        .into_iter()
        .map(|web| ServiceConfig { extra_config: channel.clone(), ..web })
        .collect();
    run_unbooted(layout, boot_and_roll).await
}

async fn boot_and_roll(lab: &mut Lab) -> Result<()> {
    publish(lab, "release-1").await?;
    let began = Instant::now();
    let hosts = lab.hosts.len();
    for host in 0..hosts {
        lab.boot(host)?;
    }
    wait_for_release(lab, "release-1").await?;
    println!(
        "figures: first boot: {hosts} hosts, {:.1} s from switched on to in service",
        began.elapsed().as_secs_f64()
    );
    let healthy =
        lab.cloud.targets(WEB).await?.iter().filter(|target| target.state == "healthy").count();
    ensure!(healthy == hosts, "{healthy} of {hosts} are healthy");
    ensure!(
        lab.builder.migration_count() == 1,
        "bin/migrate was run {} times",
        lab.builder.migration_count()
    );
    let rollouts = history(lab).await?;
    ensure!(rollouts.len() == 1, "expected one rollout for all hosts: {rollouts:#?}");
    let by = &rollouts[0]["by"]["name"];
    let ci_run = &rollouts[0]["provenance"]["ci_run"];
    ensure!(
        *by == format!("channel s3://{BUCKET}/{KEY}")
            && ci_run == "https://ci.example.com/release-1",
        "{rollouts:#?}"
    );

    // The next release also comes from the channel, under load.
    let traffic = Traffic::start(lab).await?;
    let began = Instant::now();
    publish(lab, "release-2").await?;
    wait_for_release(lab, "release-2").await?;
    traffic.assert_no_outage(lab, "by the channel", hosts - 1, began.elapsed()).await?;
    ensure!(history(lab).await?.len() == 2, "expected one rollout for each channel update");
    Ok(())
}
