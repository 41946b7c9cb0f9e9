//! One host with three instances that change one at a time.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result};
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{
    AgentCommand, TestFleet, policy, poll_until, query_release_at, run_ok, service_pids,
    wait_for_output,
};

const SERVICE_CONFIG: &str = "instances = 3\ninstances_at_once = 1\n";

/// A release that runs `commands` before the service, on instance 1 only.
fn recipe_for_second_instance(name: &str, commands: &str) -> Recipe {
    let prelude = format!("if [ \"$DEPLOYINATOR_INSTANCE\" = 1 ]; then {commands}; fi");
    Recipe { prelude, ..Recipe::good(name) }
}

/// A release whose instance 1 starts only once the file `gate` exists.
fn gated_recipe(fixture: &TestFleet, name: &str) -> Recipe {
    recipe_for_second_instance(
        name,
        &format!("until [ -e '{}' ]; do sleep 0.05; done", fixture.dir().join("gate").display()),
    )
}

/// Starts the host with release 1, whose instance 1 exits while the file `broken` exists. Returns
/// the release's id.
async fn serve(fixture: &mut TestFleet) -> Result<String> {
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let crash_script = format!("[ ! -e '{}' ] || exit 3", fixture.dir().join("broken").display());
    Ok(fixture
        .serve(&recipe_for_second_instance("release-1", &crash_script))
        .await?
        .release
        .context("missing release")?
        .id)
}

async fn start_with_balancer() -> Result<(TestFleet, String)> {
    let mut fixture = TestFleet::with_service_config(1, SERVICE_CONFIG).await?;
    let release = serve(&mut fixture).await?;
    fixture.balancer.as_ref().context("missing balancer")?.reset_counters("web");
    Ok((fixture, release))
}

fn fewest_in_service(fixture: &TestFleet) -> Result<u32> {
    Ok(fixture.balancer.as_ref().context("missing balancer")?.counters("web").in_service_min)
}

async fn served_release(fixture: &TestFleet, instance: u16) -> Result<String> {
    query_release_at(fixture.fleet.agents[0].address.ip(), SERVICE_PORT + instance).await
}

async fn assert_all_serve(fixture: &TestFleet, release: &str) -> Result<()> {
    for instance in 0..3 {
        assert_eq!(served_release(fixture, instance).await?, release, "instance {instance}");
    }
    Ok(())
}

fn pids(fixture: &TestFleet) -> BTreeSet<u32> {
    service_pids(&fixture.fleet.agents[0]).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_instances_serve_through_every_operation() -> Result<()> {
    let (fixture, first) = start_with_balancer().await?;
    let load = fixture.load()?;
    let second =
        fixture.serve(&Recipe::good("release-2")).await?.release.context("missing release")?.id;
    assert_all_serve(&fixture, &second).await?;
    let before = pids(&fixture);
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert!(pids(&fixture).is_disjoint(&before));
    run_ok(&fixture, &[0], "rollback --wait").await?;
    assert_all_serve(&fixture, &first).await?;

    let before = pids(&fixture);
    let bad =
        fixture.release(&recipe_for_second_instance("release-3", "echo no database; exit 3"))?;
    let mut watch = fixture.watch(&fixture.push(&bad, policy()).await?);
    let ended = watch.wait_for_end().await?;
    assert_eq!(ended.exit_code, 1, "{ended:#?}");
    let events = format!("{:?}", fixture.events_at(0).await?);
    assert!(
        events.contains("instance 1: exited with code 3") && events.contains("no database"),
        "{events}"
    );
    assert_all_serve(&fixture, &first).await?;
    assert_eq!(
        pids(&fixture).intersection(&before).count(),
        1,
        "the third instance should not restart"
    );

    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_rollback_leaves_two_instances_serving() -> Result<()> {
    let (fixture, first) = start_with_balancer().await?;
    let load = fixture.load()?;
    let crash_script = format!("touch '{}'; exit 3", fixture.dir().join("broken").display());
    let push = fixture
        .push(&fixture.release(&recipe_for_second_instance("release-2", &crash_script))?, policy())
        .await?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    assert_eq!(ended.exit_code, 2, "{ended:#?}");

    fs::remove_file(fixture.dir().join("broken"))?;
    poll_until("instance 0 is rolled back", async || {
        served_release(&fixture, 0).await.ok().filter(|it| *it == first)
    })
    .await?;
    assert_all_serve(&fixture, &first).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_agent_resumes_at_the_same_instance() -> Result<()> {
    let (mut fixture, first) = start_with_balancer().await?;
    let load = fixture.load()?;
    let push =
        fixture.push(&fixture.release(&gated_recipe(&fixture, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("missing release")?.id;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!(
        [served_release(&fixture, 0).await?, served_release(&fixture, 2).await?],
        [second.clone(), first]
    );
    fixture.fleet.kill(0)?;
    fs::write(fixture.dir().join("gate"), "")?;
    poll_until("instance 1 answers", async || served_release(&fixture, 1).await.ok()).await?;
    let before = pids(&fixture);
    fixture.fleet.start(0)?;

    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_all_serve(&fixture, &second).await?;
    assert_eq!(
        pids(&fixture).intersection(&before).count(),
        2,
        "only the third instance should restart"
    );
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&fixture)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn reboot_mid_update_updates_all_instances() -> Result<()> {
    let (mut fixture, _) = start_with_balancer().await?;
    let push =
        fixture.push(&fixture.release(&gated_recipe(&fixture, "release-2"))?, policy()).await?;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    fixture.power_off(0)?;
    fs::write(fixture.dir().join("gate"), "")?;
    fixture.fleet.start(0)?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_all_serve(&fixture, &push.release.context("missing release")?.id).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn held_sockets_update_in_turn_without_a_balancer() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    daemon.replace(
        "[service.web]",
        &format!("[service.web]\nsocket = 'held'\nready = 'notify'\n{SERVICE_CONFIG}"),
    )?;
    let first = serve(&mut fixture).await?;
    let push =
        fixture.push(&fixture.release(&gated_recipe(&fixture, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("missing release")?.id;
    wait_for_output(&fixture, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!(
        [served_release(&fixture, 0).await?, served_release(&fixture, 2).await?],
        [second.clone(), first]
    );
    let waiting =
        tokio::net::TcpStream::connect((fixture.fleet.agents[0].address.ip(), SERVICE_PORT + 1));
    drop(waiting.await.context("socket of instance 1 should stay open")?);
    fs::write(fixture.dir().join("gate"), "")?;
    assert_eq!(fixture.watch(&push).wait_for_end().await?.exit_code, 0);
    assert_all_serve(&fixture, &second).await?;

    daemon.replace("instances = 3", "instances = 2")?;
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert_eq!(pids(&fixture).len(), 2);
    Ok(())
}
