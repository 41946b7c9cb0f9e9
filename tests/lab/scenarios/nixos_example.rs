//! Runs the commands of the guide "NixOS on AWS" in a new repository. On a second day, the
//! builder's timer has run, Deployinator and nixpkgs have new releases, and every host is replaced
//! under load. Finally, the fleet moves to a third party's application with another health path.
//!
//! Taken from the example: its Terraform configuration, userdata, NixOS configuration, application,
//! smoke test, and workflows.
//!
//! Stand-ins: fakeaws for AWS, a mock for Terraform's provider, and an HTTP cache for the S3
//! bucket. `nixos/tests` stands in for NixOS, `tests/elixir/shop.nix` for nixpkgs' `mixRelease`, and
//! Debian's httpbin for that of nixpkgs. The scenario plays GitHub's runner, and launches the Auto
//! Scaling group's instances.

mod builder;
mod commands;
mod group;
mod guide;
mod kernel;
mod own_application;
mod repositories;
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
    commands::{Engineer, SMOKE_TEST_DEADLINE_SECS, Timing, Workflow},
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
    commands::install(lab)?;
    terraform::write_mocks(lab).await?;
    let engineer = Engineer::sign_in(lab).await?;
    let programs = userdata::create_package_dir(lab, "0.1.0")?;
    let nixpkgs = repositories::nixpkgs(lab, &programs, IMAGE_KERNEL)?;
    repositories::create(lab, &engineer, &nixpkgs).await?;

    let mut group = create_fleet(lab, &engineer).await?;
    let target_group = TerraformState::read(lab)?.target_group()?;
    let first_load = deploy_hello(lab, &engineer).await?;

    let [deploy_app, smoke_test] = guide::blocks("Run the smoke test")?;
    println!("{}", engineer.run(lab, &format!("exec 2>&1; {deploy_app}")).await?);
    assert_version(lab, &engineer, &group, "1.0.0", "missing").await?;
    let load = start_load(lab, 4);
    assert_no_failures("hello", first_load).await?;

    let smoke_test = format!("{} --yes --deadline {SMOKE_TEST_DEADLINE_SECS}", smoke_test.trim());
    let smoke_test = engineer.start(lab, &smoke_test);
    let report = group.maintain_during(lab, smoke_test).await?;
    report.lines().for_each(|line| println!("figures: smoke test: {line}"));
    group.wait_for_capacity(lab).await?;

    let builder = BuilderConfig::evaluate(lab).await?;
    let (workflow, first, timing) = deploy_from_github(lab, &engineer, &builder).await?;
    print_time("first merge", &group, &target_group, &timing);
    assert_version(lab, &engineer, &group, "2.0.0", "present").await?;

    // This release is uploaded, so it is in no cache.
    let upload = build(lab, "2.1.0")?;
    let push = format!("deployinator --fleet shop push {upload} --nix-key ~/shop.key --wait");
    engineer.run(lab, &push).await?;

    // The second day. The commit with the new pins is deployed before `system` has built it.
    builder.assert_warm_after_the_night(lab, &first).await?;
    move_pins(lab, &engineer, &repositories::nixpkgs(lab, &programs, NEW_KERNEL)?).await?;
    let last = build(lab, "2.2.0")?;
    let timing = workflow.deploy(lab, &last).await?;
    print_time("later merge", &group, &target_group, &timing);

    // A builder that has lost the system gets it from the cache.
    builder::collect_garbage(lab).await?;
    workflow.find_cli(lab, lab.dir()).await?;

    workflow.publish_system(lab).await?;
    replace_hosts(lab, &group).await?;
    assert_version(lab, &engineer, &group, "2.2.0", "present").await?;

    // No remaining host has ever run this release, and all hosts that received its upload are gone.
    engineer
        .run(lab, "deployinator --fleet shop rollback --service web --service worker --wait")
        .await?;
    assert_version(lab, &engineer, &group, "2.1.0", "present").await?;

    // httpbin takes no POST at `/`.
    let last_load = start_load(lab, 1);
    own_application::change_health_path(lab, &engineer, &mut group).await?;
    assert_no_failures("shop", load).await?;
    own_application::deploy_httpbin(lab, &engineer, &nixpkgs).await?;
    assert_no_failures("httpbin", last_load).await?;

    let counters = lab.cloud.counters(WEB).await?;
    ensure!(counters.failed() == 0, "the load balancer saw failures: {counters:?}");
    Ok(())
}

async fn create_fleet(lab: &mut Lab, engineer: &Engineer) -> Result<Group> {
    let [copy, install, apply, publish] = guide::blocks("Create the fleet")?;
    for block in [&copy.replace("URL", &repositories::upstream(lab)), install, apply] {
        engineer.run(lab, block).await?;
    }

    // `init.sh` can be repeated, and overwrites no edit.
    let init = copy.lines().last().context("missing init.sh")?;
    let script = format!(
        "{init}
        echo '# Mine.' >> main.tf
        if {init}; then exit 1; fi
        grep '# Mine.' main.tf"
    );
    engineer.run(lab, &script).await?;

    let terraform = TerraformState::read(lab)?;
    let permissions = terraform.host_permissions()?;
    lab.cloud.put_group(WEB, &terraform.target_group()?).await?;
    lab.cloud.allow(Some(&permissions.iter().map(String::as_str).collect::<Vec<_>>())).await?;
    lab.cloud.put_object("releases", "public-key", Vec::new()).await.context("create a bucket")?;

    // Hosts boot before their system is published, and complete the launch hook without a release.
    let group = Group::create(lab, &terraform).await?;
    let publication = engineer.start(lab, publish);
    group.maintain_during(lab, publication).await?;
    group.wait_for_capacity(lab).await?;
    for host in 0..lab.hosts.len() {
        kernel::assert_boots(lab, host, &[IMAGE_KERNEL]).await?;
    }
    Ok(group)
}

