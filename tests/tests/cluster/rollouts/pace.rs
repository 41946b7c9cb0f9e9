//! Updates of several hosts at once, the fallback from a blue-green update to stopping the old
//! release first, and rollbacks that must not get stuck.

use std::{
    fs,
    net::TcpListener,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use demo::{
    fleet::BESIDE_PORT,
    programs::Programs,
    releases::{Defect, Recipe},
};
use tests::{TestFleet, expect_exit, poll_until, run_cli, run_ok, service_pids, wait_for_output};

const FALLBACK: &str = "now stops the old release first";

async fn start_fleet(hosts: usize, first: &Recipe) -> Result<TestFleet> {
    let mut fixture = TestFleet::with_service_config(
        hosts,
        &format!("beside = {BESIDE_PORT}\nbeside_fallback = true\n"),
    )
    .await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(first).await?;
    fixture.set_policy("after_canary = 'together'\ndeadlines.healthy = '10s'").await?;
    Ok(fixture)
}

async fn push(fixture: &TestFleet, recipe: &Recipe, expected: (i32, &str)) -> Result<String> {
    expect_exit(
        fixture,
        &[],
        0,
        &format!("push {} --wait --details", fixture.release(recipe)?),
        expected,
    )
    .await
}

/// A release whose `bin/serve` begins with these commands.
fn recipe_with_prelude(name: &str, commands: &str) -> Recipe {
    Recipe { prelude: commands.into(), ..Recipe::good(name) }
}

#[tokio::test(flavor = "multi_thread")]
async fn hosts_change_together_without_a_failed_request() -> Result<()> {
    let fixture = start_fleet(3, &Recipe::good("r1")).await?;
    let load = fixture.load()?;
    // h1 is the canary. The services on h2 and h3 wait for each other, so they start only if both
    // update at once.
    let dir = fixture.dir().display();
    let barrier = format!(
        "touch '{dir}'/up-$DEPLOYINATOR_HOST
        until [ $DEPLOYINATOR_HOST = h1 ] || [ -e '{dir}/up-h2' -a -e '{dir}/up-h3' ]; do sleep 0.05; done"
    );
    let output = push(&fixture, &recipe_with_prelude("r2", &barrier), (0, "web is live")).await?;
    assert!(
        ["took ", "migration ", ", canary ", ", other hosts "].iter().all(|it| output.contains(it)),
        "{output}"
    );
    run_ok(&fixture, &[0], "rollback --urgent --wait").await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn stop_first_fallback_is_remembered() -> Result<()> {
    let fixture = start_fleet(2, &Recipe::good("r1")).await?;
    let load = fixture.load()?;
    push(&fixture, &Recipe { bad: Some(Defect::Exit), ..Recipe::good("bad") }, (1, "quarantined"))
        .await?;
    let lock = format!(
        "exec 9> '{}'/lock-$DEPLOYINATOR_HOST; flock -n 9 || exit 1",
        fixture.dir().display()
    );
    push(&fixture, &recipe_with_prelude("r2", &lock), (0, "starting: beside")).await?;
    push(&fixture, &recipe_with_prelude("r3", &lock), (0, FALLBACK)).await?;
    let output =
        push(&fixture, &recipe_with_prelude("r4", &lock), (0, "could not run twice")).await?;
    let output = output + &run_ok(&fixture, &[0], "rollback --wait").await?;
    assert!(!output.contains("failed"), "{output}");
    expect_exit(&fixture, &[], 0, "restart web --wait", (0, FALLBACK)).await?;
    push(&fixture, &Recipe::good("r5"), (0, "deployinator restart web")).await?;
    run_ok(&fixture, &[0], "restart web --wait").await?;
    push(&fixture, &Recipe::good("r6"), (0, "starting: beside")).await?;
    let totals = load.stop().await;
    assert!(totals.requests > 0 && totals.failed == 0, "{totals:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn second_copy_that_fails_in_its_soak_falls_back() -> Result<()> {
    let fixture = start_fleet(2, &Recipe::good("r1")).await?;
    let policy = fixture.dir().join("long-soak.toml");
    fs::write(&policy, "after_canary = 'together'\nsoak = '8s'")?;
    run_ok(&fixture, &[0], &format!("policy set {} web", policy.display())).await?;
    // The new process, which runs beside the old one, passes its probe. The test kills it once it
    // is soaking.
    let kill = fixture.dir().join("kill");
    let watchdog = format!(
        "[ $DEPLOYINATOR_SIDE = a ] || (until [ -e '{}' ]; do sleep 0.05; done; kill -9 $$) &",
        kill.display()
    );
    let recipe = recipe_with_prelude("r2", &watchdog);
    let is_soaking = |status: &_| {
        let change = tests::host(status, "h1").and_then(|host| host.change.as_ref());
        change.is_some_and(|change| change.phase() == api::v1::HostPhase::Soaking)
    };
    let fail_in_soak = async {
        fixture.wait_at(0, "the canary soaks", is_soaking).await?;
        Ok(fs::write(&kill, "")?)
    };
    tokio::try_join!(push(&fixture, &recipe, (0, FALLBACK)), fail_in_soak).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn second_copy_without_its_inner_port_is_not_healthy() -> Result<()> {
    let backend = format!("'{}' --port 9000 &", Programs::find()?.service.display());
    for (hosts, expected) in [(1, (3, "halted")), (2, (0, FALLBACK))] {
        let fixture = start_fleet(hosts, &recipe_with_prelude("r1", &backend)).await?;
        let output = push(&fixture, &recipe_with_prelude("r2", &backend), expected).await?;
        assert!(output.contains("also listens on port 9000"), "{output}");
        tests::query_release_at(fixture.fleet.agents[0].address.ip(), 9000).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn busy_port_or_new_instance_count_causes_fallback() -> Result<()> {
    let fixture = start_fleet(2, &Recipe::good("r1")).await?;
    let taken = TcpListener::bind((fixture.fleet.agents[1].address.ip(), BESIDE_PORT))?;
    push(&fixture, &Recipe::good("r2"), (0, FALLBACK)).await?;
    drop(taken);
    for agent in &fixture.fleet.agents {
        let text = fs::read_to_string(&agent.config)?;
        fs::write(
            &agent.config,
            text.replace(
                "beside_fallback",
                "instances = 2\ninstances_at_once = 1\nbeside_fallback",
            ),
        )?;
    }
    push(&fixture, &Recipe::good("r3"), (0, FALLBACK)).await?;
    assert!(fixture.fleet.agents.iter().all(|agent| service_pids(agent).len() == 2));
    push(&fixture, &Recipe::good("r4"), (0, "starting: beside")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_reports_dead_host_and_detects_its_return() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    fixture.serve(&Recipe::good("r2")).await?;
    fixture.power_off(2)?;
    let is_silent =
        |status: &_| tests::host(status, "h3").is_some_and(|host| host.silent_ms.is_some());
    fixture.wait_at(0, "h3 is unreachable", is_silent).await?;
    expect_exit(
        &fixture,
        &[],
        0,
        "rollback --quarantine --reason bad --wait --timeout 5s",
        (75, "hosts exclude h3"),
    )
    .await?;
    expect_exit(
        &fixture,
        &[],
        0,
        "rollback --urgent",
        (0, "h3 is unreachable, and the rollback waits"),
    )
    .await?;
    run_ok(&fixture, &[0], "hosts exclude h3 --reason off --yes").await?;
    run_ok(&fixture, &[0], "watch").await?;
    push(&fixture, &Recipe::good("r3"), (0, "excluded hosts keep their release")).await?;
    fixture.fleet.start(2)?;
    wait_for_output(&fixture, "status", "h3 is excluded, and serves a quarantined release").await?;
    assert_eq!(run_cli(&fixture, &[0], "status --check").await?.0, 1);
    run_ok(&fixture, &[0], "hosts include h3 --service web").await?;
    poll_until("the check passes", async || run_ok(&fixture, &[0], "status --check").await.ok())
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_blames_target_only_if_current_works() -> Result<()> {
    let (fixture, _) = TestFleet::serving(1).await?;
    let marker = |name: &str| fixture.dir().join(format!("{name}-fails"));
    let markers = ["r2", "r3"].map(marker);
    for (name, marker) in ["r2", "r3"].into_iter().zip(&markers) {
        fixture
            .serve(&recipe_with_prelude(
                name,
                &format!("[ ! -e '{}' ] || exit 1", marker.display()),
            ))
            .await?;
        fs::write(marker, "")?;
    }
    expect_exit(&fixture, &[], 0, "rollback --wait", (2, "fails on h1 too")).await?;
    fs::remove_file(&markers[1])?;
    let is_back = |status: &_| tests::host(status, "h1").is_some_and(|host| host.change.is_none());
    fixture.wait_at(0, "r3 serves again", is_back).await?;
    expect_exit(&fixture, &[], 0, "rollback --wait", (1, "quarantined")).await?;
    expect_exit(&fixture, &[], 0, "rollback --dry-run", (0, "skipping ")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_confirms_repeats_and_refuses_lost_target() -> Result<()> {
    let (fixture, first) = TestFleet::serving(1).await?;
    let first = first.release.context("missing release")?;
    for number in 2..10 {
        fixture.serve(&Recipe::good(&format!("r{number}"))).await?;
    }
    push(&fixture, &Recipe { bad: Some(Defect::Exit), ..Recipe::good("bad") }, (1, "rolled back"))
        .await?;
    assert_eq!(
        crate::applications::data::run_and_decline(&fixture, "rollback", false).await?,
        Some(5)
    );

    let copy = fixture.fleet.agents[0].state.join("releases").join(&first.id);
    poll_until("the host has deleted its copy", async || (!copy.exists()).then_some(())).await?;
    run_ok(&fixture, &[0], &format!("rollback --to {} --dry-run", first.id)).await?;
    fs::remove_dir_all(&first.source)?;
    expect_exit(&fixture, &[], 0, &format!("rollback --to {}", first.id), (5, "no host of web has"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn fallback_covers_rollbacks_but_not_a_sole_host() -> Result<()> {
    let fixture = start_fleet(
        2,
        &recipe_with_prelude("r1", &format!("export PORT={}", demo::fleet::SERVICE_PORT)),
    )
    .await?;
    let status = fixture.fleet.status().await?;
    let first =
        tests::web(&status).and_then(|web| web.completed.clone()).context("missing release")?.id;
    for name in ["r2", "r3"] {
        push(&fixture, &Recipe::good(name), (0, "starting: beside")).await?;
    }
    expect_exit(&fixture, &[], 0, &format!("rollback --to {first} --wait"), (0, FALLBACK)).await?;
    run_ok(&fixture, &[0], "hosts exclude h2 --reason off --yes").await?;
    let output = push(
        &fixture,
        &Recipe { bad: Some(Defect::Exit), ..Recipe::good("bad") },
        (1, "quarantined"),
    )
    .await?;
    assert!(!output.contains(FALLBACK), "{output}");
    Ok(())
}

/// Pushes a release, and kills it in its soak, after the processes `others`. Returns the time from
/// then until the push has failed. The release defines the soak, because the test balancer counts
/// as a target group, where the policy's soak always applies.
async fn crash_in_soak(fixture: &TestFleet, soak: &str, others: &[u32]) -> Result<Duration> {
    let trigger = fixture.dir().join("crash");
    let others = others.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
    let watchdog = format!(
        "(until [ -e '{}' ]; do sleep 0.05; done; kill -9 {others} $$) &",
        trigger.display()
    );
    let release = fixture.release(&recipe_with_prelude("bad", &watchdog))?;
    fs::write(
        format!("{release}/deployinator.toml"),
        format!("version = 1\n[service.web]\nsoak = '{soak}'"),
    )?;
    let command = format!("push {release} --wait");
    let failed_push = expect_exit(fixture, &[], 0, &command, (1, "rolled back"));

    let is_soaking = |status: &_| {
        let change = tests::host(status, "h1").and_then(|host| host.change.as_ref());
        change.is_some_and(|change| change.phase() == api::v1::HostPhase::Soaking)
    };
    let crash = async {
        fixture.wait_at(0, "the canary soaks", is_soaking).await?;
        let crashed = Instant::now();
        fs::write(&trigger, "")?;
        Ok(crashed)
    };
    let (_, crashed) = tokio::try_join!(failed_push, crash)?;
    Ok(crashed.elapsed())
}

/// One host that has completed its first blue-green update, and its service's processes.
async fn start_proven_host() -> Result<(TestFleet, Vec<u32>)> {
    let fixture = start_fleet(1, &Recipe::good("r1")).await?;
    push(&fixture, &Recipe::good("r2"), (0, "starting: beside")).await?;
    let pids = service_pids(&fixture.fleet.agents[0]);
    Ok((fixture, pids))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn failed_canary_waits_for_neither_soak_nor_settle() -> Result<()> {
    let (fixture, old) = start_proven_host().await?;
    fixture.set_policy("settle = '1h'").await?;
    crash_in_soak(&fixture, "10m", &[]).await?;
    assert!(service_pids(&fixture.fleet.agents[0]).contains(&old[0]));

    push(&fixture, &Recipe::good("r3"), (0, "web is live")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restarted_old_release_soaks_again() -> Result<()> {
    let (fixture, old) = start_proven_host().await?;
    let took = crash_in_soak(&fixture, "8s", &old).await?;
    assert!(took >= Duration::from_secs(8), "{took:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn settle_keeps_only_the_rollback_target_running() -> Result<()> {
    let (fixture, old) = start_proven_host().await?;
    fixture.set_policy("settle = '1h'").await?;
    push(&fixture, &Recipe::good("r3"), (0, "web is live")).await?;

    run_ok(&fixture, &[0], "rollback --wait").await?;
    let is_alone = async || (service_pids(&fixture.fleet.agents[0]) == old).then_some(());
    poll_until("only the old process runs", is_alone).await
}
