//! Releases that an operator quarantines.

use anyhow::{Context as _, Result};
use tests::{TestFleet, expect_exit, run_ok};

use super::fixture::{hosts_on, push_command, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn manual_quarantine_lasts_until_lifted() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let first = start(&mut fixture).await?;
    let push_second = push_command(&fixture, "second", "--wait")?;
    run_ok(&fixture, &[0], &push_second).await?;
    let second = fixture.served_releases().await?.remove(0);
    let add = |release| format!("quarantine add {release} --reason leaks-memory");
    expect_exit(&fixture, &[], 0, &add(&second), (5, "--quarantine")).await?;
    run_ok(&fixture, &[0], "rollback --quarantine --reason wrong-prices --wait").await?;
    assert_eq!(hosts_on(&fixture, &first).await?, 1);
    expect_exit(&fixture, &[], 0, &push_second, (5, "wrong-prices")).await?;

    run_ok(&fixture, &[0], &format!("quarantine lift {second} --reason mistake --yes")).await?;
    run_ok(&fixture, &[0], &push_second).await?;
    run_ok(&fixture, &[0], &add(&first)).await?;
    expect_exit(&fixture, &[], 0, &format!("rollback --to {first}"), (5, "quarantined"))
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_canary_is_rolled_back_and_quarantined() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let first = start(&mut fixture).await?;
    fixture.set_policy("[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 1").await?;
    let push_second = push_command(&fixture, "second", "--until held")?;
    expect_exit(&fixture, &[], 0, &push_second, (3, "review")).await?;
    run_ok(&fixture, &[0], "rollback --quarantine --reason wrong-prices").await?;
    fixture.wait_until_all_serve(&first).await?;
    expect_exit(&fixture, &[], 0, &push_second, (5, "wrong-prices")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn quarantine_defaults_to_the_serving_release() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let first = start(&mut fixture).await?;
    let push_second = push_command(&fixture, "second", "--wait")?;
    run_ok(&fixture, &[0], &push_second).await?;
    fixture.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    let push_third = push_command(&fixture, "third", "--until held")?;
    expect_exit(&fixture, &[], 0, &push_third, (3, "review")).await?;
    let approve = format!("approve r{}", fixture.wait_for_hold("gate_approval").await?.rollout());
    expect_exit(&fixture, &[], 0, &approve, (5, "ask another deployer")).await?;

    expect_exit(&fixture, &[], 0, "rollback --quarantine --reason wrong-prices", (0, "dropping"))
        .await?;
    assert_eq!(hosts_on(&fixture, &first).await?, 1);
    expect_exit(&fixture, &[], 0, &push_second, (5, "wrong-prices")).await?;

    expect_exit(&fixture, &[], 0, &push_third, (3, "review")).await?;
    let newest = fixture.history_at(0).await?.into_iter().max_by_key(|it| it.id);
    let third = newest.and_then(|it| it.target).context("missing waiting release")?.id;
    run_ok(&fixture, &[0], &format!("rollback --from {third} --quarantine --reason same-defect"))
        .await?;
    expect_exit(&fixture, &[], 0, &push_third, (5, "same-defect")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn deployer_is_refused_before_the_rollback_begins() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "[people]\nci.role = 'deployer'\n")?;
    let first = start(&mut fixture).await?;
    for name in ["second", "third"] {
        run_ok(&fixture, &[0], &push_command(&fixture, name, "--wait")?).await?;
    }
    let rollback = format!("rollback --to {first} --quarantine --reason wrong-prices");
    expect_exit(&fixture, &fixture.person("ci")?, 0, &rollback, (5, "role operator")).await?;
    assert_eq!(fixture.history_at(0).await?.len(), 3);
    Ok(())
}
