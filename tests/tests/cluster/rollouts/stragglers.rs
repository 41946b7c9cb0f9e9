//! Hosts that return during a rollout, or stay behind after one.

use anyhow::Result;
use demo::releases::Recipe;
use tests::{TestFleet, WAIT_TIMEOUT, expect_exit, host, run_ok, service_pid, wait_for_output};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn restart_reaches_a_removed_host_that_has_rejoined() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let old_process = service_pid(&fixture.fleet.agents[2])?;
    for command in ["freeze --reason test", "restart web", "hosts remove h3 --reason test --yes"] {
        run_ok(&fixture, &[0], command).await?;
    }
    fixture.fleet.wait_for("h3 has rejoined", WAIT_TIMEOUT, |it| host(it, "h3").is_some()).await?;

    run_ok(&fixture, &[0], "thaw").await?;
    run_ok(&fixture, &[0], "watch --service web").await?;
    assert_ne!(service_pid(&fixture.fleet.agents[2])?, old_process);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_fails_for_a_split_that_was_not_tolerated() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(2).await?;
    let fails_on_h2 = |name| {
        let prelude = "[ $DEPLOYINATOR_HOST = h1 ] || exit 1".to_owned();
        Recipe { prelude, ..Recipe::good(name) }
    };
    run_ok(&fixture, &[0], "hosts exclude h2 --reason test --yes").await?;
    let output = run_ok(&fixture, &[0], "restart web --wait").await?;
    assert!(output.contains("live on h1\n") && output.contains("secrets of web: h2"), "{output}");
    fixture.serve(&fails_on_h2("release-2")).await?;
    run_ok(&fixture, &[0], "status --check").await?;

    run_ok(&fixture, &[0], "hosts include h2 --reason test").await?;
    wait_for_output(&fixture, "status", "not on the completed release").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, "not on the completed release")).await?;
    run_ok(&fixture, &[0], "hosts exclude h1 --reason test --yes").await?;
    expect_exit(&fixture, &[], 0, "status --check", (1, "not on the completed release")).await?;
    run_ok(&fixture, &[0], "hosts include h1 --reason test").await?;

    run_ok(&fixture, &[0], "policy set failure_tolerance=1 web").await?;
    let source = fixture.release(&fails_on_h2("release-3"))?;
    run_ok(&fixture, &[0], &format!("push {source} --service web --wait")).await?;
    fixture.wait_for_hold("host_failed").await?;
    run_ok(&fixture, &[0], "status --check").await?;
    Ok(())
}
