//! Systems that a host reverts by itself.

use std::fs;

use anyhow::{Result, ensure};
use model::system::trial::Stage;

use super::{FAILING_UNIT, Failure, without_network};
use crate::system::{AGENT_OVERRIDES, AUTHORIZED_KEYS, Fleet, SHARED, run_scenario};

/// Drops only new inbound connections, so the host still reports to the leader.
pub(super) const FIREWALL: &str = "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=nft flush ruleset\n\
    ExecStart=nft 'add table ip lab; add chain ip lab input { type filter hook input priority 0; }; \
    add rule ip lab input iifname eth0 tcp flags == syn drop'\n";

#[tokio::test(flavor = "multi_thread")]
async fn unreachable_host_reverts() -> Result<()> {
    run_scenario(3, async |fleet| {
        let image = fleet.start().await?;
        // The old system's activation does not remove this route.
        let leftover = fleet.system().on_activation("ip route add blackhole 10.77.1.0/24");
        for failure in [
            Failure::new("no-network", without_network(fleet), "not confirmed"),
            Failure::new(
                "firewall",
                fleet.system().unit("firewall", FIREWALL),
                "cannot reach the agent",
            ),
            Failure::new("removed-key", fleet.system().file(AUTHORIZED_KEYS, ""), "accepts no key"),
            Failure::new("no-sshd", fleet.system().without("sshd.service"), "Connection refused"),
            Failure { boots: 1, ..Failure::new("leftover-route", leftover, "not confirmed") },
        ] {
            failure.assert_reverts_to(&image, fleet).await?;
        }
        assert_second_host_failure_reverts(fleet, &image).await
    })
    .await
}

/// Lets the second host fail after the canary has committed to the new system. The canary must then
/// roll back to its original image, which was never pushed as a release.
async fn assert_second_host_failure_reverts(fleet: &Fleet, image: &str) -> Result<()> {
    let traffic = fleet.start_traffic();
    let flag = format!("{SHARED}/fail");
    let system = fleet.system().on_activation(&format!("[ ! -e {flag} ]"));
    let path = fleet.user.publish("second-fails", &system)?;
    tokio::try_join!(fleet.push(&path, 1), async {
        fleet.wait_for_stage(&path, Stage::Soaking).await?;
        Ok(fs::write(&flag, "")?)
    })?;
    ensure!(fleet.hosts.iter().filter(|host| host.has_tried(&path)).count() == 2);
    fleet.assert_running(image).await?;
    traffic.assert_no_failures().await
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_activation_agent_service_or_boot_reverts() -> Result<()> {
    run_scenario(3, async |fleet| {
        let image = fleet.start().await?;
        let system = || fleet.system();
        let boot_loader = system().file("boot-loader-snippet", "echo no such disk; false");
        let stuck_agent =
            system().file(AGENT_OVERRIDES, "[Service]\nExecStart=\nExecStart=sleep infinity\n");
        let breaks_web = system().file("etc/breaks-web", "");
        for failure in [
            Failure::new(
                "failed-activation",
                system().on_activation("echo bad snippet; false"),
                "bad snippet",
            ),
            Failure::new(
                "hung-activation",
                system().on_activation("sleep infinity"),
                "did not finish",
            ),
            Failure::new("failed-unit", system().unit("backup", FAILING_UNIT), "backup.service"),
            Failure::new("boot-loader", boot_loader, "no such disk"),
            Failure::new(
                "no-agent",
                system().without("deployinatord.service"),
                "deployinatord.service",
            ),
            Failure::new("stuck-agent", stuck_agent, "the agent did not start"),
            Failure::new("failed-service", breaks_web.clone(), "service web failed"),
            Failure {
                boots: 2,
                ..Failure::new("panic", system().kernel("panics"), "did not boot")
            },
            Failure {
                boots: 2,
                ..Failure::new("failed-after-boot", breaks_web.kernel("2"), "service web failed")
            },
        ] {
            failure.assert_reverts_to(&image, fleet).await?;
        }
        Ok(())
    })
    .await
}
