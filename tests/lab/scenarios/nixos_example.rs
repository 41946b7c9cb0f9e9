//! Follows the guide "NixOS on AWS" with `terraform/examples/nixos`. On a second day, the
//! builder's timer has run, nixpkgs has a new kernel, and every host is replaced under load.
//!
//! Taken from the example: its Terraform configuration, userdata, NixOS configuration, application,
//! smoke test, and workflows.
//!
//! Stand-ins: fakeaws for AWS, a mock for Terraform's provider, and an HTTP cache for the S3
//! bucket. `nixos/tests` stands in for NixOS, and `tests/elixir/shop.nix` for the application's
//! flake. The scenario plays GitHub's runner, and launches the Auto Scaling group's instances.

mod builder;
mod commands;
mod group;
mod kernel;
mod terraform;

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use demo::load::{Load, LoadOptions};
use fakeaws::{GroupOptions, Settings};
use serde_json::Value;
use tokio::time::sleep;

use self::{
    builder::BuilderConfig,
    commands::{Engineer, Timing, Workflow},
    group::Group,
    kernel::{BootLoader, IMAGE_KERNEL, NEW_KERNEL},
    terraform::TerraformState,
};
use super::{run_unbooted, userdata};
use crate::{
    fleet::{Lab, WEB},
    layout::Layout,
};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../terraform/examples/nixos");
/// The object that names the hosts' system.
const SYSTEM_CHANNEL: &str = "s3://releases/system";
/// How long the load balancer takes to admit a new target.
const ADMISSION: Duration = Duration::from_secs(10);
/// How long the load balancer's nodes lag behind its API, for new and deregistered targets.
const PROPAGATION: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn example_deploys_and_survives_host_replacement() -> Result<()> {
    let cloud = Settings { registration: ADMISSION, ..Settings::default() };
    run_unbooted(Layout { hosts: 0, cloud, ..Layout::default() }, follow_the_guide).await
}

async fn follow_the_guide(lab: &mut Lab) -> Result<()> {
    let terraform = TerraformState::apply(lab).await?;
    let target_group = terraform.target_group()?;
    lab.cloud.put_group(WEB, &target_group).await?;
    lab.cloud
        .allow(Some(&terraform.host_permissions()?.iter().map(String::as_str).collect::<Vec<_>>()))
        .await?;
    lab.cloud.put_object("releases", "public-key", Vec::new()).await.context("create a bucket")?;

    commands::install(lab)?;
    let builder = BuilderConfig::evaluate(lab).await?;
    let workflow = Workflow::new(lab, &builder).await?;
    let programs = userdata::create_package_dir(lab, "0.1.0")?;
    builder::lock_nixpkgs(lab, &programs, IMAGE_KERNEL).await?;
    let too_early = format!("{:?}", workflow.find_cli(lab, lab.dir()).await);
    ensure!(too_early.contains("Has the workflow 'system' run?"), "{too_early}");
    workflow.publish_system(lab).await?;
    let first = build(lab, "1.0.0", false)?;
    let update = build(lab, "1.0.1", false)?;
    let good = build(lab, "1.1.0", false)?;
    let bad = build(lab, "1.1.1", true)?;
    let last = build(lab, "1.2.0", false)?;

    // The launch hook completes without a release.
    let group = Group::create(lab, &terraform).await?;
    group.wait_for_capacity(lab).await?;
    for host in 0..lab.hosts.len() {
        kernel::assert_boots(lab, host, &[IMAGE_KERNEL]).await?;
    }
    let engineer = Engineer::sign_in(lab).await?;
    for line in [
        "deployinator fleets add shop --agent ec2-public:shop --tls aws",
        "deployinator --fleet shop secrets grant --future-hosts --service web --service worker",
        "echo made-up | deployinator --fleet shop secrets set SECRET_KEY_BASE --service web --service worker",
    ] {
        engineer.run(lab, line).await?;
    }
    workflow.deploy(lab, &first).await?;
    assert_version(lab, &engineer, &group, "1.0.0").await?;

    lab.cloud.reset(WEB).await?;
    let load = start_load(lab);
    let timing = workflow.deploy(lab, &update).await?;
    print_time("first update", &group, &target_group, &timing);
    assert_version(lab, &engineer, &group, "1.0.1").await?;

    // The smoke test uploads its releases, so they are in no cache.
    let smoke_test = engineer.start_smoke_test(lab, &terraform, &good, &bad)?;
    let report = group.maintain_during(lab, smoke_test).await?;
    report.lines().for_each(|line| println!("figures: smoke test: {line}"));
    group.wait_for_capacity(lab).await?;

    // The second day. The commit with the new lock file is deployed before `system` has built it.
    builder.assert_warm_after_the_night(lab, &first).await?;
    builder::lock_nixpkgs(lab, &programs, NEW_KERNEL).await?;
    let timing = workflow.deploy(lab, &last).await?;
    print_time("later update", &group, &target_group, &timing);

    // A builder that has lost the system gets it from the cache.
    builder::collect_garbage(lab).await?;
    workflow.find_cli(lab, lab.dir()).await?;

    workflow.publish_system(lab).await?;
    replace_hosts(lab, &group).await?;
    assert_version(lab, &engineer, &group, "1.2.0").await?;

    // No remaining host has ever run this release, and all hosts that received its upload are gone.
    engineer
        .run(lab, "deployinator --fleet shop rollback --service web --service worker --wait")
        .await?;
    assert_version(lab, &engineer, &group, "1.1.0").await?;

    let totals = load.stop().await;
    println!("figures: NixOS example: {} requests, {} failed", totals.requests, totals.failed);
    ensure!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    let counters = lab.cloud.counters(WEB).await?;
    ensure!(counters.failed() == 0, "the load balancer saw failures: {counters:?}");
    Ok(())
}

