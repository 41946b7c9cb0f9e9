//! Hosts that change together, the fallback to stopping first, and rollbacks that must not get stuck.

use std::{fs, net::TcpListener};

use anyhow::{Context, Result};
use demo::{
    fleet::BESIDE_PORT,
    programs::Programs,
    releases::{Bad, Recipe},
};
use tests::{Stage, done, ends_with, says, service_pids, typed, within};

const FALLBACK: &str = "now stops the old release first";

async fn site(hosts: usize, first: &Recipe) -> Result<Stage> {
    let mut stage =
        Stage::set_with(hosts, &format!("beside = {BESIDE_PORT}\nbeside_fallback = true\n")).await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(first).await?;
    stage.set_policy("after_canary = 'together'\ndeadlines.healthy = '10s'").await?;
    Ok(stage)
}

async fn push(stage: &Stage, recipe: &Recipe, expected: (i32, &str)) -> Result<String> {
    ends_with(stage, &[], 0, &format!("push {} --wait", stage.release(recipe)?), expected).await
}

/// A release whose `bin/serve` begins with these commands.
fn starting_with(name: &str, commands: &str) -> Recipe {
    Recipe { first: commands.into(), ..Recipe::good(name) }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_change_together_without_a_failed_request() -> Result<()> {
    let stage = site(3, &Recipe::good("r1")).await?;
    let load = stage.load()?;
    // After the canary, each host starts only once the other one does.
    let dir = stage.dir().display();
    let barrier = format!(
        "touch '{dir}'/up-$DEPLOYINATOR_HOST
        until [ $DEPLOYINATOR_HOST = h1 ] || [ -e '{dir}/up-h2' -a -e '{dir}/up-h3' ]; do sleep 0.05; done"
    );
    let output = push(&stage, &starting_with("r2", &barrier), (0, "web is live")).await?;
    assert!(
        ["took ", "migration ", ", canary ", ", other hosts "].iter().all(|it| output.contains(it)),
        "{output}"
    );
    done(&stage, &[0], "rollback --urgent --wait").await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_service_that_cannot_run_twice_falls_back_and_is_remembered() -> Result<()> {
    let stage = site(2, &Recipe::good("r1")).await?;
    let load = stage.load()?;
    push(&stage, &Recipe { bad: Some(Bad::Exit), ..Recipe::good("bad") }, (1, "quarantined")).await?;
    let lock = format!("exec 9> '{}'/lock-$DEPLOYINATOR_HOST; flock -n 9 || exit 1", stage.dir().display());
    push(&stage, &starting_with("r2", &lock), (0, "starting: beside")).await?;
    push(&stage, &starting_with("r3", &lock), (0, FALLBACK)).await?;
    let output = push(&stage, &starting_with("r4", &lock), (0, "could not run twice")).await?;
    let output = output + &done(&stage, &[0], "rollback --wait").await?;
    assert!(!output.contains("failed"), "{output}");
    ends_with(&stage, &[], 0, "restart web --wait", (0, FALLBACK)).await?;
    push(&stage, &Recipe::good("r5"), (0, "deployinator restart web")).await?;
    done(&stage, &[0], "restart web --wait").await?;
    push(&stage, &Recipe::good("r6"), (0, "starting: beside")).await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_second_copy_that_fails_in_its_soak_falls_back() -> Result<()> {
    let stage = site(2, &Recipe::good("r1")).await?;
    let policy = stage.dir().join("long-soak.toml");
    fs::write(&policy, "after_canary = 'together'\nsoak = '8s'")?;
    done(&stage, &[0], &format!("policy set {} web", policy.display())).await?;
    // The second copy passes its probe, and is killed when the test sees it soak.
    let kill = stage.dir().join("kill");
    let watchdog = format!(
        "[ $DEPLOYINATOR_SIDE = a ] || (until [ -e '{}' ]; do sleep 0.05; done; kill -9 $$) &",
        kill.display()
    );
    let recipe = starting_with("r2", &watchdog);
    let is_soaking = |status: &_| {
        let change = tests::host(status, "h1").and_then(|host| host.change.as_ref());
        change.is_some_and(|change| change.phase() == api::v1::HostPhase::Soaking)
    };
    let fail_in_soak = async {
        stage.wait_at(0, "the canary soaks", is_soaking).await?;
        Ok(fs::write(&kill, "")?)
    };
    tokio::try_join!(push(&stage, &recipe, (0, FALLBACK)), fail_in_soak).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_second_copy_without_its_inner_port_is_not_healthy() -> Result<()> {
    let backend = format!("'{}' --port 9000 &", Programs::find()?.service.display());
    for (hosts, expected) in [(1, (3, "halted")), (2, (0, FALLBACK))] {
        let stage = site(hosts, &starting_with("r1", &backend)).await?;
        let output = push(&stage, &starting_with("r2", &backend), expected).await?;
        assert!(output.contains("also listens on port 9000"), "{output}");
        tests::answer_at(stage.fleet.agents[0].address.ip(), 9000).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_taken_second_port_and_new_instances_stop_first() -> Result<()> {
    let stage = site(2, &Recipe::good("r1")).await?;
    let taken = TcpListener::bind((stage.fleet.agents[1].address.ip(), BESIDE_PORT))?;
    push(&stage, &Recipe::good("r2"), (0, FALLBACK)).await?;
    drop(taken);
    for agent in &stage.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        fs::write(
            &agent.config,
            text.replace("beside_fallback", "instances = 2\ninstances_at_once = 1\nbeside_fallback"),
        )?;
    }
    push(&stage, &Recipe::good("r3"), (0, FALLBACK)).await?;
    assert!(stage.fleet.agents.iter().all(|agent| service_pids(agent).len() == 2));
    push(&stage, &Recipe::good("r4"), (0, "starting: beside")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rollback_names_a_dead_host_and_its_return_is_noticed() -> Result<()> {
    let (mut stage, _) = Stage::serving(3).await?;
    stage.serve(&Recipe::good("r2")).await?;
    stage.power_off(2)?;
    let is_silent = |status: &_| tests::host(status, "h3").is_some_and(|host| host.silent_ms.is_some());
    stage.wait_at(0, "h3 is unreachable", is_silent).await?;
    ends_with(
        &stage,
        &[],
        0,
        "rollback --quarantine --reason bad --wait --timeout 5s",
        (75, "hosts exclude h3"),
    )
    .await?;
    ends_with(&stage, &[], 0, "rollback --urgent", (0, "h3 is unreachable, and the rollback waits")).await?;
    done(&stage, &[0], "hosts exclude h3 --reason off --yes").await?;
    done(&stage, &[0], "watch").await?;
    push(&stage, &Recipe::good("r3"), (0, "excluded hosts keep their release")).await?;
    stage.fleet.start(2)?;
    says(&stage, "status", "h3 is excluded, and serves a quarantined release").await?;
    assert_eq!(typed(&stage, &[0], "status --check").await?.0, 1);
    done(&stage, &[0], "hosts include h3 --service web").await?;
    within("the check passes", async || done(&stage, &[0], "status --check").await.ok()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rollback_blames_its_target_only_if_the_other_release_works() -> Result<()> {
    let (stage, _) = Stage::serving(1).await?;
    let marker = |name: &str| stage.dir().join(format!("{name}-fails"));
    let markers = ["r2", "r3"].map(marker);
    for (name, marker) in ["r2", "r3"].into_iter().zip(&markers) {
        stage.serve(&starting_with(name, &format!("[ ! -e '{}' ] || exit 1", marker.display()))).await?;
        fs::write(marker, "")?;
    }
    ends_with(&stage, &[], 0, "rollback --wait", (2, "fails on h1 too")).await?;
    fs::remove_file(&markers[1])?;
    let is_back = |status: &_| tests::host(status, "h1").is_some_and(|host| host.change.is_none());
    stage.wait_at(0, "r3 serves again", is_back).await?;
    ends_with(&stage, &[], 0, "rollback --wait", (1, "quarantined")).await?;
    ends_with(&stage, &[], 0, "rollback --dry-run", (0, "skipping ")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_second_step_back_is_questioned_and_a_lost_target_refused() -> Result<()> {
    let (stage, first) = Stage::serving(1).await?;
    let first = first.release.context("a release")?;
    for number in 2..10 {
        stage.serve(&Recipe::good(&format!("r{number}"))).await?;
    }
    push(&stage, &Recipe { bad: Some(Bad::Exit), ..Recipe::good("bad") }, (1, "rolled back")).await?;
    assert_eq!(crate::applications::data::decline(&stage, "rollback", false).await?, Some(5));

    let copy = stage.fleet.agents[0].state.join("releases").join(&first.id);
    within("the host has deleted its copy", async || (!copy.exists()).then_some(())).await?;
    done(&stage, &[0], &format!("rollback --to {} --dry-run", first.id)).await?;
    fs::remove_dir_all(&first.source)?;
    ends_with(&stage, &[], 0, &format!("rollback --to {}", first.id), (5, "no host of web has"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_rollback_falls_back_but_the_only_included_host_does_not() -> Result<()> {
    let stage = site(2, &starting_with("r1", &format!("export PORT={}", demo::fleet::SERVICE_PORT))).await?;
    let status = stage.fleet.status().await?;
    let first = tests::web(&status).and_then(|web| web.completed.clone()).context("a release")?.id;
    for name in ["r2", "r3"] {
        push(&stage, &Recipe::good(name), (0, "starting: beside")).await?;
    }
    ends_with(&stage, &[], 0, &format!("rollback --to {first} --wait"), (0, FALLBACK)).await?;
    done(&stage, &[0], "hosts exclude h2 --reason off --yes").await?;
    let output =
        push(&stage, &Recipe { bad: Some(Bad::Exit), ..Recipe::good("bad") }, (1, "quarantined")).await?;
    assert!(!output.contains(FALLBACK), "{output}");
    Ok(())
}
