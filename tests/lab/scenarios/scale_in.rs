//! An Auto Scaling group scales in. Hosts drain themselves before their instances terminate.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fakeaws::{Fault, FaultKind, SCALING_TAG, ScalingOptions, TerminationHook};

use super::{has_host, run_with_layout, start_rollout, wait_for_holder, wait_for_release};
use crate::{
    fleet::{Lab, TAG, instance_id},
    layout::Layout,
    traffic::{Traffic, TrafficReport},
};

const GROUP: &str = "fleet";
/// The hook's heartbeat timeout, which is shorter than a drain.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates an empty Auto Scaling group. As in `terraform/fleet`, a hook delays termination until
/// the host has drained.
pub(super) async fn make_group(lab: &Lab) -> Result<()> {
    let hook =
        TerminationHook { name: "deployinator".to_owned(), timeout: HOOK_TIMEOUT, notifies: None };
    let options = ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() };
    lab.cloud.put_scaling_group(GROUP, &options).await.context("create an Auto Scaling group")
}

/// Adds a host to the Auto Scaling group, with the lifecycle state `InService`.
pub(super) async fn add_to_group(lab: &Lab, host: usize) -> Result<()> {
    let name = instance_id(lab.hosts[host].number);
    let tags =
        [TAG, (SCALING_TAG, GROUP)].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    lab.cloud.set_tags(&name, &tags).await.context("tag the instance")?;
    lab.cloud.set_lifecycle(&name, Some("InService")).await.context("put it in service")
}

/// Runs a scenario with all hosts in an Auto Scaling group. Requests are so long that each host
/// always has some open.
async fn with_scaling_group(scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>) -> Result<()> {
    run_with_layout(
        Layout { long_ms: 2_000..=3_000, ..Layout::default() },
        async |lab: &mut Lab| {
            make_group(lab).await?;
            for host in 0..lab.hosts.len() {
                add_to_group(lab, host).await?;
            }
            scenario(lab).await
        },
    )
    .await
}

/// Scales a host in, and switches it off as soon as its instance is terminated.
pub(super) async fn scale_in(lab: &mut Lab, host: usize) -> Result<()> {
    let name = instance_id(lab.hosts[host].number);
    lab.cloud.scale_in(&name).await.context("scale in")?;
    lab.wait(&format!("{name} to be terminated"), async |lab: &Lab| {
        let instances = lab.cloud.instances().await?;
        Ok(instances.iter().any(|instance| instance.id == name && instance.state != "running"))
    })
    .await?;
    lab.hosts[host].power_off();
    lab.wait(&format!("the fleet without {name}"), async |lab: &Lab| {
        Ok(!has_host(lab, &name).await?)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_in_fails_no_request_when_idle_or_rolling() -> Result<()> {
    with_scaling_group(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let host_count = lab.hosts.len();
        let began = Instant::now();
        scale_in(lab, host_count - 1).await?;
        traffic
            .assert_no_outage(lab, "scaled in while idle", host_count - 1, began.elapsed())
            .await?;

        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "scaled").await?;
        wait_for_holder(lab).await?;
        // Scale in a host that the rollout has not reached yet.
        scale_in(lab, host_count - 2).await?;
        wait_for_release(lab, "scaled").await?;
        // One host is already gone. Two more may be out at once: one for the rollout, and one for
        // the scale-in.
        traffic
            .assert_no_outage(lab, "scaled in during a rollout", host_count - 3, began.elapsed())
            .await
    })
    .await
}

/// Negative control: the host cannot read its lifecycle state, so it does not drain before it is
/// terminated.
#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_if_host_misses_its_termination() -> Result<()> {
    with_scaling_group(async |lab: &mut Lab| {
        let last = lab.hosts.len() - 1;
        let name = instance_id(lab.hosts[last].number);
        let denied =
            Fault::new("imds:meta-data/autoscaling/*", FaultKind::Denied).for_caller(&name);
        lab.cloud.add_fault(&denied).await.context("inject a fault")?;
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        scale_in(lab, last).await?;
        let TrafficReport { via_fakeaws: by_fakeaws, via_haproxy: by_haproxy, .. } =
            traffic.stop(lab, "no termination notice", began.elapsed()).await?;
        let failed = by_fakeaws.failed + by_haproxy.failed;
        ensure!(failed > 0, "a host with requests in flight was switched off, and none failed");
        Ok(())
    })
    .await
}
