//! Several instances per host: they are updated together, and a new count applies at the next
//! deployment.

use std::fs;

use anyhow::{Context, Result, bail};
use api::v1::{self, HostPhase};
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use localbalancer::TargetState;
use tests::{
    TestFleet, WAIT_TIMEOUT, phase_of, policy, poll_until, query_release_at, service_pids,
};

/// A fleet whose hosts have two instances each, that serves release 1.
async fn with_two_instances(hosts: usize) -> Result<TestFleet> {
    let mut fixture = TestFleet::with_service_config(hosts, "instances = 2\n").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    Ok(fixture)
}

/// How many targets get requests.
fn targets_in_service(fixture: &TestFleet) -> usize {
    let targets =
        fixture.balancer.as_ref().map(|balancer| balancer.targets("web")).unwrap_or_default();
    targets.iter().filter(|target| target.state == TargetState::InService).count()
}

/// The responses of a host's two instances.
async fn responses(fixture: &TestFleet, number: usize) -> Result<[String; 2]> {
    let ip = fixture.fleet.agents[number].address.ip();
    Ok([query_release_at(ip, SERVICE_PORT).await?, query_release_at(ip, SERVICE_PORT + 1).await?])
}

const MAX_ATTEMPTS: usize = 6;

/// Kills and restarts the slot holder's agent during `phase`.
/// On a busy machine a short phase may end first, so this retries with a new fleet.
async fn kill_holder_during(phase: HostPhase, recipe: Recipe) -> Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        if try_kill_holder(phase, &recipe).await? {
            return Ok(());
        }
    }
    bail!("each of {MAX_ATTEMPTS} holders was killed too late")
}

