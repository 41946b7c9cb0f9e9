//! Runs the settings and commands of the example pages. `nixos-rebuild` and `doctl` are stand-ins.

use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tests::{code_block, code_blocks};

use super::{default_configuration, failures::FIREWALL, without_network};
use crate::{
    net,
    system::{Definition, Fleet, SHARED, assert_contains, run_scenario},
};

const REMOTE_SERVER: &str = include_str!("../../../../docs/examples/remote-nixos-server.md");
const CHANNEL: &str = include_str!("../../../../docs/examples/nixos-from-a-channel.md");
const NIXOS_TEST_STEPS: &str = include_str!("../../../../nixos/test-releases.sh");
const DROPLETS: &str = include_str!("../../../../packaging/inventory/droplets");

/// Evaluates a NixOS module. Each settings table that the module defines replaces the fleet's table
/// of that name, except that the lab's short `system.deadlines` are kept.
async fn configure(fleet: &mut Fleet, module: &str) -> Result<()> {
    fleet.user.write("page.nix", &module.replace("ssh-ed25519 AAAA…", &fleet.user.ssh_key()?))?;
    let evaluate =
        "nix-instantiate --eval --strict --json page.nix --attr services.deployinator.settings";
    let mut settings: Value = serde_json::from_str(&fleet.user.output(evaluate).await?)?;
    settings["system"]["deadlines"] = fleet.base.settings["system"]["deadlines"].take();
    for (name, table) in settings.as_object().context("missing settings")? {
        fleet.base.settings[name] = table.clone();
    }
    fleet.base =
        fleet.system().named(settings["system"]["name"].as_str().context("missing system.name")?);
    Ok(())
}

/// Makes `nixos-rebuild build` produce this system.
fn edit_flake(fleet: &Fleet, label: &str, system: &Definition) -> Result<String> {
    let path = fleet.user.build(label, system)?;
    fleet.user.write(
        "bin/nixos-rebuild",
        &format!("#!/bin/sh -e\n[ $1 = build ]\nln -sfn {path} result\n"),
    )?;
    Ok(path)
}

