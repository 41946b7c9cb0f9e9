//! The checks around a trial boot.

use anyhow::{Result, ensure};
use serde_json::json;

use super::{FAILING_UNIT, Failure};
use crate::system::{Definition, Fleet, assert_contains, run_scenario};

/// Pushes a system that must be refused for `reason` before any host drains.
async fn assert_refused(fleet: &Fleet, system: &Definition, reason: &str) -> Result<()> {
    let path = fleet.user.publish("refused", system)?;
    let pids = fleet.service_pids()?;
    assert_contains(&fleet.push(&path, 3).await?, &[reason])?;
    fleet.abort().await?;
    ensure!(fleet.service_pids()? == pids, "a service was restarted");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn unsuitable_boot_loader_is_refused_before_any_drain() -> Result<()> {
    run_scenario(1, async |fleet| {
        fleet.base = fleet.system().set("system.witnesses", 0).set("system.ssh", json!([]));
        fleet.start().await?;
        let grub = |options| fleet.system().file("grub-options", options);
        let no_generations = || grub("limit=0");
        for (system, option) in [
            (grub("default='\"${saved_entry}\"'"), "boot.loader.grub.default"),
            (grub("superusers=root"), "boot.loader.grub.users"),
            (
                fleet.system().manifest_field("trial_boot_obstacles", ["remove mirroredBoots"]),
                "mirroredBoots",
            ),
            (no_generations(), "configurationLimit"),
        ] {
            fleet.push(&fleet.user.publish("options", &system)?, 0).await?;
            assert_refused(fleet, &system.kernel("2"), option).await?;
        }
        ensure!(fleet.boot_counts() == [1]);

        let unguarded = no_generations().set("system.unguarded_boot", true);
        fleet.push(&fleet.user.publish("unguarded", &unguarded)?, 0).await?;
        let path = fleet.user.publish("kernel", &unguarded.kernel("2"))?;
        fleet.push(&path, 0).await?;
        ensure!(fleet.boot_counts() == [2]);
        fleet.assert_running(&path).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn trial_boot_runs_pre_switch_and_unit_checks() -> Result<()> {
    run_scenario(3, async |fleet| {
        // The old system's checks refuse every switch, and must not block the revert.
        fleet.base = fleet.system().pre_switch_checks("exit 1");
        let image = fleet.start().await?;
        let system = || fleet.system().pre_switch_checks("true");
        let refusing =
            system().pre_switch_checks("echo \"no $2 into a new database version\"; exit 1");
        assert_refused(fleet, &refusing.kernel("2"), "no boot into a new database version").await?;
        let keyless =
            system().file("append-initrd-secrets", "#!/bin/sh\necho no disk key; exit 1\n");
        assert_refused(fleet, &keyless, "no disk key").await?;

        let broken = system().unit("backup", FAILING_UNIT);
        Failure::new("after-switch", broken.clone(), "backup.service failed")
            .assert_reverts_to(&image, fleet)
            .await?;
        let after_boot = Failure::new(
            "after-boot",
            broken.clone().kernel("2"),
            "backup.service failed after the boot",
        );
        Failure { boots: 2, ..after_boot }.assert_reverts_to(&image, fleet).await?;

        // A unit that waits for its restart after a clean exit has not failed.
        let broken =
            broken.unit("poller", "[Service]\nExecStart=true\nRestart=always\nRestartSec=1h\n");
        let path = fleet.user.publish(
            "ignored",
            &broken.kernel("2").set("system.ignore_units", ["back*.service"]),
        )?;
        fleet.push(&path, 0).await?;
        fleet.assert_running(&path).await?;

        // Pushing the original image must work too, although its pre-switch checks still refuse
        // every switch and boot.
        fleet.user.publish_path(&image)?;
        ensure!(
            !fleet.push(&image, 0).await?.contains("is ignored"),
            "the manifest should not cause a warning"
        );
        fleet.assert_running(&image).await
    })
    .await
}
