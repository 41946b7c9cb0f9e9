//! Releases that a person has found bad.

use anyhow::Result;
use tests::{Stage, done, ends_with};

use super::fixture::{hosts_on, push, start};

#[tokio::test(flavor = "multi_thread")]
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
