//! The guide's last steps: a serving fleet gets another `health_path` and `manifest = true`, and
//! then an application that answers only the new path.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::time::sleep;

use super::{
    PROPAGATION, assert_version, commands::Engineer, group::Group, guide, kernel::BootLoader,
    terraform::TerraformState,
};
use crate::fleet::{Lab, WEB};

const HEADING: &str = "Use your own application";
const OLD_PATH: &str = "/up";
const NEW_PATH: &str = "/status/200";
/// fakeaws has no instance refresh, so [`Group`] plays it.
const START_REFRESH: &str =
    "aws autoscaling start-instance-refresh --auto-scaling-group-name shop\n";
const NIXPKGS: &str = "github:NixOS/nixpkgs/nixos-26.11";

/// Deploys a release that answers both paths, applies the new inputs, and replaces the hosts.
pub(super) async fn change_health_path(
    lab: &mut Lab,
    engineer: &Engineer,
    group: &mut Group,
) -> Result<()> {
    let [answer_both, change_inputs, _, _] = guide::blocks(HEADING)?;
    assert_status(lab, NEW_PATH, 404).await?;
    engineer.run(lab, answer_both).await?;

    let apply = change_inputs.strip_suffix(START_REFRESH).context("missing instance refresh")?;
    engineer.run(lab, apply).await?;
    let terraform = TerraformState::read(lab)?;
    let target_group = terraform.target_group()?;
    ensure!(target_group.health_path == NEW_PATH, "the check is {}", target_group.health_path);
    ensure!(!terraform.userdata()?.contains("probe = "), "hosts override the release's probe");
    lab.cloud.put_group(WEB, &target_group).await?;
    group.update_launch_template(&terraform)?;

    // A load balancer uses its targets anyway if all are unhealthy, so the load would not notice.
    // No target may change within the time that the new check needs to fail.
    sleep(target_group.health_interval * (target_group.unhealthy_threshold + 1)).await;
    let targets = lab.cloud.targets(WEB).await?;
    let healthy = targets.iter().filter(|target| target.state == "healthy").count();
    ensure!(healthy == group.size, "old hosts fail the new check: {targets:?}");

    group.refresh(lab, &vec![BootLoader::Working; group.size]).await?;
    assert_version(lab, engineer, group, "2.0.0", "present").await
}

/// Replaces the example's application with httpbin.
pub(super) async fn deploy_httpbin(lab: &Lab, engineer: &Engineer, nixpkgs: &str) -> Result<()> {
    let [_, _, write_files, deploy] = guide::blocks(HEADING)?;
    ensure!(write_files.contains(NIXPKGS), "the guide's flake names another nixpkgs");
    engineer.run(lab, &write_files.replace(NIXPKGS, nixpkgs)).await?;

    let (deploy, visit) = deploy.split_at(deploy.find("curl").context("missing curl")?);
    println!("{}", engineer.run(lab, &format!("exec 2>&1; {deploy}")).await?);
    sleep(PROPAGATION).await;
    let page = engineer.run(lab, visit).await?;
    let echo: Value = serde_json::from_str(&page).with_context(|| format!("parse {page:?}"))?;
    let agent = echo["headers"]["User-Agent"].as_str().unwrap_or_default();
    ensure!(agent.starts_with("curl/"), "httpbin should echo the request: {page}");

    assert_status(lab, NEW_PATH, 200).await?;
    assert_status(lab, OLD_PATH, 404).await?;
    engineer.run(lab, "deployinator --fleet shop status --check").await.map(drop)
}

async fn assert_status(lab: &Lab, path: &str, expected: u16) -> Result<()> {
    let (status, body) = tests::http(lab.frontends[WEB], &format!("GET {path}")).await?;
    ensure!(status == expected, "{path} answers {status}, not {expected}: {body}");
    Ok(())
}