/// Deploys the first release and a bad one. Returns the load that has run since the first.
async fn deploy_hello(lab: &Lab, engineer: &Engineer) -> Result<Load> {
    let [deploy, visit] = guide::blocks("Deploy")?;
    println!("{}", engineer.run(lab, &format!("exec 2>&1; {deploy}")).await?);
    sleep(PROPAGATION).await;
    let page = engineer.run(lab, visit).await?;
    ensure!(page == "hello\n", "the site answers {page:?}");

    // BusyBox's server takes no POST.
    lab.cloud.reset(WEB).await?;
    let load = start_load(lab, 1);
    let [bad_release] = guide::blocks("Try a bad release")?;
    let output = engineer.run(lab, &format!("{} 2>&1 || echo exit $?", bad_release.trim())).await?;
    println!("{output}");
    ensure!(output.ends_with("exit 1\n"), "the first bad update should roll back");
    engineer.run(lab, "deployinator --fleet shop status --check").await?;
    Ok(load)
}

/// Returns the workflow, and the store path and timing of its first job.
async fn deploy_from_github(
    lab: &Lab,
    engineer: &Engineer,
    builder: &BuilderConfig,
) -> Result<(Workflow, String, Timing)> {
    let [create_builder, set_secret, add_workflows, watch] = guide::blocks("Deploy from GitHub")?;
    let userdata = TerraformState::read(lab)?.userdata()?;
    engineer.run(lab, create_builder).await?;
    ensure!(TerraformState::read(lab)?.userdata()? == userdata, "the hosts' settings changed");

    let too_early =
        "echo made-up | deployinator --fleet shop secrets set EARLY --service worker --stage 2>&1";
    let warning = engineer.run(lab, too_early).await?;
    ensure!(warning.contains("secrets grant --future-hosts --service worker"), "{warning}");
    println!("{}", engineer.run(lab, &format!("exec 2>&1; {set_secret}")).await?);

    engineer.run(lab, add_workflows).await?;
    let release = engineer.run(lab, "nix build ./app && readlink result").await?.trim().to_owned();
    let watcher = engineer.start(lab, watch);
    let workflow = Workflow::new(lab, builder).await?;
    let timing = workflow.deploy(lab, &release).await?;
    watcher.await??;
    Ok((workflow, release, timing))
}

/// Upgrades Deployinator and the system's nixpkgs, and pushes both commits.
async fn move_pins(lab: &Lab, engineer: &Engineer, nixpkgs: &str) -> Result<()> {
    let change = "# From the next release.";
    let commit = repositories::release_upstream(lab, engineer, change).await?;
    let [upgrade] = guide::blocks("Upgrade Deployinator")?;
    let upgrade = upgrade.replace("COMMIT", &commit);
    let (checkout, rest) = upgrade.split_at(upgrade.find("git add").context("missing git add")?);
    let refusal = engineer.run(lab, &format!("{checkout}! ./publish.sh system 2>&1")).await?;
    ensure!(refusal.contains("differs from its pin"), "{refusal}");
    engineer.run(lab, rest).await?;
    ensure!(TerraformState::read(lab)?.userdata()?.contains(change), "Terraform ignores the pin");

    let script = format!(
        "nix flake lock ./system --override-input nixpkgs {nixpkgs}
        git commit --all --message 'Update nixpkgs'
        git push origin HEAD:main"
    );
    engineer.run(lab, &script).await.map(drop)
}

async fn assert_no_failures(application: &str, load: Load) -> Result<()> {
    let totals = load.stop().await;
    println!(
        "figures: NixOS example, {application}: {} requests, {} failed",
        totals.requests, totals.failed
    );
    ensure!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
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
fn build(lab: &Lab, version: &str) -> Result<String> {
    let expression = format!("{ROOT}/tests/elixir/shop.nix");
    lab.builder.nix_build(&format!("{expression} --argstr version {version}"))
}

/// Every second worker sends POST requests. The applications have no slow routes.
fn start_load(lab: &Lab, short_workers: usize) -> Load {
    Load::start(LoadOptions {
        short_workers,
        long_workers: 0,
        upload_workers: 0,
        think_time: Duration::from_millis(50),
        ..LoadOptions::new(lab.frontends[WEB])
    })
}

/// Asserts that `status` shows both services running `version` on exactly the group's instances,
/// and that every target reports its secret as `secret`.
async fn assert_version(
    lab: &Lab,
    engineer: &Engineer,
    group: &Group,
    version: &str,
    secret: &str,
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
    let expected = format!("shop {version} secret={secret}\n");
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
