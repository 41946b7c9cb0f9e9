//! Readiness notifications, and services that fork or close their port.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase};
use demo::releases::Recipe;
use tests::{TestFleet, WAIT_TIMEOUT, host, policy, query_release};

/// Pushes a release that fails on its canary, and returns the reason.
async fn push_and_get_failure(fixture: &TestFleet, recipe: &Recipe) -> Result<String> {
    let source = fixture.release(recipe)?;
    let push =
        fixture.push(&source, v1::Policy { healthy_deadline_ms: Some(1500), ..policy() }).await?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 1, "{ended:#?}");
    let failed = watch.events.iter().find(|event| event.kind == "host_failed");
    Ok(failed.with_context(|| format!("no host failed:{}", watch.event_log()))?.text.clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn rollout_waits_for_the_ready_notification() -> Result<()> {
    let mut fixture = TestFleet::with_service_config(1, "ready = \"notify\"\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture
        .serve(&Recipe { prelude: "export DEMO_READY_MS=300".into(), ..Recipe::good("release-1") })
        .await?;
    let never_ready =
        Recipe { prelude: "export DEMO_READY_MS=600000".into(), ..Recipe::good("release-2") };
    let reason = push_and_get_failure(&fixture, &never_ready).await?;
    let expected = "the service has not sent READY=1 yet (STATUS: warming up)";
    assert!(reason.contains(expected), "{reason}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn daemonizing_release_fails_with_advice() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let forks = Recipe { prelude: "export DEMO_FORK=1".into(), ..Recipe::good("release-2") };
    let reason = push_and_get_failure(&fixture, &forks).await?;
    let expected =
        "exited with code 0; it left 1 process behind: bin/serve must stay in the foreground";
    assert!(reason.contains(expected), "{reason}");
    Ok(())
}

/// The result and failure reason of the first host's last probe.
fn last_probe(status: &v1::StatusResponse) -> Option<(bool, String)> {
    let probe = host(status, "h1")?.health.as_ref()?.probe.clone()?;
    Some((probe.passed, probe.reason))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_waits_for_a_port_that_opens_late() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(1).await?;
    let source = fixture.release(&Recipe { start_ms: 4_000, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    watch.wait_for_phase(HostPhase::Probing).await?;
    let refused = |status: &v1::StatusResponse| {
        last_probe(status)
            .is_some_and(|(passed, why)| !passed && why.contains("connection refused"))
    };
    let status =
        fixture.fleet.wait_for("status reports the failing probe", WAIT_TIMEOUT, refused).await?;
    let waits_for = host(&status, "h1").map(|host| host.waits_for.clone()).unwrap_or_default();
    assert!(waits_for.starts_with("the probe to pass, up to "), "{waits_for}");
    let ended = watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}{}", watch.event_log());
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn port_closed_during_soak_rolls_back() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(2).await?;
    let closes_port =
        Recipe { prelude: "export DEMO_CLOSE_MS=4000".into(), ..Recipe::good("release-2") };
    let push = fixture
        .push(&fixture.release(&closes_port)?, v1::Policy { soak_ms: Some(20_000), ..policy() })
        .await?;
    let mut watch = fixture.watch(&push);
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::RolledBack, 1),
        "{ended:#?}{}",
        watch.event_log()
    );
    let failed =
        watch.events.iter().find(|event| event.kind == "host_failed").context("no host failed")?;
    let reasons = ["the probe failed again after it had passed", "left service while soaking"];
    assert!(reasons.iter().any(|reason| failed.text.contains(reason)), "{failed:#?}");
    let release = first.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(fixture.served_releases().await?, [release.clone(), release]);
    // The release is quarantined, so another push is refused.
    let again = fixture.push_at(0, &fixture.release(&closes_port)?, Some(policy())).await?;
    assert_eq!(again.err().as_ref().and_then(tests::exit_code_of), Some(5));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn port_closed_after_rollout_is_reported_unhealthy() -> Result<()> {
    let closes_port =
        Recipe { prelude: "export DEMO_CLOSE_MS=12000".into(), ..Recipe::good("release-1") };
    let (mut fixture, first) = TestFleet::serving_recipe(1, &closes_port).await?;
    let release = first.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    let ip = fixture.fleet.agents[0].address.ip();
    let before = fixture.pids().await?;
    let is_unhealthy = |status: &v1::StatusResponse| {
        let is_out_of_service = host(status, "h1")
            .is_some_and(|host| host.availability == i32::from(v1::Availability::Out));
        is_out_of_service
            && last_probe(status)
                .is_some_and(|(passed, why)| !passed && why.contains("connection refused"))
    };
    let status = fixture
        .fleet
        .wait_for("status reports the host as unhealthy", WAIT_TIMEOUT, is_unhealthy)
        .await?;
    let problem = host(&status, "h1").map(|host| host.trouble.clone()).unwrap_or_default();
    assert!(problem.contains("connection refused"), "{problem}");
    assert!(query_release(ip).await.is_err(), "the port should be closed");
    assert_eq!(fixture.pids().await?, before, "an unhealthy process should not be restarted");
    Ok(())
}
