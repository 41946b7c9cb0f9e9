//! An Auto Scaling group replaces all its hosts at once, so that the new ones have no cluster.

use std::time::Duration;

use anyhow::Result;
use demo::{
    cloud::{Cloud, TAG, fast_group_options},
    releases::{Defect, Recipe},
};
use fakeaws::{Fault, FaultKind, SCALING_TAG, ScalingOptions, TerminationHook};
use tests::{TestFleet, expect_exit, policy, poll_until, run_ok, wait_for_output};

use super::scaling::add_to_scaling_group;

const NOTICE: &str = "has started an empty cluster in an older Auto Scaling group";

/// Starts one host, in a group that was created `age` before it.
async fn start_in_group(age: Duration) -> Result<(Cloud, TestFleet)> {
    let cloud = Cloud::start(&fast_group_options()).await?;
    let mut fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    let options = ScalingOptions { age, ..ScalingOptions::default() };
    add_to_scaling_group(&cloud, &fixture.fleet.agents[0].host, &options).await?;
    // The leader then learns the group's age only after the first status was requested.
    let slow = Fault::new("autoscaling:DescribeAutoScalingGroups", FaultKind::Slow { ms: 1000 });
    cloud.control.add_fault(&slow).await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    Ok((cloud, fixture))
}

async fn wait_for_log(fixture: &TestFleet, text: &str) -> Result<()> {
    poll_until(&format!("the agent has logged: {text}"), async || {
        let log = std::fs::read_to_string(&fixture.fleet.agents[0].log).ok()?;
        log.contains(text).then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn check_fails_from_the_loss_of_the_only_host_until_a_push() -> Result<()> {
    let (_cloud, fixture) = start_in_group(Duration::from_secs(86_400)).await?;
    let output = expect_exit(&fixture, &[], 0, "status --check", (1, NOTICE)).await?;
    assert!(output.contains("deployinator cluster recover --from"), "{output}");
    expect_exit(&fixture, &[], 0, "status web --check", (1, NOTICE)).await?;

    let broken = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("broken") })?;
    let push = fixture.push(&broken, policy()).await?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 1);
    expect_exit(&fixture, &[], 0, "status --check", (1, NOTICE)).await?;

    fixture.serve(&Recipe::good("release-1")).await?;
    let output = run_ok(&fixture, &[0], "status --check").await?;
    assert!(!output.contains(NOTICE), "{output}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn check_still_fails_after_the_first_host_is_replaced() -> Result<()> {
    let age = Duration::from_secs(86_400);
    let (cloud, mut fixture) = start_in_group(age).await?;
    let hook = TerminationHook { name: "deployinator".into(), timeout: age, notifies: None };
    let options = ScalingOptions { age, hooks: vec![hook], ..ScalingOptions::default() };
    let second = fixture.fleet.add()?;
    cloud.launch(&fixture.fleet.agents[second]).await?;
    add_to_scaling_group(&cloud, &fixture.fleet.agents[second].host, &options).await?;
    fixture.fleet.start(second)?;
    let host = fixture.fleet.agents[second].host.clone();
    wait_for_output(&fixture, "cluster show", &host).await?;

    cloud.control.scale_in(&fixture.fleet.agents[0].host).await?;
    let expected = format!("{host}: {NOTICE}");
    poll_until("the second host reports the loss", async || {
        expect_exit(&fixture, &[], second, "status --check", (1, &expected)).await.ok()
    })
    .await
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_leader_reports_the_loss_without_asking_aws() -> Result<()> {
    let (cloud, mut fixture) = start_in_group(Duration::from_secs(86_400)).await?;
    wait_for_log(&fixture, "recorded the cluster's origin").await?;
    fixture.fleet.kill(0)?;
    let outage = Fault::new("autoscaling:DescribeAutoScalingGroups", FaultKind::Unavailable);
    cloud.control.add_fault(&outage).await?;
    fixture.fleet.start(0)?;
    fixture.fleet.wait_until_formed().await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, NOTICE)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn check_passes_once_the_unused_service_is_stopped() -> Result<()> {
    let (_cloud, fixture) = start_in_group(Duration::from_secs(86_400)).await?;
    wait_for_output(&fixture, "status", "`deployinator stop SERVICE --reason WHY`").await?;
    run_ok(&fixture, &[0], "stop web --reason unused --yes").await?;
    run_ok(&fixture, &[0], "status --check").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn check_passes_before_the_first_push_to_a_new_group() -> Result<()> {
    let (_cloud, fixture) = start_in_group(Duration::from_secs(600)).await?;
    wait_for_log(&fixture, "read the age of a group").await?;
    expect_exit(&fixture, &[], 0, "status --check", (0, "not deployed yet")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permission_is_logged_and_does_not_fail_the_check() -> Result<()> {
    let (cloud, mut fixture) = start_in_group(Duration::from_secs(600)).await?;
    fixture.fleet.kill(0)?;
    let refusal = Fault::new("autoscaling:DescribeAutoScalingGroups", FaultKind::Denied);
    cloud.control.clear_faults().await?;
    cloud.control.add_fault(&refusal).await?;
    fixture.fleet.start(0)?;
    wait_for_log(&fixture, "cannot tell whether a cluster was lost").await?;
    run_ok(&fixture, &[0], "status --check").await.map(drop)
}

/// Launches an instance that is tagged with `group`, and returns the index of its agent.
async fn launch_in(cloud: &Cloud, fixture: &mut TestFleet, group: &str) -> Result<usize> {
    let added = fixture.fleet.add()?;
    cloud.launch(&fixture.fleet.agents[added]).await?;
    let tags = [TAG, (SCALING_TAG, group)].map(|(name, value)| (name.into(), value.into()));
    cloud.control.set_tags(&fixture.fleet.agents[added].host, &tags.into()).await?;
    Ok(added)
}

async fn launch_in_older_group(cloud: &Cloud, fixture: &mut TestFleet) -> Result<usize> {
    let options = ScalingOptions { age: Duration::from_secs(86_400), ..ScalingOptions::default() };
    cloud.control.put_scaling_group("older", &options).await?;
    launch_in(cloud, fixture, "older").await
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_in_a_new_group_reports_the_loss_of_an_older_group() -> Result<()> {
    let (cloud, mut fixture) = start_in_group(Duration::from_secs(600)).await?;
    wait_for_log(&fixture, "read the age of a group").await?;
    let second = launch_in_older_group(&cloud, &mut fixture).await?;
    fixture.fleet.start(second)?;

    wait_for_log(&fixture, "recorded the cluster's origin").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, NOTICE)).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_group_does_not_hide_an_older_one() -> Result<()> {
    let (cloud, mut fixture) = start_in_group(Duration::from_secs(600)).await?;
    // The next leader then sees both groups at once, and asks about them in this order.
    fixture.fleet.kill(0)?;
    launch_in(&cloud, &mut fixture, "deleted").await?;
    launch_in_older_group(&cloud, &mut fixture).await?;
    fixture.fleet.start(0)?;

    wait_for_log(&fixture, "recorded the cluster's origin").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, NOTICE)).await.map(drop)
}