/// Replaces every host with one whose system has a newer kernel than its image.
async fn replace_hosts(lab: &mut Lab, group: &Group) -> Result<()> {
    let first = lab.hosts.len();
    let began = Instant::now();
    group.refresh(lab, &[BootLoader::Working, BootLoader::Stuck, BootLoader::Working]).await?;
    println!(
        "figures: NixOS example: {:.1} s to replace every host, with one reboot each",
        began.elapsed().as_secs_f64()
    );

    for (host, running) in (first..).zip([NEW_KERNEL, IMAGE_KERNEL, NEW_KERNEL]) {
        kernel::assert_boots(lab, host, &[IMAGE_KERNEL, running]).await?;
    }
    let warned = kernel::hosts_with_warning(lab);
    ensure!(warned == [first + 1], "only the stuck host should warn of its kernel: {warned:?}");
    Ok(())
}

/// Builds the application, and returns its unsigned store path.
fn build(lab: &Lab, version: &str, is_broken: bool) -> Result<String> {
    let expression = format!("{ROOT}/tests/elixir/shop.nix");
    lab.builder
        .nix_build(&format!("{expression} --argstr version {version} --arg broken {is_broken}"))
}

/// GET and POST requests. The application has no slow routes.
fn start_load(lab: &Lab) -> Load {
    Load::start(LoadOptions {
        short_workers: 4,
        long_workers: 0,
        upload_workers: 0,
        think_time: Duration::from_millis(50),
        ..LoadOptions::new(lab.frontends[WEB])
    })
}

/// Asserts that `status` shows both services running `version` on exactly the group's instances,
/// and that every target has the secret.
async fn assert_version(
    lab: &Lab,
    engineer: &Engineer,
    group: &Group,
    version: &str,
) -> Result<()> {
    let instances = group.in_service(lab).await?;
    let status = engineer.run(lab, "deployinator --fleet shop status --output json").await?;
    let status: Value = serde_json::from_str(&status).context("parse the status")?;
    for name in [WEB, "worker"] {
        let service = super::service(&status, name)?;
        let hosts = service["hosts"].as_array().context("missing hosts")?;
        let serving: BTreeSet<String> = hosts
            .iter()
            .filter(|host| host["availability"] == "in" && host["current"] == service["completed"])
            .filter_map(|host| host["host"].as_str().map(str::to_owned))
            .collect();
        let has_version = service["completed"].as_str().is_some_and(|id| id.ends_with(version));
        ensure!(
            has_version && serving == instances,
            "expected {version} on {instances:?}: {service:#}"
        );
    }

    // After exactly this lag, no answer may be wrong. Polling would accept a longer one.
    sleep(PROPAGATION).await;
    let expected = format!("shop {version} secret=present\n");
    // The load balancer uses round robin, but other requests interleave, so send enough to reach
    // every target.
    for _ in 0..instances.len() * 10 {
        let (_, body) = tests::http(lab.frontends[WEB], "GET /").await?;
        ensure!(body == expected, "expected {expected:?}, got {body:?}");
    }
    Ok(())
}

fn print_time(name: &str, group: &Group, target_group: &GroupOptions, timing: &Timing) {
    println!(
        "figures: NixOS example, {name}: {:.1} s from the published store path to done, with {} hosts, a drain of {} s, {} s of admission and {} s of propagation",
        timing.total.as_secs_f64(),
        group.size,
        target_group.deregistration_delay.as_secs(),
        ADMISSION.as_secs(),
        PROPAGATION.as_secs()
    );
    println!("figures:   {}", timing.parts);
}
