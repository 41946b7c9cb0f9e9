//! Successful system releases and reboots.

use anyhow::{Result, ensure};
use serde_json::json;

use crate::system::{Fleet, assert_contains, change_overhead, run_scenario};

async fn print_overhead(fleet: &Fleet, label: &str, service_secs: f64) -> Result<()> {
    let system = change_overhead(fleet, "@system").await?;
    let ratio = system / service_secs;
    println!(
        "figures: {label}: {system:.2} s for each host, {ratio:.2} times a service's {service_secs:.2} s"
    );
    Ok(())
}

/// Does the work of `nixos-rebuild switch` on one host.
fn rebuild_by_hand(fleet: &Fleet, host: usize, system: &str) -> Result<String> {
    fleet.hosts[host].shell(&format!(
        "nix-env --profile /nix/var/nix/profiles/system --set {system}
         {system}/bin/switch-to-configuration switch"
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn switch_boot_rollback_and_new_host_succeed() -> Result<()> {
    run_scenario(3, async |fleet| {
        let image = fleet.start().await?;
        fleet.set_policy("@system", "soak = \"0s\"").await?;
        let traffic = fleet.start_traffic();
        fleet.release_service("web-2").await?;
        let service_secs = change_overhead(fleet, "web").await?;

        let first = fleet.user.publish("first", &fleet.system().static_inventory(4))?;
        fleet.user.cli(&format!("system push {first} --dry-run"), 0).await?;
        fleet.assert_running(&image).await?;
        fleet.push(&first, 0).await?;
        fleet.assert_running(&first).await?;
        ensure!(fleet.boot_counts() == [1, 1, 1]);
        print_overhead(fleet, "switch", service_secs).await?;

        let kernel = fleet.user.publish("second", &fleet.system().kernel("2"))?;
        fleet.push(&kernel, 0).await?;
        fleet.assert_running(&kernel).await?;
        ensure!(fleet.boot_counts() == [2, 2, 2]);
        print_overhead(fleet, "trial boot", service_secs).await?;

        // The previous system must survive a garbage collection.
        fleet.user.output(&format!("mv {} hidden", fleet.user.cache.folder.display())).await?;
        fleet
            .hosts
            .iter()
            .try_for_each(|host| host.shell("nix-collect-garbage --delete-old").map(drop))?;
        fleet.user.cli("system rollback --wait", 0).await?;
        fleet.assert_running(&first).await?;
        fleet.user.output(&format!("mv hidden {}", fleet.user.cache.folder.display())).await?;
        assert_contains(&fleet.user.cli("system history", 0).await?, &["first", "second"])?;

        fleet.launch(&fleet.user.build("image", &fleet.system().static_inventory(4))?).await?;
        fleet.wait_until_serving().await?;
        fleet.assert_running(&first).await?;
        let starts = fleet.hosts[3].read("var/log/lab-starts");
        ensure!(starts.trim() == first, "the new host started its service on {starts}");
        fleet.user.cli("status --check", 0).await?;
        traffic.assert_no_failures().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn only_reboots_drain_and_drift_is_replaced() -> Result<()> {
    run_scenario(3, async |fleet| {
        fleet.base = fleet.system().set("store.kind", "nix").set("system.drain", "when_needed");
        let image = fleet.start().await?;
        let traffic = fleet.start_traffic();
        fleet.user.cli("system reboot --wait", 0).await?;
        fleet.assert_running(&image).await?;
        ensure!(fleet.boot_counts() == [2, 2, 2]);

        let pids = fleet.service_pids()?;
        let first =
            fleet.user.publish("first", &fleet.system().set("people.bob.role", "viewer"))?;
        fleet.push(&first, 0).await?;
        fleet.user.cli("system reboot --if-needed --wait", 0).await?;
        fleet.assert_running(&first).await?;
        ensure!(
            fleet.service_pids()? == pids && fleet.boot_counts() == [2, 2, 2],
            "a service was restarted"
        );

        let manual = fleet.user.publish("manual", &fleet.system().kernel("2"))?;
        rebuild_by_hand(fleet, 1, &manual)?;
        fleet.wait_for_output("system status", "drifted").await?;
        fleet.user.cli("system reboot --if-needed --wait", 0).await?;
        ensure!(fleet.boot_counts() == [2, 3, 2]);
        fleet.hosts[1].assert_current_and_default(&manual)?;
        assert_contains(&fleet.user.cli("system status", 0).await?, &["drifted"])?;

        let second = fleet.user.publish("second", &fleet.system())?;
        fleet.push(&second, 0).await?;
        fleet.assert_running(&second).await?;
        ensure!(fleet.boot_counts() == [2, 4, 2]);
        ensure!(!fleet.user.cli("system status", 0).await?.contains("drifted"));
        traffic.assert_no_failures().await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn signed_index_gives_each_host_its_own_system() -> Result<()> {
    run_scenario(3, async |fleet| {
        fleet.base = fleet
            .system()
            .set("system.signatures", json!({ "people": 1, "signers": "/etc/allowed_signers" }))
            .file("etc/allowed_signers", &format!("ann {}\n", fleet.user.ssh_key()?));
        let web = fleet.system();
        let db = fleet.system().named("db");
        fleet.launch(&fleet.user.build("db-image", &db)?).await?;
        fleet.start().await?;
        let traffic = fleet.start_traffic();

        let web_1 = fleet.user.publish("web-1", &web)?;
        let db_1 = fleet.user.publish("db-1", &db)?;
        let index = pack(fleet, &format!("web={web_1} db={db_1}")).await?;
        fleet.user.builder.sign(&index)?;
        fleet.user.builder.publish(&index, &fleet.user.cache.folder)?;
        push_and_sign(fleet, &index, [&db_1, &web_1, &web_1]).await?;
        fleet.hosts[0].shell(&format!("test ! -e {web_1}"))?;
        fleet.hosts[1].shell(&format!("test ! -e {db_1}"))?;

        // These systems are not published to a cache, so the push must upload them.
        let web_2 = fleet.user.build("web-2", &web)?;
        let db_2 = fleet.user.build("db-2", &db)?;
        let index = pack(fleet, &format!("web={web_2} db={db_2}")).await?;
        push_and_sign(fleet, &format!("{index} --nix-key nix.secret"), [&db_2, &web_2, &web_2])
            .await?;

        let pids = fleet.service_pids()?;
        let index = pack(fleet, &format!("db={db_1}")).await?;
        push_and_sign(fleet, &format!("{index} --nix-key nix.secret"), [&db_1, &web_2, &web_2])
            .await?;
        ensure!(fleet.service_pids()?[1..] == pids[1..], "a host without an entry was drained");
        fleet.user.cli("system status", 0).await?;
        traffic.assert_no_failures().await
    })
    .await
}

async fn pack(fleet: &Fleet, entries: &str) -> Result<String> {
    Ok(fleet.user.output(&format!("deployinator system pack {entries}")).await?.trim().to_owned())
}

async fn push_and_sign(fleet: &Fleet, arguments: &str, expected: [&str; 3]) -> Result<()> {
    let pids = fleet.service_pids()?;
    fleet.user.cli(&format!("system push {arguments}"), 0).await?;
    fleet.wait_for_output("system status --output json", "\"unsigned\"").await?;
    fleet.user.cli("system status", 0).await?;
    ensure!(fleet.service_pids()? == pids, "a host was drained for an unsigned index");
    let rollout = "$(deployinator system history --output json | jq -r '.rollouts[0].rollout')";
    fleet.user.cli(&format!("system sign {rollout} --key id --yes"), 0).await?;
    fleet.user.cli("system watch", 0).await?;
    fleet
        .hosts
        .iter()
        .zip(expected)
        .try_for_each(|(host, system)| host.assert_current_and_default(system))
}