/// Makes one attempt. Returns `false` if the slot holder had already left `phase` when its agent
/// was killed.
async fn try_kill_holder(phase: HostPhase, recipe: &Recipe) -> Result<bool> {
    let mut fixture = with_two_instances(3).await?;
    assert_eq!(targets_in_service(&fixture), 6, "each instance should be a separate target");
    let load = fixture.load()?;
    fixture.balancer.as_ref().context("missing balancer")?.reset_counters("web");
    let source = fixture.release(recipe)?;
    let push = fixture.push(&source, policy()).await?;
    let mut watch = fixture.watch(&push);
    let holder = watch.wait_for_phase(phase).await?;
    let number = fixture.number(&holder)?;
    fixture.fleet.kill(number)?;
    let survivor = fixture.other_than(&[number])?;
    let status = fixture.wait_at(survivor, "a leader answers", |status| !status.stale).await?;
    if phase_of(&status, &holder) != phase {
        return Ok(false);
    }
    let before = service_pids(&fixture.fleet.agents[number]);
    fixture.fleet.start(number)?;

    let ended = watch.wait_for_end().await?;
    assert_eq!(
        (ended.outcome(), ended.exit_code),
        (v1::Outcome::Completed, 0),
        "{ended:#?}{}",
        watch.event_log()
    );
    let release = push.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()), "{}", watch.event_log());
    assert_eq!(fixture.migration_count("release-2"), 1, "only the first instance should migrate");
    for number in 0..3 {
        assert_eq!(responses(&fixture, number).await?, [release.clone(), release.clone()]);
        assert_eq!(service_pids(&fixture.fleet.agents[number]).len(), 2);
    }
    let counters = fixture.balancer.as_ref().context("missing balancer")?.counters("web");
    assert_eq!(
        (counters.in_service_min, targets_in_service(&fixture)),
        (4, 6),
        "one host at a time: {counters:?}"
    );
    if phase == HostPhase::Probing {
        assert_eq!(before.len(), 2, "both instances should have started before the agent died");
        assert_eq!(
            service_pids(&fixture.fleet.agents[number]),
            before,
            "no instance should restart"
        );
    }
    Ok(true)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_survives_agent_kill_while_probing() -> Result<()> {
    kill_holder_during(HostPhase::Probing, Recipe { start_ms: 1000, ..Recipe::good("release-2") })
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollout_survives_agent_kill_while_starting() -> Result<()> {
    kill_holder_during(
        HostPhase::Starting,
        Recipe { padding_bytes: 64 << 20, ..Recipe::good("release-2") },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn instance_count_applies_at_the_next_deployment() -> Result<()> {
    let mut fixture = with_two_instances(2).await?;
    let load = fixture.load()?;
    let before = service_pids(&fixture.fleet.agents[0]);
    assert_eq!((before.len(), targets_in_service(&fixture)), (2, 4));

    // Configure one instance on h1 and three on h2.
    for (number, instances) in [(0, 1), (1, 3)] {
        let status = fixture.fleet.stop(number).await?;
        assert!(status.success(), "{status}");
        let config = &fixture.fleet.agents[number].config;
        let text = fs::read_to_string(config)?
            .replace("instances = 2", &format!("instances = {instances}"));
        fs::write(config, text)?;
        fixture.fleet.start(number)?;
        let settled = |status: &v1::StatusResponse| !status.stale && status.leader.is_some();
        fixture.fleet.wait_for("the agent is back", WAIT_TIMEOUT, settled).await?;
    }
    let first = fixture.push(&fixture.release(&Recipe::good("release-1"))?, policy()).await?;
    let release = first.release.context("missing release")?.id;
    fixture.wait_until_all_serve(&release).await?;
    assert_eq!(service_pids(&fixture.fleet.agents[0]), before, "the instances should keep running");
    assert_eq!(
        (service_pids(&fixture.fleet.agents[1]).len(), targets_in_service(&fixture)),
        (2, 4)
    );

    let push = fixture.push(&fixture.release(&Recipe::good("release-2"))?, policy()).await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 0, "{ended:#?}");
    fixture.wait_until_all_serve(&push.release.context("missing release")?.id).await?;
    let processes = |fixture: &TestFleet| {
        [0, 1].map(|number| service_pids(&fixture.fleet.agents[number]).len())
    };
    assert_eq!((processes(&fixture), targets_in_service(&fixture)), ([1, 3], 4));
    let totals = load.stop().await;
    assert_eq!((totals.failed, &totals.reasons), (0, &Default::default()));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn crashed_instance_restarts_alone_and_is_reported() -> Result<()> {
    let mut fixture = with_two_instances(2).await?;
    let before = service_pids(&fixture.fleet.agents[0]);
    let victim = before[1];
    let pid = rustix::process::Pid::from_raw(victim.cast_signed()).context("missing process")?;
    tests::signal(pid, rustix::process::Signal::KILL)?;
    let restarted = poll_until("two instances run again", async || {
        let pids = service_pids(&fixture.fleet.agents[0]);
        (pids.len() == 2 && !pids.contains(&victim)).then_some(pids)
    });
    assert!(restarted.await?.contains(&before[0]), "the other instance should not restart");
    let find_crash_event = async || {
        let events = fixture.events_at(1).await.ok()?;
        let is_crash = |event: &v1::Event| {
            event.host.as_deref() == Some("h1") && event.text.contains("signal 9")
        };
        events.into_iter().find(is_crash)
    };
    poll_until("an event reports the crash on h1", find_crash_event).await?;
    let is_in_service = |status: &v1::StatusResponse| {
        tests::host(status, "h1")
            .is_some_and(|host| host.availability == i32::from(v1::Availability::In))
    };
    fixture.fleet.wait_for("h1 is in service again", WAIT_TIMEOUT, is_in_service).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reboot_deregisters_removed_instances() -> Result<()> {
    let mut fixture = with_two_instances(2).await?;
    assert_eq!(targets_in_service(&fixture), 4);
    let config = &fixture.fleet.agents[0].config;
    fs::write(config, fs::read_to_string(config)?.replace("instances = 2", "instances = 1"))?;
    fixture.reboot(0)?;
    let targets = |fixture: &TestFleet| {
        fixture.balancer.as_ref().map(|balancer| balancer.targets("web")).unwrap_or_default()
    };
    let has_three_targets = async || {
        let all = targets(&fixture);
        let all_in_service = all.iter().all(|target| target.state == TargetState::InService);
        (all.len() == 3 && all_in_service).then_some(())
    };
    poll_until("there are three targets, and all are in service", has_three_targets)
        .await
        .with_context(|| format!("{:#?}", targets(&fixture)))?;
    assert_eq!(service_pids(&fixture.fleet.agents[0]).len(), 1);
    Ok(())
}
