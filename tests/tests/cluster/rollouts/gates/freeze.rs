//! The operations that a freeze blocks and allows.

use anyhow::Result;
use tests::{TestFleet, expect_exit, run_ok, wait_for_output};

use super::fixture::{add_host, hosts_on, push_command, replace_leader, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn freeze_holds_pushes_but_allows_maintenance() -> Result<()> {
    let mut fixture = TestFleet::headless(3, "")?;
    let first = start(&mut fixture).await?;
    run_ok(&fixture, &[0], &push_command(&fixture, "second", "--wait")?).await?;
    run_ok(&fixture, &[1], "freeze --reason incident-4711").await?;
    replace_leader(&mut fixture).await?;
    wait_for_output(&fixture, "status", "incident-4711").await?;
    run_ok(&fixture, &[0], "rollback web --wait").await?;

    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "third", "--dry-run")?,
        (3, "incident-4711"),
    )
    .await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "third", "--until held")?,
        (3, "deployinator thaw"),
    )
    .await?;
    run_ok(&fixture, &[0], "hosts drain h2 --wait").await?;
    run_ok(&fixture, &[0], "hosts admit h2 --wait").await?;
    assert_eq!(add_host(&mut fixture).await?, first);
    assert_eq!((fixture.migration_count("third"), hosts_on(&fixture, &first).await?), (0, 4));

    run_ok(&fixture, &[2], "thaw").await?;
    run_ok(&fixture, &[0], "watch web --until held").await?;
    assert_eq!(hosts_on(&fixture, &first).await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn override_covers_one_push_and_rollback_still_works() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let first = start(&mut fixture).await?;
    run_ok(&fixture, &[0], "freeze --reason incident").await?;
    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "fix", "--until held")?,
        (3, "gate open freeze"),
    )
    .await?;
    run_ok(&fixture, &[0], "gate open freeze --reason urgent --yes").await?;
    run_ok(&fixture, &[0], "watch --until held").await?;

    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "feature", "--until held")?,
        (3, "frozen"),
    )
    .await?;
    run_ok(&fixture, &[0], &format!("rollback --to {first} --wait")).await?;
    assert_eq!((fixture.migration_count("feature"), hosts_on(&fixture, &first).await?), (0, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_rollback_drops_a_frozen_push_and_goes_back() -> Result<()> {
    let mut fixture = TestFleet::headless(1, "")?;
    let first = start(&mut fixture).await?;
    run_ok(&fixture, &[0], &push_command(&fixture, "second", "--wait")?).await?;
    let second = fixture.served_releases().await?.remove(0);
    run_ok(&fixture, &[0], "freeze --reason incident").await?;
    expect_exit(&fixture, &[], 0, &push_command(&fixture, "third", "--until held")?, (3, "frozen"))
        .await?;
    let waiting = fixture.wait_for_hold("frozen").await?.rollout();

    let dropping = format!("dropping r{waiting}");
    expect_exit(&fixture, &[], 0, &format!("rollback --from {second} --dry-run"), (0, &dropping))
        .await?;
    expect_exit(&fixture, &[], 0, "rollback --wait", (0, &dropping)).await?;
    assert_eq!((fixture.migration_count("third"), hosts_on(&fixture, &first).await?), (0, 1));
    expect_exit(&fixture, &[], 0, &format!("watch r{waiting}"), (4, "")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn retried_ci_push_does_not_undo_a_rollback() -> Result<()> {
    let mut fixture = TestFleet::headless(2, "")?;
    let first = start(&mut fixture).await?;
    let ci_push = push_command(&fixture, "second", "--until held")?;
    run_ok(&fixture, &[0], &ci_push).await?;
    let second = fixture.served_releases().await?.remove(0);
    run_ok(&fixture, &[0], "rollback --reason loses-orders --wait").await?;
    run_ok(&fixture, &[0], "freeze --reason incident").await?;

    expect_exit(
        &fixture,
        &[],
        0,
        &push_command(&fixture, "second", "--dry-run")?,
        (3, "loses-orders"),
    )
    .await?;
    for agent in [0, 1] {
        for redeploy in [&ci_push, &format!("rollback --to {second} --until held")] {
            expect_exit(&fixture, &[], agent, redeploy, (3, "was rolled back from")).await?;
            run_ok(&fixture, &[agent], "abort").await?;
        }
    }
    assert_eq!(hosts_on(&fixture, &first).await?, 2);
    run_ok(&fixture, &[0], "thaw").await?;
    expect_exit(&fixture, &[], 0, &ci_push, (0, "loses-orders")).await.map(drop)
}
