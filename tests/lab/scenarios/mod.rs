//! The scenarios, and the steps that they share.

mod api_faults;
mod archives;
mod aws_identity;
mod bad_releases;
mod beside;
mod cloud_hosts;
mod control;
mod first_boot;
mod frameworks;
mod good_releases;
mod https;
mod images;
mod lifecycle;
mod lost_hosts;
mod network_balancer;
mod nixos_example;
mod partitions;
mod power_loss;
mod push_times;
mod real_systemd;
mod replaced_hosts;
mod runner;
mod scale_in;
mod setup;
mod shared_budget;
mod small_fleets;
mod system;
mod tutorial;
mod two_services;
mod upgrades;
mod userdata;

use std::{cell::Cell, time::Duration};

use anyhow::{Context, Result, ensure};
use demo::{failure::panics, releases::Recipe};
use serde_json::Value;

use crate::{
    fleet::{Lab, WEB, instance_id},
    layout::Layout,
};

/// Short waits, one slot.
const POLICY: &str =
    "max_unavailable = 1\ncanary = 1\nsoak = \"1s\"\n[deadlines]\nhealthy = \"10s\"\n";
/// The soak time of [`POLICY`] and [`TWO_SLOTS`].
const SOAK: Duration = Duration::from_secs(1);
/// Short waits, two slots.
const TWO_SLOTS: &str =
    "max_unavailable = 2\ncanary = 1\nsoak = \"1s\"\n[deadlines]\nhealthy = \"10s\"\n";
/// Deploys a fixture's initial release to all hosts at once, to save time. Normal first rollouts
/// are tested in `userdata` and `first_boot`. The soak gives the balancer time to see the new
/// targets.
const ALL_AT_ONCE: &str =
    "max_unavailable = 9\ncanary = 9\nsoak = \"2s\"\n[deadlines]\nhealthy = \"30s\"\n";

/// Runs a scenario on five hosts that serve release 1. Prints the agents' logs if it fails.
async fn run_scenario(scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>) -> Result<()> {
    run_with_layout(Layout::default(), scenario).await
}

/// Like [`run_scenario`], with a custom layout whose first service serves release 1.
async fn run_with_layout(
    layout: Layout,
    scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>,
) -> Result<()> {
    run_unbooted(layout, async |lab: &mut Lab| {
        lab.form_cluster().await?;
        let first = lab.release(&Recipe::good("release-1"))?;
        push_expecting(lab, &first, ALL_AT_ONCE, 0).await?;
        run_ok(
            lab,
            &["policy", "set", &lab.policy(POLICY)?.display().to_string(), "--service", WEB],
        )
        .await?;
        scenario(lab).await
    })
    .await
}

/// Like [`run_with_layout`], but all hosts are still off.
async fn run_unbooted(
    layout: Layout,
    scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>,
) -> Result<()> {
    let mut lab = Lab::new(layout).await?;
    let outcome = scenario(&mut lab).await;
    if outcome.is_err() {
        eprintln!("{}", lab.logs());
        // The logs do not say why a rollout waits.
        for query in ["events", "status"] {
            if let Ok(output) = lab.run_cli(&[query]).await {
                eprintln!("{}", String::from_utf8_lossy(&output.stdout));
            }
        }
    }
    let panics: Vec<_> =
        lab.hosts.iter().flat_map(|it| panics(&it.log(), &it.disk.join("state"))).collect();
    ensure!(panics.is_empty(), "{}", panics.join("\n"));
    outcome
}

/// Pushes a release, checks the exit code, and returns the output.
async fn push_expecting(lab: &Lab, path: &str, policy: &str, code: i32) -> Result<String> {
    let (actual, output) = lab.push(path, policy).await?;
    ensure!(actual == code, "the push of {path} exited with {actual} instead of {code}: {output}");
    Ok(output)
}

/// Pushes without waiting for the rollout.
async fn start_rollout(lab: &Lab, name: &str) -> Result<()> {
    start_rollout_on(lab, WEB, &Recipe { start_ms: 1_500, ..Recipe::good(name) }, POLICY).await
}

/// Pushes to this service without waiting for the rollout.
async fn start_rollout_on(lab: &Lab, service: &str, recipe: &Recipe, policy: &str) -> Result<()> {
    let path = lab.release(recipe)?;
    let policy = lab.policy(policy)?.display().to_string();
    let output = lab.run_cli(&["push", &path, "--service", service, "--policy", &policy]).await?;
    ensure!(output.status.success(), "push: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// A service's entry in the status.
fn service<'a>(status: &'a Value, name: &str) -> Result<&'a Value> {
    let services = status["services"].as_array().context("missing services")?;
    services
        .iter()
        .find(|service| service["service"] == name)
        .with_context(|| format!("no service {name}"))
}

/// Whether the fleet counts this host as one of the service's.
async fn has_host(lab: &Lab, id: &str) -> Result<bool> {
    let status = lab.status().await?;
    let hosts = service(&status, WEB)?["hosts"].as_array().context("missing hosts")?;
    Ok(hosts.iter().any(|host| host["host"] == id))
}

/// Waits for a host whose change is in one of these phases, and returns its index.
async fn wait_for_phase(lab: &Lab, phases: &[&str]) -> Result<usize> {
    let index = Cell::new(None);
    lab.wait(&format!("a host that is {}", phases.join(" or ")), async |lab: &Lab| {
        let status = lab.status().await?;
        let hosts = service(&status, WEB)?["hosts"].as_array().context("missing hosts")?;
        let in_phase = |host: &Value| {
            host["change"]["phase"].as_str().is_some_and(|phase| phases.contains(&phase))
        };
        index.set(hosts.iter().position(in_phase));
        Ok(index.get().is_some())
    })
    .await?;
    index.get().context("no host found")
}

/// Waits for a host that holds a rollout slot, and returns its index.
async fn wait_for_holder(lab: &Lab) -> Result<usize> {
    wait_for_phase(lab, &["draining", "stopping", "starting", "probing", "joining", "soaking"])
        .await
}

/// Waits until all hosts of the first service run a release and are in service.
async fn wait_for_release(lab: &Lab, release: &str) -> Result<()> {
    wait_for_release_on(lab, WEB, release).await
}

/// Waits until all hosts of a service run a release and are in service.
async fn wait_for_release_on(lab: &Lab, name: &str, release: &str) -> Result<()> {
    lab.wait(&format!("{release} everywhere"), async |lab: &Lab| {
        let status = lab.status().await?;
        let web = service(&status, name)?;
        let done = web["active"].is_null()
            && web["completed"].as_str().is_some_and(|id| id.contains(release));
        let hosts = web["hosts"].as_array().context("missing hosts")?;
        Ok(done
            && hosts
                .iter()
                .all(|host| host["availability"] == "in" && host["current"] == web["completed"]))
    })
    .await
}

/// Waits until the balancer reports a host healthy, even if its agent is partitioned.
async fn wait_until_in_service(lab: &Lab, host: usize) -> Result<()> {
    let name = instance_id(lab.hosts[host].number);
    lab.wait(&format!("{name} in service"), async |lab: &Lab| {
        let targets = lab.cloud.targets(WEB).await?;
        Ok(targets.iter().any(|target| target.id == name && target.state == "healthy"))
    })
    .await
}

/// Runs a CLI command that must succeed.
async fn run_ok(lab: &Lab, arguments: &[&str]) -> Result<()> {
    let output = lab.run_cli(arguments).await?;
    ensure!(output.status.success(), "{}: {output:?}", arguments.join(" "));
    Ok(())
}
