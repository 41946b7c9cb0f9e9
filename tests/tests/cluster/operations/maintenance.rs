//! Maintenance of hosts and locks, and faults of the balancer's API.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase, Outcome};
use demo::{fleet::SERVICE, releases::Recipe};
use localbalancer::Faults;
use tests::{
    TestFleet, WAIT_TIMEOUT, client, exit_code_of, hold, host, phase_of, policy, service_pid,
    test_operator, web,
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn balancer_api_faults_fail_no_request() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    for faults in [
        Faults { throttle_calls: 4, ..Default::default() },
        Faults { error_calls: 4, ..Default::default() },
        Faults { lose_answers: 4, slow_ms: 50, ..Default::default() },
    ] {
        fixture.balancer.as_ref().context("missing balancer")?.set_faults(faults);
        let settled =
            watch.wait_for_event("a host settled", |event| event.kind == "host_settled").await?;
        let remaining = fixture.balancer.as_ref().context("missing balancer")?.faults();
        let remaining = remaining.throttle_calls + remaining.error_calls + remaining.lose_answers;
        assert!(remaining < 4, "{settled:?} triggered none of {faults:?}");
    }
    fixture.balancer.as_ref().context("missing balancer")?.set_faults(Faults::default());
    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn dead_host_keeps_its_slot_until_removed() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let source = fixture.release(&Recipe { start_ms: 1000, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let holder = fixture.watch(&push).wait_for_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    let survivor = fixture.other_than(&[number])?;
    fixture.fleet.kill(number)?;
    demo::reaper::kill_using_dir(&fixture.fleet.agents[number].state);
    let silent = |status: &v1::StatusResponse| {
        !status.stale
            && hold(status, "host_silent")
                .is_some_and(|hold| hold.host.as_deref() == Some(&*holder))
    };
    let status = fixture.wait_at(survivor, "a hold names the silent host", silent).await?;
    assert_eq!(
        web(&status).and_then(|web| web.slots.clone()).context("missing slots")?.holders,
        std::slice::from_ref(&holder)
    );

    let mut client = client(fixture.fleet.agents[survivor].address).await?;
    let refusal = client
        .remove_host(v1::RemoveHostRequest { host: holder.clone(), by: test_operator("") })
        .await;
    let refusal = refusal.expect_err("a reason is required");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    client
        .remove_host(v1::RemoveHostRequest {
            host: holder.clone(),
            by: test_operator("it burned down"),
        })
        .await?;
    let ended = fixture.watch_without(&push, &[number]).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    let status = fixture.fleet.status_of(survivor).await?;
    assert_eq!(web(&status).context("missing service")?.hosts.len(), 2, "{status:#?}");
    let events = fixture.events_at(survivor).await?;
    let recorded =
        events.iter().any(|event| event.kind == "dropped" && event.host.as_ref() == Some(&holder));
    assert!(recorded, "an event should record that the rollout dropped {holder}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_host_is_out_until_it_is_admitted() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let host_request = |reason: &str| v1::HostRequest {
        service: SERVICE.into(),
        host: "h2".into(),
        by: test_operator(reason),
    };
    client(fixture.fleet.agents[0].address).await?.drain_host(host_request("new disk")).await?;
    let parked = |status: &v1::StatusResponse| {
        phase_of(status, "h2") == HostPhase::Parked
            && host(status, "h2")
                .is_some_and(|host| host.parked.as_ref().is_some_and(|by| by.reason == "new disk"))
    };
    fixture.fleet.wait_for("h2 is parked", WAIT_TIMEOUT, parked).await?;
    assert!(service_pid(&fixture.fleet.agents[1]).is_err(), "the service should be stopped");
    let targets = fixture.balancer.as_ref().context("missing balancer")?.targets(SERVICE);
    assert!(targets.iter().all(|target| target.host.as_str() != "h2"), "{targets:#?}");
    client(fixture.fleet.agents[2].address).await?.admit_host(host_request("")).await?;
    let status = fixture.fleet.status().await?;
    let release =
        web(&status).and_then(|web| web.completed.clone()).context("missing completed release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_replaces_processes_within_slot_limit() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let before = fixture.pids().await?;
    let load = fixture.load()?;
    fixture.balancer.as_ref().context("missing balancer")?.reset_counters(SERVICE);
    let request =
        v1::RestartRequest { service: SERVICE.into(), by: test_operator("new certificates") };
    let restart =
        client(fixture.fleet.agents[1].address).await?.restart(request).await?.into_inner();
    let ended = fixture.watch(&restart).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    let after = fixture.pids().await?;
    assert!(before.iter().all(|(host, pid)| after[host] != *pid), "{before:?} {after:?}");
    assert_eq!(fixture.migration_count("release-1"), 1);
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    let counters = fixture.balancer.as_ref().context("missing balancer")?.counters(SERVICE);
    assert_eq!(counters.in_service_min, 2, "{counters:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn excluded_host_catches_up_when_included() -> Result<()> {
    let (mut fixture, first) = TestFleet::serving(3).await?;
    let before = fixture.pids().await?;
    let mut client = client(fixture.fleet.agents[0].address).await?;
    let host_request = |reason: &str| v1::HostRequest {
        service: SERVICE.into(),
        host: "h3".into(),
        by: test_operator(reason),
    };
    let refusal = client.exclude_host(host_request("")).await.expect_err("a reason is required");
    assert_eq!(exit_code_of(&refusal), Some(5), "{refusal:?}");
    client.exclude_host(host_request("under a debugger")).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    let old = first.release.context("missing release")?.id;
    let new = push.release.context("missing release")?.id;
    assert_eq!(fixture.served_releases().await?, [new.clone(), new.clone(), old]);
    assert_eq!(fixture.pids().await?["h3"], before["h3"]);
    client.include_host(host_request("")).await?;
    fixture.wait_until_all_serve(&new).await?;
    Ok(())
}
