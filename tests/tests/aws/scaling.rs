//! Hosts that are taken away by their Auto Scaling group, or by EC2 itself.

use std::time::Duration;

use anyhow::{Context, Result};
use api::v1;
use demo::{
    cloud::{Cloud, TAG, quick},
    fleet::SERVICE,
    load::{Load, LoadOptions, Totals},
};
use fakeaws::{Fault, FaultKind, GroupOptions, SCALING_TAG, ScalingOptions, TerminationHook};
use tests::{PATIENCE, Stage, answer, host, phase_of, within};

use super::{serving, serving_behind};

/// Makes a host's instance one of an Auto Scaling group.
pub(super) async fn belongs_to_group(cloud: &Cloud, host: &str, options: &ScalingOptions) -> Result<()> {
    let tags = [TAG, (SCALING_TAG, "web")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    cloud.control.put_scaling_group("web", options).await?;
    cloud.control.set_tags(host, &tags.into()).await?;
    Ok(cloud.control.set_lifecycle(host, Some("InService")).await?)
}

/// Has its group take a host away under load, and switches it off once its instance is terminated. Returns what became of the requests.
async fn taken_away(cloud: &Cloud, stage: &mut Stage, number: usize) -> Result<Totals> {
    // So many that each host has some in flight at any time, and so long that they are when it is switched off.
    let options = LoadOptions { long_workers: 24, long_ms: 2_000..=3_000, ..LoadOptions::new(cloud.front) };
    let load = Load::start_for_test(LoadOptions { think: tests::THINK, ..options });
    let taken = stage.fleet.agents[number].host.clone();
    within("it to have requests in flight", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.into_iter().find(|target| target.id == taken && target.in_flight > 4)
    })
    .await?;
    cloud.control.scale_in(&taken).await?;
    within("its instance to be terminated", async || {
        let instances = cloud.control.instances().await.ok()?;
        instances.into_iter().find(|instance| instance.id == taken && instance.state != "running")
    })
    .await?;
    stage.fleet.lose(number)?;
    Ok(load.stop().await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_scales_in_cuts_off_no_request_as_the_host_leaves_by_itself() -> Result<()> {
    // Longer than the hook waits without a heartbeat.
    let drain = GroupOptions { deregistration_delay: Duration::from_secs(6), ..quick() };
    let (cloud, mut stage, _) = serving_behind(&drain).await?;
    let hook =
        TerminationHook { name: "deployinator".into(), timeout: Duration::from_secs(5), notifies: None };
    let before_hooks = Duration::from_secs(1);
    let options = ScalingOptions { hooks: vec![hook], before_hooks, ..ScalingOptions::default() };
    for agent in &stage.fleet.agents {
        belongs_to_group(&cloud, &agent.host, &options).await?;
    }
    let totals = taken_away(&cloud, &mut stage, 2).await?;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    let two_are_left = |status: &v1::StatusResponse| status.services[0].hosts.len() == 2;
    stage.fleet.wait_for("the fleet has forgotten the host", PATIENCE, two_are_left).await?;

    // The same with a host that is not told: its hook times out.
    let unaware = stage.fleet.agents[1].host.clone();
    let fault = Fault::of("imds:meta-data/autoscaling/*", FaultKind::Denied).by(&unaware);
    cloud.control.add_fault(&fault).await?;
    let totals = taken_away(&cloud, &mut stage, 1).await?;
    assert!(totals.failed > 0, "the load would not notice: {totals:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_host_leaves_comes_back_if_it_may_stay_and_leaves_without_a_quorum_too() -> Result<()>
{
    let (cloud, mut stage, first) = serving().await?;
    let release = first.release.context("a release")?.id;
    let taken = stage.fleet.agents[0].host.clone();
    cloud.control.interrupt(&taken, Some("terminate")).await?;
    let is_out = |status: &v1::StatusResponse| phase_of(status, &taken) == v1::HostPhase::Parked;
    let status = stage.fleet.wait_for("the host is out of service", PATIENCE, is_out).await?;
    let by = host(&status, &taken).and_then(|host| host.excluded.clone()).context("who has taken it out")?;
    assert_eq!(by.name, "a spot interruption");
    assert!(by.reason.starts_with("EC2 is to terminate the instance at 20"), "{by:?}");
    cloud.control.interrupt(&taken, None).await?;
    let status = stage.all_on(&release).await?;
    let back = host(&status, &taken).context("the host")?;
    assert_eq!((&back.excluded, &back.parked), (&None, &None));

    for number in [1, 2] {
        stage.fleet.kill(number)?;
    }
    cloud.control.interrupt(&taken, Some("terminate")).await?;
    within("its target to be gone", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.iter().all(|target| target.id != taken).then_some(())
    })
    .await?;
    assert_eq!(answer(stage.fleet.agents[0].address.ip()).await?, release, "what runs there runs on");
    cloud.control.interrupt(&taken, None).await?;
    for number in [1, 2] {
        stage.fleet.start(number)?;
    }
    within("it to serve again", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.into_iter().find(|target| target.id == taken && target.state == "healthy")
    })
    .await?;
    Ok(())
}
