//! Hosts that Auto Scaling or EC2 terminates.

use std::time::Duration;

use anyhow::{Context, Result};
use api::v1;
use demo::{
    cloud::{Cloud, TAG, fast_group_options},
    fleet::SERVICE,
    load::{Load, LoadOptions, Totals},
    releases::Recipe,
};
use fakeaws::{
    Fault, FaultKind, GroupOptions, NewListener, SCALING_TAG, ScalingOptions, TerminationHook,
};
use tests::{AgentCommand, TestFleet, WAIT_TIMEOUT, host, phase_of, poll_until, query_release};

use super::{serving_fleet, serving_fleet_with};

/// Adds a host's instance to an Auto Scaling group.
pub(super) async fn add_to_scaling_group(
    cloud: &Cloud,
    host: &str,
    options: &ScalingOptions,
) -> Result<()> {
    let tags = [TAG, (SCALING_TAG, "web")].map(|(name, value)| (name.to_owned(), value.to_owned()));
    cloud.control.put_scaling_group("web", options).await?;
    cloud.control.set_tags(host, &tags.into()).await?;
    Ok(cloud.control.set_lifecycle(host, Some("InService")).await?)
}

/// Scales a host in under load, and kills it once its instance is terminated. Returns the request
/// totals.
async fn scale_in_under_load(
    cloud: &Cloud,
    fixture: &mut TestFleet,
    number: usize,
) -> Result<Totals> {
    // Enough long requests that every host has some in flight when it is killed.
    let options = LoadOptions {
        long_workers: 24,
        long_ms: 2_000..=3_000,
        ..LoadOptions::new(cloud.listener_address)
    };
    let load = Load::start_for_test(LoadOptions { think_time: tests::THINK_TIME, ..options });
    let victim = fixture.fleet.agents[number].host.clone();
    poll_until("the host has requests in flight", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.into_iter().find(|target| target.id == victim && target.in_flight > 4)
    })
    .await?;
    cloud.control.scale_in(&victim).await?;
    poll_until("the instance is terminated", async || {
        let instances = cloud.control.instances().await.ok()?;
        instances.into_iter().find(|instance| instance.id == victim && instance.state != "running")
    })
    .await?;
    fixture.fleet.destroy_host(number)?;
    Ok(load.stop().await)
}

#[tokio::test(flavor = "multi_thread")]
async fn scale_in_drains_the_host_and_fails_no_request() -> Result<()> {
    // The drain takes longer than the hook's timeout, so the agent has to extend the hook with
    // heartbeats.
    let drain =
        GroupOptions { deregistration_delay: Duration::from_secs(6), ..fast_group_options() };
    let (cloud, mut fixture, _) = serving_fleet_with(&drain).await?;
    let hook = TerminationHook {
        name: "deployinator".into(),
        timeout: Duration::from_secs(5),
        notifies: None,
    };
    let before_hooks = Duration::from_secs(1);
    let options = ScalingOptions { hooks: vec![hook], before_hooks, ..ScalingOptions::default() };
    for agent in &fixture.fleet.agents {
        add_to_scaling_group(&cloud, &agent.host, &options).await?;
    }
    let totals = scale_in_under_load(&cloud, &mut fixture, 2).await?;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    let two_are_left = |status: &v1::StatusResponse| status.services[0].hosts.len() == 2;
    fixture.fleet.wait_for("the fleet has forgotten the host", WAIT_TIMEOUT, two_are_left).await?;

    // Control case: this host cannot see the termination notice, so its hook times out.
    let unaware = fixture.fleet.agents[1].host.clone();
    let fault = Fault::new("imds:meta-data/autoscaling/*", FaultKind::Denied).for_caller(&unaware);
    cloud.control.add_fault(&fault).await?;
    let totals = scale_in_under_load(&cloud, &mut fixture, 1).await?;
    assert!(totals.failed > 0, "the load should detect an undrained host: {totals:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_group_counts_as_drained_and_another_is_awaited() -> Result<()> {
    let drain =
        GroupOptions { deregistration_delay: Duration::from_secs(4), ..fast_group_options() };
    let cloud = Cloud::start(&drain).await?;
    let other = cloud.control.put_group("other", &drain).await?;
    let mut fixture = TestFleet::in_cloud(3, &cloud, "").await?;
    for agent in &fixture.fleet.agents {
        let groups = format!("target_groups = [{{ arn = \"{}\" }}, ", other.arn);
        AgentCommand::new(fixture.agent_program(), &agent.config)
            .replace("target_groups = [", &groups)?;
    }
    let listener = NewListener { address: ([127, 0, 0, 1], 0).into(), group: other.name };
    cloud.control.listen("front", &listener).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    let hook = TerminationHook {
        name: "deployinator".into(),
        timeout: Duration::from_secs(600),
        notifies: None,
    };
    let options = ScalingOptions { hooks: vec![hook], ..ScalingOptions::default() };
    for agent in &fixture.fleet.agents {
        add_to_scaling_group(&cloud, &agent.host, &options).await?;
    }

    cloud.control.delete_group("other").await?;
    let totals = scale_in_under_load(&cloud, &mut fixture, 2).await?;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));

    // The last host has no majority, so it drains by itself.
    fixture.fleet.kill(1)?;
    cloud.control.delete_group(SERVICE).await?;
    let last = &fixture.fleet.agents[0].host;
    cloud.control.scale_in(last).await?;
    poll_until("the instance is terminated", async || {
        let instances = cloud.control.instances().await.ok()?;
        instances.into_iter().find(|instance| instance.id == *last && instance.state != "running")
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn spot_interruption_drains_even_without_quorum() -> Result<()> {
    let (cloud, mut fixture, first) = serving_fleet().await?;
    let release = first.release.context("missing release")?.id;
    let victim = fixture.fleet.agents[0].host.clone();
    cloud.control.interrupt(&victim, Some("terminate")).await?;
    let is_out = |status: &v1::StatusResponse| phase_of(status, &victim) == v1::HostPhase::Parked;
    let status = fixture.fleet.wait_for("the host is out of service", WAIT_TIMEOUT, is_out).await?;
    let by = host(&status, &victim)
        .and_then(|host| host.excluded.clone())
        .context("missing exclusion")?;
    assert_eq!(by.name, "a spot interruption");
    assert!(by.reason.starts_with("EC2 is to terminate the instance at 20"), "{by:?}");
    cloud.control.interrupt(&victim, None).await?;
    let status = fixture.wait_until_all_serve(&release).await?;
    let readmitted = host(&status, &victim).context("missing host")?;
    assert_eq!((&readmitted.excluded, &readmitted.parked), (&None, &None));

    for number in [1, 2] {
        fixture.fleet.kill(number)?;
    }
    cloud.control.interrupt(&victim, Some("terminate")).await?;
    poll_until("the target is deregistered", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.iter().all(|target| target.id != victim).then_some(())
    })
    .await?;
    assert_eq!(
        query_release(fixture.fleet.agents[0].address.ip()).await?,
        release,
        "the service should keep running"
    );
    cloud.control.interrupt(&victim, None).await?;
    for number in [1, 2] {
        fixture.fleet.start(number)?;
    }
    poll_until("the host serves again", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.into_iter().find(|target| target.id == victim && target.state == "healthy")
    })
    .await?;
    Ok(())
}
