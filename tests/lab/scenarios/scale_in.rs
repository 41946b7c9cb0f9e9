//! An Auto Scaling group that takes hosts away: they leave service by themselves, and their instances end only after that.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fakeaws::{Fault, FaultKind, SCALING_TAG, ScalingOptions, TerminationHook};

use super::{begin, completed, has, play_in, some_holder};
use crate::{
    fleet::{Lab, TAG, instance},
    layout::Layout,
    traffic::{Seen, Traffic},
};

/// The group.
const GROUP: &str = "fleet";
/// So long it waits for a host without a word of it: less than a drain takes.
const HOOK: Duration = Duration::from_secs(3);

/// Makes a group that waits until its instances have drained, as `terraform/fleet` declares it. It has none yet.
pub(super) async fn make_group(lab: &Lab) -> Result<()> {
    let hook = TerminationHook { name: "deployinator".to_owned(), timeout: HOOK, notifies: None };
    let options = ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() };
    lab.cloud.put_scaling_group(GROUP, &options).await.context("make an Auto Scaling group")
}

/// Makes a host an instance of the group, which wants it in service.
pub(super) async fn add_to_group(lab: &Lab, host: usize) -> Result<()> {
    let name = instance(lab.hosts[host].number);
    let tags = [TAG, (SCALING_TAG, GROUP)].map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    lab.cloud.set_tags(&name, &tags).await.context("make it one of the group")?;
    lab.cloud.set_lifecycle(&name, Some("InService")).await.context("put it in service")
}

/// Makes all hosts instances of a group. Each has requests in flight at any time.
async fn play_scaled(scenario: impl AsyncFnOnce(&mut Lab) -> Result<()>) -> Result<()> {
    play_in(Layout { long_ms: 2_000..=3_000, ..Layout::default() }, async |lab: &mut Lab| {
        make_group(lab).await?;
        for host in 0..lab.hosts.len() {
            add_to_group(lab, host).await?;
        }
        scenario(lab).await
    })
    .await
}

/// Has the group take a host away, and switches it off as soon as its instance is terminated.
pub(super) async fn scale_in(lab: &mut Lab, host: usize) -> Result<()> {
    let name = instance(lab.hosts[host].number);
    lab.cloud.scale_in(&name).await.context("scale in")?;
    lab.wait(&format!("{name} to be terminated"), async |lab: &Lab| {
        let instances = lab.cloud.instances().await?;
        Ok(instances.iter().any(|instance| instance.id == name && instance.state != "running"))
    })
    .await?;
    lab.hosts[host].switch_off();
    lab.wait(&format!("the fleet without {name}"), async |lab: &Lab| Ok(!has(lab, &name).await?)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn s12_a_group_that_scales_in_at_rest_and_during_a_rollout_costs_no_request() -> Result<()> {
    play_scaled(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let all = lab.hosts.len();
        let began = Instant::now();
        scale_in(lab, all - 1).await?;
        traffic.end(lab, "scaled in at rest", all - 1, began.elapsed()).await?;

        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        begin(lab, "scaled").await?;
        some_holder(lab).await?;
        // Its turn has not come yet.
        scale_in(lab, all - 2).await?;
        completed(lab, "scaled").await?;
        // One is changed while the other one leaves.
        traffic.end(lab, "scaled in during a rollout", all - 3, began.elapsed()).await
    })
    .await
}

/// The control: a host that is not told that it is taken away.
#[tokio::test(flavor = "multi_thread")]
async fn s12_a_host_that_does_not_know_that_it_is_taken_away_shows_in_failed_requests() -> Result<()> {
    play_scaled(async |lab: &mut Lab| {
        let last = lab.hosts.len() - 1;
        let name = instance(lab.hosts[last].number);
        let denied = Fault::of("imds:meta-data/autoscaling/*", FaultKind::Denied).by(&name);
        lab.cloud.add_fault(&denied).await.context("make a fault")?;
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        scale_in(lab, last).await?;
        let Seen { by_plane, by_haproxy, .. } = traffic.seen(lab, "not told", began.elapsed()).await?;
        let failed = by_plane.failed + by_haproxy.failed;
        ensure!(failed > 0, "a host with requests in flight was switched off, and none failed");
        Ok(())
    })
    .await
}
