//! One host with three instances that change one at a time.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result};
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{AgentCommand, TestFleet, answer_at, policy, poll_until, run_ok, service_pids, wait_for_output};

const KEYS: &str = "instances = 3\ninstances_at_once = 1\n";

/// A release that runs `commands` before the service, on instance 1 only.
fn with_second(name: &str, commands: &str) -> Recipe {
    let first = format!("if [ \"$DEPLOYINATOR_INSTANCE\" = 1 ]; then {commands}; fi");
    Recipe { first, ..Recipe::good(name) }
}

/// A release whose instance 1 starts only once the file `gate` exists.
fn gated(fixture: &TestFleet, name: &str) -> Recipe {
    with_second(
        name,
        &format!("until [ -e '{}' ]; do sleep 0.05; done", fixture.dir().join("gate").display()),
    )
}

/// Starts the host with release 1, whose instance 1 exits while the file `broken` exists. Returns the release's id.
async fn serve(fixture: &mut TestFleet) -> Result<String> {
    fixture.fleet.start_all()?;
    fixture.fleet.formed().await?;
    let breaks = format!("[ ! -e '{}' ] || exit 3", fixture.dir().join("broken").display());
    Ok(fixture.serve(&with_second("release-1", &breaks)).await?.release.context("missing release")?.id)
}

async fn behind_a_balancer() -> Result<(TestFleet, String)> {
    let mut fixture = TestFleet::with_service_config(1, KEYS).await?;
    let release = serve(&mut fixture).await?;
    fixture.balancer.as_ref().context("missing balancer")?.reset_counters("web");
    Ok((fixture, release))
}

fn fewest_in_service(fixture: &TestFleet) -> Result<u32> {
    Ok(fixture.balancer.as_ref().context("missing balancer")?.counters("web").in_service_min)
}

async fn answer(fixture: &TestFleet, instance: u16) -> Result<String> {
    answer_at(fixture.fleet.agents[0].address.ip(), SERVICE_PORT + instance).await
}

async fn assert_all_serve(fixture: &TestFleet, release: &str) -> Result<()> {
    for instance in 0..3 {
        assert_eq!(answer(fixture, instance).await?, release, "instance {instance}");
    }
    Ok(())
}

fn pids(fixture: &TestFleet) -> BTreeSet<u32> {
    service_pids(&fixture.fleet.agents[0]).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_instances_serve_through_every_operation() -> Result<()> {
    let (fixture, first) = behind_a_balancer().await?;
    let load = fixture.load()?;
    let second = fixture.serve(&Recipe::good("release-2")).await?.release.context("missing release")?.id;
    assert_all_serve(&fixture, &second).await?;
    let before = pids(&fixture);
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert!(pids(&fixture).is_disjoint(&before));
    run_ok(&fixture, &[0], "rollback --wait").await?;
    assert_all_serve(&fixture, &first).await?;

    let before = pids(&fixture);
    let bad = fixture.release(&with_second("release-3", "echo no database; exit 3"))?;
    let mut watch = fixture.watch(&fixture.push(&bad, policy()).await?);
    let ended = watch.ended().await?;
    assert_eq!(ended.exit_code, 1, "{ended:#?}");
    let events = format!("{:?}", fixture.events_at(0).await?);
    assert!(events.contains("instance 1: exited with code 3") && events.contains("no database"), "{events}");
    assert_all_serve(&fixture, &first).await?;
    assert_eq!(pids(&fixture).intersection(&before).count(), 1, "the third instance was not restarted");

    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_rollback_leaves_two_instances_serving() -> Result<()> {
    let (fixture, first) = behind_a_balancer().await?;
    let load = fixture.load()?;
    let breaks = format!("touch '{}'; exit 3", fixture.dir().join("broken").display());
    let push = fixture.push(&fixture.release(&with_second("release-2", &breaks))?, policy()).await?;
    let ended = fixture.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 2, "{ended:#?}");

    fs::remove_file(fixture.dir().join("broken"))?;
    poll_until("instance 0 is rolled back", async || {
        answer(&fixture, 0).await.ok().filter(|it| *it == first)
    })
    .await?;
    assert_all_serve(&fixture, &first).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_agent_resumes_at_the_same_instance() -> Result<()> {
    let (mut fixture, first) = behind_a_balancer().await?;
    let load = fixture.load()?;
    let push = fixture.push(&fixture.release(&gated(&fixture, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("missing release")?.id;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!([answer(&fixture, 0).await?, answer(&fixture, 2).await?], [second.clone(), first]);
    fixture.fleet.kill(0)?;
    fs::write(fixture.dir().join("gate"), "")?;
    poll_until("instance 1 answers", async || answer(&fixture, 1).await.ok()).await?;
    let before = pids(&fixture);
    fixture.fleet.start(0)?;

    assert_eq!(fixture.watch(&push).ended().await?.exit_code, 0);
    assert_all_serve(&fixture, &second).await?;
    assert_eq!(pids(&fixture).intersection(&before).count(), 2, "only the third instance was restarted");
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reboot_mid_update_updates_all_instances() -> Result<()> {
    let (mut fixture, _) = behind_a_balancer().await?;
    let push = fixture.push(&fixture.release(&gated(&fixture, "release-2"))?, policy()).await?;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    fixture.power_off(0)?;
    fs::write(fixture.dir().join("gate"), "")?;
    fixture.fleet.start(0)?;
    assert_eq!(fixture.watch(&push).ended().await?.exit_code, 0);
    assert_all_serve(&fixture, &push.release.context("missing release")?.id).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn held_sockets_update_in_turn_without_a_balancer() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace("[service.web]", &format!("[service.web]\nsocket = 'held'\nready = 'notify'\n{KEYS}"))?;
    let first = serve(&mut fixture).await?;
    let push = fixture.push(&fixture.release(&gated(&fixture, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("missing release")?.id;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!([answer(&fixture, 0).await?, answer(&fixture, 2).await?], [second.clone(), first]);
    let waiting = tokio::net::TcpStream::connect((fixture.fleet.agents[0].address.ip(), SERVICE_PORT + 1));
    drop(waiting.await.context("socket of instance 1 should stay open")?);
    fs::write(fixture.dir().join("gate"), "")?;
    assert_eq!(fixture.watch(&push).ended().await?.exit_code, 0);
    assert_all_serve(&fixture, &second).await?;

    daemon.replace("instances = 3", "instances = 2")?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert_eq!(pids(&fixture).len(), 2);
    Ok(())
}
