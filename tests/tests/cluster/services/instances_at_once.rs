//! One host with three instances that change one at a time.

use std::{collections::BTreeSet, fs};

use anyhow::{Context, Result};
use demo::{fleet::SERVICE_PORT, releases::Recipe};
use tests::{OneDaemon, Stage, answer_at, done, policy, says, service_pids, within};

const KEYS: &str = "instances = 3\ninstances_at_once = 1\n";

/// A release that runs `commands` before the service, on instance 1 only.
fn with_second(name: &str, commands: &str) -> Recipe {
    let first = format!("if [ \"$DEPLOYINATOR_INSTANCE\" = 1 ]; then {commands}; fi");
    Recipe { first, ..Recipe::good(name) }
}

/// A release whose instance 1 starts only once the file `gate` exists.
fn gated(stage: &Stage, name: &str) -> Recipe {
    with_second(name, &format!("until [ -e '{}' ]; do sleep 0.05; done", stage.dir().join("gate").display()))
}

/// Starts the host with release 1, whose instance 1 exits while the file `broken` exists. Returns the release's id.
async fn serve(stage: &mut Stage) -> Result<String> {
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let breaks = format!("[ ! -e '{}' ] || exit 3", stage.dir().join("broken").display());
    Ok(stage.serve(&with_second("release-1", &breaks)).await?.release.context("a release")?.id)
}

async fn behind_a_balancer() -> Result<(Stage, String)> {
    let mut stage = Stage::set_with(1, KEYS).await?;
    let release = serve(&mut stage).await?;
    stage.balancer.as_ref().context("a balancer")?.reset_counters("web");
    Ok((stage, release))
}

fn fewest_in_service(stage: &Stage) -> Result<u32> {
    Ok(stage.balancer.as_ref().context("a balancer")?.counters("web").in_service_min)
}

async fn answer(stage: &Stage, instance: u16) -> Result<String> {
    answer_at(stage.fleet.agents[0].address.ip(), SERVICE_PORT + instance).await
}

async fn all_answer(stage: &Stage, release: &str) -> Result<()> {
    for instance in 0..3 {
        assert_eq!(answer(stage, instance).await?, release, "instance {instance}");
    }
    Ok(())
}

fn pids(stage: &Stage) -> BTreeSet<u32> {
    service_pids(&stage.fleet.agents[0]).into_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_serve_through_a_rollout_a_restart_a_rollback_and_a_bad_release() -> Result<()> {
    let (stage, first) = behind_a_balancer().await?;
    let load = stage.load()?;
    let second = stage.serve(&Recipe::good("release-2")).await?.release.context("a release")?.id;
    all_answer(&stage, &second).await?;
    let before = pids(&stage);
    done(&stage, &[0], "restart --wait").await?;
    assert!(pids(&stage).is_disjoint(&before));
    done(&stage, &[0], "rollback --wait").await?;
    all_answer(&stage, &first).await?;

    let before = pids(&stage);
    let bad = stage.release(&with_second("release-3", "echo no database; exit 3"))?;
    let mut watch = stage.watch(&stage.push(&bad, policy()).await?);
    let ended = watch.ended().await?;
    assert_eq!(ended.exit_code, 1, "{ended:#?}");
    let events = format!("{:?}", stage.events_at(0).await?);
    assert!(events.contains("instance 1: exited with code 3") && events.contains("no database"), "{events}");
    all_answer(&stage, &first).await?;
    assert_eq!(pids(&stage).intersection(&before).count(), 1, "the third instance was not restarted");

    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&stage)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rollback_that_fails_exits_with_2_and_leaves_two_serving() -> Result<()> {
    let (stage, first) = behind_a_balancer().await?;
    let load = stage.load()?;
    let breaks = format!("touch '{}'; exit 3", stage.dir().join("broken").display());
    let push = stage.push(&stage.release(&with_second("release-2", &breaks))?, policy()).await?;
    let ended = stage.watch(&push).ended().await?;
    assert_eq!(ended.exit_code, 2, "{ended:#?}");

    fs::remove_file(stage.dir().join("broken"))?;
    within("instance 0 is rolled back", async || answer(&stage, 0).await.ok().filter(|it| *it == first))
        .await?;
    all_answer(&stage, &first).await?;
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&stage)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_agent_continues_with_the_instance_that_status_names() -> Result<()> {
    let (mut stage, first) = behind_a_balancer().await?;
    let load = stage.load()?;
    let push = stage.push(&stage.release(&gated(&stage, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("a release")?.id;
    says(&stage, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!([answer(&stage, 0).await?, answer(&stage, 2).await?], [second.clone(), first]);
    stage.fleet.kill(0)?;
    fs::write(stage.dir().join("gate"), "")?;
    within("instance 1 answers", async || answer(&stage, 1).await.ok()).await?;
    let before = pids(&stage);
    stage.fleet.start(0)?;

    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    all_answer(&stage, &second).await?;
    assert_eq!(pids(&stage).intersection(&before).count(), 2, "only the third instance was restarted");
    let totals = load.stop().await;
    assert_eq!((totals.failed, fewest_in_service(&stage)?), (0, 2), "{:?}", totals.reasons);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_reboot_in_the_middle_completes_the_change_on_all_instances() -> Result<()> {
    let (mut stage, _) = behind_a_balancer().await?;
    let push = stage.push(&stage.release(&gated(&stage, "release-2"))?, policy()).await?;
    says(&stage, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    stage.power_off(0)?;
    fs::write(stage.dir().join("gate"), "")?;
    stage.fleet.start(0)?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    all_answer(&stage, &push.release.context("a release")?.id).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn held_sockets_take_turns_without_a_balancer_and_a_new_count_stops_all() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    daemon.replace("[service.web]", &format!("[service.web]\nsocket = 'held'\nready = 'notify'\n{KEYS}"))?;
    let first = serve(&mut stage).await?;
    let push = stage.push(&stage.release(&gated(&stage, "release-2"))?, policy()).await?;
    let second = push.release.clone().context("a release")?.id;
    says(&stage, "status", "the probe is failing on instance 1 (2 of 3)").await?;
    assert_eq!([answer(&stage, 0).await?, answer(&stage, 2).await?], [second.clone(), first]);
    let waiting = tokio::net::TcpStream::connect((stage.fleet.agents[0].address.ip(), SERVICE_PORT + 1));
    drop(waiting.await.context("the socket of instance 1 stays open")?);
    fs::write(stage.dir().join("gate"), "")?;
    assert_eq!(stage.watch(&push).ended().await?.exit_code, 0);
    all_answer(&stage, &second).await?;

    daemon.replace("instances = 3", "instances = 2")?;
    done(&stage, &[0], "restart --wait").await?;
    assert_eq!(pids(&stage).len(), 2);
    Ok(())
}
