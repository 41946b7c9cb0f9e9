//! Wrong systems, which hosts refuse before any drain.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::default_configuration;
use crate::system::{assert_contains, run_scenario};

#[tokio::test(flavor = "multi_thread")]
async fn wrong_system_is_refused_before_any_drain() -> Result<()> {
    run_scenario(3, async |fleet| {
        let image = fleet.start().await?;
        let traffic = fleet.start_traffic();
        let pids = fleet.service_pids()?;
        let system = || fleet.system();
        let web = fleet.base.settings["service"]["web"].clone();
        let no_agent = r#"{"name": "web", "agent": "@package@/bin/missing"}"#;
        let cases = [
            (default_configuration(fleet), "deployinator.json"),
            (system().named("database"), "database"),
            (system().file("system", "riscv64-linux"), "riscv64"),
            (system().set("service.web.prot", 80), "service.web.prot"),
            (system().file("deployinator.json", no_agent), "bin/missing"),
            (
                system().file("etc/fstab", "/dev/disk/by-label/absent / ext4 defaults 0 1\n"),
                "by-label/absent",
            ),
            (system().set("cluster.name", "other"), "cluster.name"),
            (system().set("people.ann.role", "viewer"), "admin"),
            (system().set("system", Value::Null), "[system]"),
            (system().set("service.web", Value::Null).set("service.wbe", web), "service web"),
        ];
        for (system, reason) in cases {
            let path = fleet.user.publish("wrong", &system)?;
            assert_contains(&fleet.push(&path, 3).await?, &[reason])?;
            fleet.abort().await?;
        }
        let path = fleet.user.build("default", &default_configuration(fleet))?;
        assert_contains(
            &fleet
                .user
                .cli(&format!("system push {path} --nix-key nix.secret --dry-run"), 3)
                .await?,
            &["deployinator.json"],
        )?;

        let events = fleet.events("@system").await?;
        ensure!(events.iter().all(|event| event["kind"] != "granted"), "a host got a slot");
        ensure!(fleet.service_pids()? == pids, "a service was restarted");
        fleet.assert_running(&image).await?;
        traffic.assert_no_failures().await
    })
    .await
}