#[tokio::test(flavor = "multi_thread")]
async fn single_server_reverts_a_system_without_network() -> Result<()> {
    run_scenario(1, async |fleet| {
        configure(fleet, code_block(REMOTE_SERVER, "Configure the server")?).await?;
        fleet.start().await?;
        let release = code_block(REMOTE_SERVER, "Release")?;
        let pids = fleet.service_pids()?;
        let traffic = fleet.start_traffic();
        let good = edit_flake(fleet, "good", &fleet.system())?;
        assert_contains(
            &fleet.user.shell(&release.replace(" --witness", ""), 3).await?,
            &["--witness"],
        )?;
        fleet.abort().await?;
        fleet.user.shell(release, 0).await?;
        fleet.assert_running(&good).await?;
        ensure!(fleet.service_pids()? == pids, "the service was restarted");
        traffic.assert_no_failures().await?;

        let bad = edit_flake(fleet, "no-network", &without_network(fleet))?;
        assert_contains(&fleet.user.shell(release, 1).await?, &["not confirmed"])?;
        fleet.canary(&bad)?;
        fleet.assert_running(&good).await?;

        let kernel = edit_flake(fleet, "kernel", &fleet.system().kernel("2"))?;
        fleet.user.shell(release, 0).await?;
        fleet.assert_running(&kernel).await?;
        fleet.user.shell(code_blocks(REMOTE_SERVER, "Release")[1], 0).await?;
        ensure!(fleet.boot_counts() == [3]);
        fleet.assert_running(&good).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn droplets_follow_channel_and_refuse_default_config() -> Result<()> {
    const IDENTITY: &str = "cat /etc/machine-id /etc/ssh/*.pub /etc/deployinator/tls/tls.crt";
    run_scenario(3, async |fleet| {
        let module = code_block(CHANNEL, "Configure the servers")?;
        configure(
            fleet,
            &module.replace("https://releases.example.com", &format!("file:{SHARED}")),
        )
        .await?;
        fleet.base = fleet.system().file("etc/deployinator/droplets", &droplets_with_fake_doctl());
        fleet.start().await?;
        let identities =
            || fleet.hosts.iter().map(|host| host.shell(IDENTITY)).collect::<Result<Vec<_>>>();
        let traffic = fleet.start_traffic();
        let before = identities()?;
        let release = async |label, system: Definition, code| {
            let path = publish_from_ci(fleet, label, &system).await?;
            // `watch` shows the previous rollout until this one has replaced it.
            fleet
                .wait_for_output(
                    "system watch | head -n 1",
                    &format!("nixos-system-{label}, by channel"),
                )
                .await?;
            anyhow::Ok((
                path,
                fleet.user.shell(code_block(CHANNEL, "See the result")?, code).await?,
            ))
        };

        let current = follow_both_schedules(fleet).await?;
        let pids = fleet.service_pids()?;
        assert_contains(
            &release("default", default_configuration(fleet), 3).await?.1,
            &["deployinator.json"],
        )?;
        publish_from_ci(fleet, "other", &fleet.system().named("stable")).await?;
        fleet.wait_for_output("system status", "it is the system stable").await?;
        fleet.assert_running(&current).await?;
        ensure!(fleet.service_pids()? == pids, "a service was restarted");

        let (tuesday, _) = release("tuesday", fleet.system(), 0).await?;
        fleet.assert_running(&tuesday).await?;
        ensure!(identities()? == before, "a host's identity has changed");
        traffic.assert_no_failures().await
    })
    .await
}

/// Tests the page's nightly and two-weekly schedules. Returns the system that the fleet then runs,
/// and leaves the deploy window open.
async fn follow_both_schedules(fleet: &Fleet) -> Result<String> {
    let nightly = code_block(CHANNEL, "Update every night")?;
    let two_weekly = code_block(CHANNEL, "Update every second week")?;
    let publish_while_closed = async |label, gate| {
        let path = publish_from_ci(fleet, label, &fleet.system()).await?;
        fleet
            .wait_for_output("system history --output json", &format!("nixos-system-{label}"))
            .await?;
        fleet.wait_for_output("system status --output json", "\"gate_closed\"").await?;
        fleet.wait_for_output("system status", &format!("gate {gate} is closed until")).await?;
        anyhow::Ok(path)
    };
    let assert_completes = async |path: &str| {
        fleet.user.shell(code_block(CHANNEL, "See the result")?, 0).await?;
        fleet.assert_running(path).await
    };

    set_schedule(fleet, nightly, 6, 0).await?;
    let noon = publish_while_closed("noon", "nightly").await?;
    let evening = publish_while_closed("evening", "nightly").await?;
    fleet.wait_for_output("system history", "superseded").await?;
    set_schedule(fleet, nightly, -2, 0).await?;
    assert_completes(&evening).await?;
    ensure!(
        !fleet.hosts.iter().any(|host| host.has_tried(&noon)),
        "a host did not wait for the window"
    );

    set_schedule(fleet, two_weekly, -2, 10).await?;
    let urgent = publish_while_closed("urgent", "two-weekly").await?;
    fleet.user.shell(code_block(CHANNEL, "Release an urgent fix")?, 0).await?;
    assert_completes(&urgent).await?;
    set_schedule(fleet, two_weekly, -2, 17).await?;
    Ok(urgent)
}

/// Sets the page's policy, with its deploy window shifted relative to the current time. Lab hosts
/// share this machine's clock, so the clock cannot be moved as it is in the cluster tests.
async fn set_schedule(
    fleet: &Fleet,
    policy: &str,
    opens_in_hours: i64,
    started_days_ago: i64,
) -> Result<()> {
    // One reading of the clock, so that the weekday and the hours agree at midnight.
    let opening = UNIX_EPOCH.elapsed()?.as_secs().cast_signed() + opens_in_hours * 3600;
    let date = async |hours_later: i64, pattern: &str| {
        let command = format!("date --utc --date @{} +{pattern}", opening + hours_later * 3600);
        anyhow::Ok(fleet.user.output(&command).await?.trim().to_owned())
    };
    let hours = format!("{}-{}", date(0, "%R").await?, date(3, "%R").await?);
    let policy = policy
        .replace("America/New_York", "UTC")
        .replace("Tue", &date(0, "%a").await?)
        .replace("02:00-05:00", &hours)
        .replace("2027-01-04", &date(-24 * started_days_ago, "%F").await?);
    fleet.user.write("policy.toml", &format!("soak = '1s'\n{policy}"))?;
    fleet.user.shell(code_block(CHANNEL, "Set the policy")?, 0).await.map(drop)
}

async fn publish_from_ci(fleet: &Fleet, label: &str, system: &Definition) -> Result<String> {
    let path = edit_flake(fleet, label, system)?;
    let cache = fleet.user.cache.folder.display();
    let job = code_block(CHANNEL, "Publish from CI")?;
    fleet
        .user
        .shell(&format!("FLEET=nightly CACHE=file://{cache} WEB_ROOT={SHARED}\n{job}"), 0)
        .await?;
    Ok(path)
}

fn droplets_with_fake_doctl() -> String {
    let droplets = (1..=3).map(|number| {
        json!({
            "id": number, "name": net::namespace(number), "created_at": "2026-01-01T00:00:00Z", "region": { "slug": "nyc3" },
            "networks": { "v4": [{ "type": "private", "ip_address": net::address(number) }] },
        })
    });
    format!("#!/bin/bash\ndoctl() {{ echo '{}'; }}\n{DROPLETS}", droplets.collect::<Value>())
}

#[tokio::test(flavor = "multi_thread")]
async fn nixos_test_script_keeps_good_and_reverts_bad_system() -> Result<()> {
    run_scenario(3, async |fleet| {
        let test_system = fleet.system().named("own");
        fleet.launch(&fleet.user.build("own-image", &test_system)?).await?;
        fleet.start().await?;
        let good = fleet.user.build("good", &test_system.clone().file("etc/released", "good"))?;
        let unreachable =
            fleet.user.build("unreachable", &test_system.unit("firewall", FIREWALL))?;
        fleet.user.write("test-releases.sh", NIXOS_TEST_STEPS)?;
        fleet
            .user
            .shell(&format!("./test-releases.sh own {good} {unreachable} nix.secret"), 0)
            .await?;
        fleet.hosts[0].assert_current_and_default(&good)?;
        fleet.wait_until_serving().await
    })
    .await
}
