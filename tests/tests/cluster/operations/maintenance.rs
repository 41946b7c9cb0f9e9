//! Maintenance of hosts and locks, and faults of the balancer's API.

use anyhow::{Context, Result};
use api::v1::{self, HostPhase, Outcome};
use demo::{fleet::SERVICE, releases::Recipe};
use localbalancer::Faults;
use tests::{TestFleet, WAIT_TIMEOUT, by, client, exit_of, hold, host, phase_of, policy, service_pid, web};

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
        let settled = watch.until("a host settled", |event| event.kind == "host_settled").await?;
        let left = fixture.balancer.as_ref().context("missing balancer")?.faults();
        let left = left.throttle_calls + left.error_calls + left.lose_answers;
        assert!(left < 4, "{settled:?} met none of {faults:?}");
    }
    fixture.balancer.as_ref().context("missing balancer")?.set_faults(Faults::default());
    let ended = watch.ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}{}", watch.seen());
    fixture.all_on(&push.release.context("missing release")?.id).await?;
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
    let holder = fixture.watch(&push).until_phase(HostPhase::Probing).await?;
    let number = fixture.number(&holder)?;
    let witness = fixture.other_than(&[number])?;
    fixture.fleet.kill(number)?;
    demo::reaper::kill_using_dir(&fixture.fleet.agents[number].state);
    let silent = |status: &v1::StatusResponse| {
        !status.stale
            && hold(status, "host_silent").is_some_and(|hold| hold.host.as_deref() == Some(&*holder))
    };
    let status = fixture.wait_at(witness, "a hold names the silent host", silent).await?;
    assert_eq!(
        web(&status).and_then(|web| web.slots.clone()).context("missing slots")?.holders,
        std::slice::from_ref(&holder)
    );

    let mut client = client(fixture.fleet.agents[witness].address).await?;
    let refusal = client.remove_host(v1::RemoveHostRequest { host: holder.clone(), by: by("") }).await;
    let refusal = refusal.expect_err("a reason is required");
    assert_eq!(exit_of(&refusal), Some(5), "{refusal:?}");
    client.remove_host(v1::RemoveHostRequest { host: holder.clone(), by: by("it burned down") }).await?;
    let ended = fixture.watch_without(&push, &[number]).ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    let status = fixture.fleet.status_of(witness).await?;
    assert_eq!(web(&status).context("missing service")?.hosts.len(), 2, "{status:#?}");
    let events = fixture.events_at(witness).await?;
    let recorded = events.iter().any(|event| event.kind == "dropped" && event.host.as_ref() == Some(&holder));
    assert!(recorded, "the rollout says that it goes on without {holder}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn drained_host_is_out_until_it_is_admitted() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let load = fixture.load()?;
    let host_request =
        |reason: &str| v1::HostRequest { service: SERVICE.into(), host: "h2".into(), by: by(reason) };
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
    let release = web(&status).and_then(|web| web.completed.clone()).context("missing completed release")?.id;
    fixture.all_on(&release).await?;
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
    let request = v1::RestartRequest { service: SERVICE.into(), by: by("new certificates") };
    let restart = client(fixture.fleet.agents[1].address).await?.restart(request).await?.into_inner();
    let ended = fixture.watch(&restart).ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    fixture.all_on(&first.release.context("missing release")?.id).await?;
    let after = fixture.pids().await?;
    assert!(before.iter().all(|(host, pid)| after[host] != *pid), "{before:?} {after:?}");
    assert_eq!(fixture.migrations_of("release-1"), 1);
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
    let host_request =
        |reason: &str| v1::HostRequest { service: SERVICE.into(), host: "h3".into(), by: by(reason) };
    let refusal = client.exclude_host(host_request("")).await.expect_err("a reason is required");
    assert_eq!(exit_of(&refusal), Some(5), "{refusal:?}");
    client.exclude_host(host_request("under a debugger")).await?;
    let source = fixture.release(&Recipe::good("release-2"))?;
    let push = fixture.push(&source, policy()).await?;
    let ended = fixture.watch(&push).ended().await?;
    assert_eq!((ended.outcome(), ended.exit_code), (Outcome::Completed, 0), "{ended:#?}");
    let old = first.release.context("missing release")?.id;
    let new = push.release.context("missing release")?.id;
    assert_eq!(fixture.answers().await?, [new.clone(), new.clone(), old]);
    assert_eq!(fixture.pids().await?["h3"], before["h3"]);
    client.include_host(host_request("")).await?;
    fixture.all_on(&new).await?;
    Ok(())
}
