//! Drains and admissions: who reads the target group, and how long a drain must be.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use demo::{
    cloud::{Cloud, fast_group_options},
    fleet::SERVICE,
    releases::Recipe,
};
use fakeaws::GroupOptions;
use tests::{AgentCommand, TestFleet, policy, poll_until, run_ok};

use crate::{idle::health_calls, serving_fleet, serving_fleet_with};

fn draining_for(seconds: u64) -> GroupOptions {
    GroupOptions { deregistration_delay: Duration::from_secs(seconds), ..fast_group_options() }
}

/// Waits until a target is in this state, and returns its id.
async fn target_in_state(cloud: &Cloud, state: &str) -> Result<String> {
    poll_until(&format!("a target is {state}"), async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        Some(targets.into_iter().find(|target| target.state == state)?.id)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn changing_hosts_poll_through_the_leader() -> Result<()> {
    let (cloud, fixture, _) = serving_fleet().await?;
    let leader = fixture.fleet.status().await?.leader.context("missing leader")?;
    cloud.control.reset_calls().await?;
    fixture.serve(&Recipe::good("release-2")).await?;

    // A follower reads once while staging, and once to confirm the end of its drain.
    let calls = health_calls(&cloud).await?;
    let followers = calls.iter().filter(|(host, _)| **host != leader);
    let counts: Vec<u64> = followers.map(|(_, calls)| *calls).collect();
    assert_eq!(counts, [2, 2], "{leader} leads: {calls:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn change_ends_without_a_majority() -> Result<()> {
    let (cloud, mut fixture, _) = serving_fleet_with(&draining_for(5)).await?;
    fixture.push(&fixture.release(&Recipe::good("release-2"))?, policy()).await?;
    let host = target_in_state(&cloud, "draining").await?;
    let survivor = fixture.number(&host)?;
    for number in (0..3).filter(|number| *number != survivor) {
        fixture.fleet.kill(number)?;
    }

    poll_until("the host is back in service", async || {
        let targets = cloud.control.targets(SERVICE).await.ok()?;
        targets.iter().any(|target| target.id == host && target.state == "healthy").then_some(())
    })
    .await?;
    let name = fixture.fleet.agents[survivor].state.join("current/web/NAME");
    poll_until("the host has the new release", async || {
        (std::fs::read_to_string(&name).ok()? == "release-2\n").then_some(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_does_not_shorten_an_nlb_drain() -> Result<()> {
    let cloud =
        Cloud::start(&GroupOptions { protocol: Some("TCP".into()), ..draining_for(1) }).await?;
    let mut fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    fixture.fleet.agents[0].environment.push(("DEPLOYINATOR_NLB_DRAIN_SECS".into(), "8".into()));
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;

    let began = Instant::now();
    fixture.serve(&Recipe::good("release-2")).await?;
    assert!(began.elapsed() >= Duration::from_secs(8), "took {:?}", began.elapsed());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn push_and_check_warn_of_a_short_drain() -> Result<()> {
    let cloud = Cloud::start(&draining_for(14)).await?;
    let mut fixture = TestFleet::in_cloud(1, &cloud, "").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let agent = &fixture.fleet.agents[0];
    let mut daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
    daemon.environment.clone_from(&agent.environment);
    // That environment names the fake metadata service, which the caller's must not turn off.
    daemon.environment.push(("AWS_EC2_METADATA_DISABLED".into(), "false".into()));

    for (seconds, expected) in [(14, 1), (15, 0)] {
        cloud.control.put_group(SERVICE, &draining_for(seconds)).await?;
        let source = fixture.release(&Recipe::good(&format!("release-{seconds}")))?;
        let pushed = run_ok(&fixture, &[0], &format!("push {source}")).await?;
        for output in [pushed, daemon.check().await?.output] {
            assert_eq!(
                output.matches("target group web drains for only").count(),
                expected,
                "{output}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn demo_does_not_warn_of_its_own_short_drain() -> Result<()> {
    let demo = demo::programs::Programs::find()?.agent.with_file_name("deployinator-demo");
    let mut command = tokio::process::Command::new(demo);
    let output = command.args(["--aws", "--bad", "health"]).output().await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("rolled back") && !text.contains("warning"), "{text}");
    Ok(())
}
