//! Releases that a person has found bad.

use anyhow::{Context as _, Result};
use tests::{Stage, done, ends_with};

use super::fixture::{hosts_on, push, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_release_that_a_person_quarantined_stays_out_until_that_is_lifted() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    let first = start(&mut stage).await?;
    let push_second = push(&stage, "second", "--wait")?;
    done(&stage, &[0], &push_second).await?;
    let second = stage.answers().await?.remove(0);
    let add = |release| format!("quarantine add {release} --reason leaks-memory");
    ends_with(&stage, &[], 0, &add(&second), (5, "--quarantine")).await?;
    done(&stage, &[0], "rollback --quarantine --reason wrong-prices --wait").await?;
    assert_eq!(hosts_on(&stage, &first).await?, 1);
    ends_with(&stage, &[], 0, &push_second, (5, "wrong-prices")).await?;

    done(&stage, &[0], &format!("quarantine lift {second} --reason mistake --yes")).await?;
    done(&stage, &[0], &push_second).await?;
    done(&stage, &[0], &add(&first)).await?;
    ends_with(&stage, &[], 0, &format!("rollback --to {first}"), (5, "quarantined")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_canary_is_rolled_back_and_quarantined() -> Result<()> {
    let mut stage = Stage::headless(2, "")?;
    let first = start(&mut stage).await?;
    stage.set_policy("[[gate]]\nname = 'review'\nat = 'wave'\napprovals = 1").await?;
    let push_second = push(&stage, "second", "--until held")?;
    ends_with(&stage, &[], 0, &push_second, (3, "review")).await?;
    done(&stage, &[0], "rollback --quarantine --reason wrong-prices").await?;
    stage.all_on(&first).await?;
    ends_with(&stage, &[], 0, &push_second, (5, "wrong-prices")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn the_serving_release_is_quarantined_unless_the_waiting_one_is_named() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    let first = start(&mut stage).await?;
    let push_second = push(&stage, "second", "--wait")?;
    done(&stage, &[0], &push_second).await?;
    stage.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    let push_third = push(&stage, "third", "--until held")?;
    ends_with(&stage, &[], 0, &push_third, (3, "review")).await?;
    let approve = format!("approve r{}", stage.held_by("gate_approval").await?.rollout());
    ends_with(&stage, &[], 0, &approve, (5, "ask another deployer")).await?;

    ends_with(&stage, &[], 0, "rollback --quarantine --reason wrong-prices", (0, "dropping")).await?;
    assert_eq!(hosts_on(&stage, &first).await?, 1);
    ends_with(&stage, &[], 0, &push_second, (5, "wrong-prices")).await?;

    ends_with(&stage, &[], 0, &push_third, (3, "review")).await?;
    let newest = stage.history_at(0).await?.into_iter().max_by_key(|it| it.id);
    let third = newest.and_then(|it| it.target).context("the waiting release")?.id;
    done(&stage, &[0], &format!("rollback --from {third} --quarantine --reason same-defect")).await?;
    ends_with(&stage, &[], 0, &push_third, (5, "same-defect")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_deployer_is_refused_before_the_rollback_begins() -> Result<()> {
    let mut stage = Stage::headless(1, "[people]\nci.role = 'deployer'\n")?;
    let first = start(&mut stage).await?;
    for name in ["second", "third"] {
        done(&stage, &[0], &push(&stage, name, "--wait")?).await?;
    }
    let rollback = format!("rollback --to {first} --quarantine --reason wrong-prices");
    ends_with(&stage, &stage.person("ci")?, 0, &rollback, (5, "role operator")).await?;
    assert_eq!(stage.history_at(0).await?.len(), 3);
    Ok(())
}
