//! An Auto Scaling group scales in. Hosts drain themselves before their instances terminate.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fakeaws::{Fault, FaultKind, SCALING_TAG, ScalingOptions, TerminationHook};

use super::{has_host, run_with_layout, start_rollout, wait_for_holder, wait_for_release};
use crate::{
    fleet::{Lab, TAG, instance},
    layout::Layout,
    traffic::{Traffic, TrafficReport},
};

const GROUP: &str = "fleet";
/// The hook's heartbeat timeout, which is shorter than a drain.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes a group that waits until its instances have drained, as `terraform/fleet` declares it. It has none yet.
pub(super) async fn make_group(lab: &Lab) -> Result<()> {
    let hook = TerminationHook { name: "deployinator".to_owned(), timeout: HOOK_TIMEOUT, notifies: None };
    let options = ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() };
    lab.cloud.put_scaling_group(GROUP, &options).await.context("create an Auto Scaling group")
}

/// Makes a host an instance of the group, which wants it in service.
pub(super) async fn add_to_group(lab: &Lab, host: usize) -> Result<()> {
    let name = instance(lab.hosts[host].number);
    let tags = [TAG, (SCALING_TAG, GROUP)].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    lab.cloud.set_tags(&name, &tags).await.context("tag the instance")?;
    lab.cloud.set_lifecycle(&name, Some("InService")).await.context("put it in service")
}

/// Makes all hosts instances of a group. Each has requests in flight at any time.
async fn with_scaling_group(scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>) -> Result<()> {
    run_with_layout(Layout { long_ms: 2_000..=3_000, ..Layout::default() }, async |lab: &mut Lab| {
        make_group(lab).await?;
        for host in 0..lab.hosts.len() {
            add_to_group(lab, host).await?;
        }
        scenario(lab).await
    })
    .await
}

/// Scales a host in, and switches it off as soon as its instance is terminated.
pub(super) async fn scale_in(lab: &mut Lab, host: usize) -> Result<()> {
    let name = instance(lab.hosts[host].number);
    lab.cloud.scale_in(&name).await.context("scale in")?;
    lab.wait(&format!("{name} to be terminated"), async |lab: &Lab| {
        let instances = lab.cloud.instances().await?;
        Ok(instances.iter().any(|instance| instance.id == name && instance.state != "running"))
    })
    .await?;
    lab.hosts[host].power_off();
    lab.wait(&format!("the fleet without {name}"), async |lab: &Lab| Ok(!has_host(lab, &name).await?)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_in_fails_no_request_when_idle_or_rolling() -> Result<()> {
    with_scaling_group(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let all = lab.hosts.len();
        let began = Instant::now();
        scale_in(lab, all - 1).await?;
        traffic.verify(lab, "scaled in while idle", all - 1, began.elapsed()).await?;

        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        start_rollout(lab, "scaled").await?;
        wait_for_holder(lab).await?;
        // Its turn has not come yet.
        scale_in(lab, all - 2).await?;
        wait_for_release(lab, "scaled").await?;
        // One is changed while the other one leaves.
        traffic.verify(lab, "scaled in during a rollout", all - 3, began.elapsed()).await
    })
    .await
}

/// The control: the host cannot read its lifecycle state.
#[tokio::test(flavor = "multi_thread")]
async fn requests_fail_if_host_misses_its_termination() -> Result<()> {
    with_scaling_group(async |lab: &mut Lab| {
        let last = lab.hosts.len() - 1;
        let name = instance(lab.hosts[last].number);
        let denied = Fault::of("imds:meta-data/autoscaling/*", FaultKind::Denied).by(&name);
        lab.cloud.add_fault(&denied).await.context("inject a fault")?;
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        scale_in(lab, last).await?;
        let TrafficReport { by_fakeaws, by_haproxy, .. } =
            traffic.stop(lab, "no termination notice", began.elapsed()).await?;
        let failed = by_fakeaws.failed + by_haproxy.failed;
        ensure!(failed > 0, "a host with requests in flight was switched off, and none failed");
        Ok(())
    })
    .await
}
