//! System trials interrupted by a killed guard, a power cut or the loss of the host.

use std::fs;

use anyhow::{Result, ensure};
use model::system::trial::Stage;
use serde_json::json;

use super::without_network;
use crate::{
    net,
    system::{Fleet, SHARED, assert_contains, run_scenario, wait},
};

const KILL_GUARD: &str = "systemctl kill --signal KILL --kill-who main deployinator-guard";

#[tokio::test(flavor = "multi_thread")]
async fn trial_survives_killed_guard_and_reverts_on_power_cut() -> Result<()> {
    run_scenario(3, async |fleet| {
        fleet.start().await?;
        let traffic = fleet.start_traffic();
        let gate = format!("{SHARED}/continue");
        let blocking_system =
            fleet.system().on_activation(&format!("until [ -e {gate} ]; do sleep 0.2; done"));
        let good = fleet.user.publish("good", &blocking_system)?;
        tokio::try_join!(fleet.push(&good, 0), async {
            wait("the activation runs", async || fleet.canary(&good)).await?.shell(KILL_GUARD)?;
            Ok(fs::write(&gate, "")?)
        })?;
        fleet.assert_running(&good).await?;

        // No agent runs on this system, so only systemd can restart the guard.
        let bad = fleet.user.publish("no-network", &without_network(fleet))?;
        tokio::try_join!(fleet.push(&bad, 1), async {
            fleet.hosts[fleet.wait_for_stage(&bad, Stage::Confirming).await?].shell(KILL_GUARD)
        })?;
        fleet.assert_running(&good).await?;
        ensure!(fleet.boot_counts() == [1, 1, 1]);
        traffic.assert_no_failures().await?;

        fleet.set_policy("@system", "soak = \"2m\"").await?;
        for kernel in ["1", "2"] {
            cut_power_during_soak(fleet, kernel, &good).await?;
        }
        Ok(())
    })
    .await
}

async fn cut_power_during_soak(fleet: &mut Fleet, kernel: &'static str, old: &str) -> Result<()> {
    let traffic = fleet.start_traffic();
    let path = fleet.user.publish("interrupted", &fleet.system().kernel(kernel))?;
    fleet.user.cli(&format!("system push {path}"), 0).await?;
    let index = fleet.wait_for_stage(&path, Stage::Soaking).await?;
    let host = &mut fleet.hosts[index];
    let has_requests = format!(
        "ss -Htn state established '( sport = 8080 and dst {} )' | grep .",
        net::LAB_ADDRESS
    );
    wait("the host gets requests", async || host.shell(&has_requests)).await?;
    host.cut_power()?;
    host.power_on()?;
    assert_contains(&fleet.user.cli("system watch", 3).await?, &["lost power"])?;
    fleet.assert_running(old).await?;
    fleet.canary(&path)?;
    fleet.abort().await?;
    traffic.assert_some_failures().await
}

#[tokio::test(flavor = "multi_thread")]
async fn host_that_is_lost_on_trial_halts_the_rollout() -> Result<()> {
    run_scenario(3, async |fleet| {
        let inventory =
            json!({ "kind": "program", "command": ["cat", format!("{SHARED}/hosts")], "poll": "5s" });
        fleet.base = fleet.system().set("inventory", inventory);
        write_inventory(3, "")?;
        let image = fleet.start().await?;
        let traffic = fleet.start_traffic();

        let (fatal, lost) = hang_a_host(fleet).await?;
        // Terminate the hung host and launch a replacement, as Auto Scaling would.
        write_inventory(4, &fleet.hosts[lost].name)?;
        fleet.launch(&image).await?;
        assert_halts_without(fleet, lost, &fatal, &image).await?;
        fleet.wait_for_output("cluster show", "3 voters").await?;

        let (fatal, lost) = hang_a_host(fleet).await?;
        fleet.wait_for_output("system status", "rebooting or unreachable").await?;
        fleet.user.cli(&format!("hosts remove {} --reason lost --yes", fleet.hosts[lost].name), 0).await?;
        assert_halts_without(fleet, lost, &fatal, &image).await?;
        traffic.assert_no_failures().await
    })
    .await
}

fn write_inventory(count: u8, terminated: &str) -> Result<()> {
    let lines = (1..=count).map(|number| {
        let host = net::namespace(number);
        let state = if host == terminated { "terminated" } else { "present" };
        json!({ "host": host, "address": net::address(number), "state": state }).to_string() + "\n"
    });
    Ok(fs::write(format!("{SHARED}/hosts"), lines.collect::<String>())?)
}

/// Pushes a system whose kernel hangs. Returns its path, and the index of the host that has booted
/// it.
async fn hang_a_host(fleet: &Fleet) -> Result<(String, usize)> {
    let fatal = fleet.user.publish("fatal", &fleet.system().kernel("hangs"))?;
    fleet.user.cli(&format!("system push {fatal}"), 0).await?;
    let index = fleet.wait_for_stage(&fatal, Stage::Rebooting).await?;
    wait("the kernel hangs", async || fleet.canary(&fatal)).await?;
    Ok((fatal, index))
}

async fn assert_halts_without(
    fleet: &mut Fleet,
    lost: usize,
    fatal: &str,
    old: &str,
) -> Result<()> {
    fleet.hosts.remove(lost);
    assert_contains(&fleet.user.cli("system watch", 3).await?, &["terminated or removed"])?;
    fleet.wait_until_serving().await?;
    fleet.user.cli("system status", 0).await?;
    fleet.abort().await?;
    ensure!(
        fleet.hosts.iter().all(|host| host.trial().is_none()),
        "a second host began to try {fatal}"
    );
    fleet.assert_running(old).await
}
