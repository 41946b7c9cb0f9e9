//! Hosts are terminated and replaced during rollouts.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use fakeaws::InstanceAction;

use super::{
    POLICY, has_host, run_scenario, service, start_rollout, start_rollout_on, wait_for_phase,
    wait_for_release,
};
use crate::{
    fleet::{Lab, WEB, instance_id},
    layout::SERVICE_PORT,
    machine::MachineOptions,
    traffic::Traffic,
};

/// Waits until a host's target has this state. `None` means deregistered.
async fn wait_for_target(lab: &Lab, id: &str, state: Option<&str>) -> Result<()> {
    lab.wait(&format!("the target {id} to be {}", state.unwrap_or("gone")), async |lab: &Lab| {
        let targets = lab.cloud.targets(WEB).await?;
        Ok(targets.iter().find(|target| target.id == id).map(|target| target.state.as_str())
            == state)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn terminated_holder_frees_its_slot_and_is_replaced() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let host_count = lab.hosts.len();
        start_rollout(lab, "terminated").await?;
        // A starting host receives no requests, so switching it off fails none.
        let holder = wait_for_phase(lab, &["starting", "probing"]).await?;
        let lost_host = instance_id(lab.hosts[holder].number);
        lab.hosts[holder].power_off();
        lab.wait("a hold that names the silent holder", async |lab: &Lab| {
            let status = lab.status().await?;
            let holds = service(&status, WEB)?["holds"].as_array().context("missing holds")?;
            Ok(holds
                .iter()
                .any(|hold| hold["name"] == "host_silent" && hold["host"] == lost_host.as_str()))
        })
        .await?;
        let status = lab.status().await?;
        let slots = service(&status, WEB)?["slots"]["holders"].to_string();
        ensure!(slots.contains(&lost_host), "silence alone freed the holder's slot: {slots}");
        lab.cloud.act(&lost_host, InstanceAction::Terminate).await?;
        let new = lab.launch(MachineOptions::default()).await?;
        lab.boot(new)?;
        let new = instance_id(lab.hosts[new].number);
        lab.wait(
            "the fleet without the terminated host, and with the new one",
            async |lab: &Lab| Ok(!has_host(lab, &lost_host).await? && has_host(lab, &new).await?),
        )
        .await?;
        wait_for_release(lab, "terminated").await?;
        wait_for_target(lab, &new, Some("healthy")).await?;
        // Four hosts remain after the termination, and one of them changes at a time. The new host
        // is counted only after it has been in service.
        traffic.assert_no_outage(lab, "terminated", host_count - 2, began.elapsed()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn host_terminating_mid_change_is_not_registered_again() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let host_count = lab.hosts.len();
        // Start slowly, so that the phase can be observed.
        start_rollout_on(lab, WEB, &Recipe { start_ms: 5_000, ..Recipe::good("taken") }, POLICY)
            .await?;
        let holder = wait_for_phase(lab, &["starting", "probing"]).await?;
        let old = instance_id(lab.hosts[holder].number);
        lab.cloud.set_lifecycle(&old, Some("Terminated")).await?;
        let new = boot_replacement(lab).await?;
        lab.wait(
            "the status to explain why the terminating host is not registered",
            async |lab: &Lab| {
                let status = lab.status().await?;
                let hosts = service(&status, WEB)?["hosts"].as_array().context("missing hosts")?;
                let host = hosts
                    .iter()
                    .find(|host| host["host"] == old.as_str())
                    .context("missing host")?;
                Ok(host["trouble"].as_str().is_some_and(|text| text.contains("Auto Scaling group")))
            },
        )
        .await?;
        wait_for_target(lab, &old, None).await?;
        lab.hosts[holder].power_off();
        lab.cloud.act(&old, InstanceAction::Terminate).await?;
        wait_for_release(lab, "taken").await?;
        wait_for_target(lab, &instance_id(lab.hosts[new].number), Some("healthy")).await?;
        traffic.assert_no_outage(lab, "taken away", host_count - 2, began.elapsed()).await
    })
    .await
}

/// Launches and boots a replacement host.
async fn boot_replacement(lab: &mut Lab) -> Result<usize> {
    let new = lab.launch(MachineOptions::default()).await?;
    lab.boot(new)?;
    Ok(new)
}

/// Takes a host away as an Auto Scaling group does: it is deregistered, drained, and terminated.
async fn terminate(lab: &mut Lab, host: usize) -> Result<()> {
    let old = instance_id(lab.hosts[host].number);
    lab.wait(&format!("{old} to be in no step of a change"), async |lab: &Lab| {
        let status = lab.status().await?;
        let hosts = service(&status, WEB)?["hosts"].as_array().context("missing hosts")?;
        Ok(hosts.iter().any(|host| host["host"] == old.as_str() && host["change"].is_null()))
    })
    .await?;
    lab.cloud.set_lifecycle(&old, Some("Terminated")).await?;
    lab.cloud.deregister(WEB, &old, SERVICE_PORT).await?;
    wait_for_target(lab, &old, None).await?;
    // A termination hook waits for this too. An interrupted migration would hold the rollout until
    // a person has checked the database. The host gets no new migration once it is excluded.
    lab.wait(&format!("{old} to be excluded, and to run no migration"), async |lab: &Lab| {
        let status = lab.status().await?;
        let web = service(&status, WEB)?;
        let hosts = web["hosts"].as_array().context("missing hosts")?;
        let is_excluded =
            hosts.iter().any(|host| host["host"] == old.as_str() && !host["excluded"].is_null());
        Ok(is_excluded && web["migration_lock"]["host"] != old.as_str())
    })
    .await?;
    lab.hosts[host].power_off();
    lab.cloud.act(&old, InstanceAction::Terminate).await?;
    lab.wait(&format!("the fleet without {old}"), async |lab: &Lab| Ok(!has_host(lab, &old).await?))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn all_hosts_are_replaced_one_by_one_during_two_rollouts() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let host_count = lab.hosts.len();
        start_rollout(lab, "before").await?;
        let mut new = boot_replacement(lab).await?;
        for host in 0..host_count {
            if host == 2 {
                // This host is the first choice for the migration, and is terminated during it.
                let slow = Recipe { start_ms: 1_500, migrate_ms: 15_000, ..Recipe::good("after") };
                start_rollout_on(lab, WEB, &slow, POLICY).await?;
                lab.wait("the migration to begin", async |lab: &Lab| {
                    Ok(!service(&lab.status().await?, WEB)?["migration_lock"].is_null())
                })
                .await?;
            }
            wait_for_target(lab, &instance_id(lab.hosts[new].number), Some("healthy")).await?;
            if host + 1 < host_count {
                // The next replacement boots while the old host drains.
                new = boot_replacement(lab).await?;
            }
            terminate(lab, host).await?;
        }
        wait_for_release(lab, "after").await?;
        let targets = lab.cloud.targets(WEB).await?;
        ensure!(
            targets.len() == host_count,
            "the targets are not those of the new hosts: {targets:?}"
        );
        // Of six hosts, one is changing while another is being terminated.
        traffic.assert_no_outage(lab, "replaced", host_count - 1, began.elapsed()).await
    })
    .await
}
