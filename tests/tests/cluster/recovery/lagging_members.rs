//! A reachable member that does not copy the log fails `status --check`.

use anyhow::Result;
use api::v1::Notice;
use tests::{TestFleet, enable_metrics, expect_exit, poll_until, run_ok, scrape};

async fn wait_for_check(fixture: &TestFleet, host: usize, expected: (i32, &str)) -> Result<()> {
    let check = async || expect_exit(fixture, &[], host, "status --check", expected).await.ok();
    poll_until("the check has its result", check).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn voter_that_a_restored_majority_contradicts_can_rejoin() -> Result<()> {
    let (mut fixture, _) = TestFleet::serving(3).await?;
    let metrics = enable_metrics(&fixture)?;
    (0..2).try_for_each(|host| fixture.copy_disk(host))?;
    fixture.serve(&demo::releases::Recipe::good("release-2")).await?;
    (0..3).try_for_each(|host| fixture.power_off(host))?;
    for host in 0..2 {
        fixture.restore_disk(host)?;
        fixture.fleet.start(host)?;
    }
    poll_until("two voters commit", async || run_ok(&fixture, &[0], "thaw").await.ok()).await?;
    fixture.fleet.start(2)?;
    wait_for_check(&fixture, 0, (1, Notice::LAGGING)).await?;
    poll_until("the leader counts it", async || {
        let samples = scrape(metrics[0]).await.ok()? + &scrape(metrics[1]).await.ok()?;
        let mut lines = samples.lines().filter(|it| it.starts_with("deployinator_lagging_members"));
        lines.any(|it| it.ends_with(" 1.0")).then_some(())
    })
    .await?;

    // The manual's steps.
    fixture.fleet.kill(2)?;
    fixture.reset_log(2)?;
    run_ok(&fixture, &[0], "hosts remove h3 --reason test --yes").await?;
    fixture.fleet.start(2)?;

    wait_for_check(&fixture, 0, (1, "cluster choose --host h3")).await?;
    run_ok(&fixture, &[0], "cluster choose --host h3 --reason test --yes").await?;
    wait_for_check(&fixture, 0, (0, "")).await
}
