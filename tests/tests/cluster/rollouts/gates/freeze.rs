//! What a freeze holds, and what it does not.

use anyhow::Result;
use tests::{Stage, done, ends_with, says};

use super::fixture::{add_host, hosts_on, push, replace_leader, start};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_freeze_holds_a_push_but_no_rollback_maintenance_or_new_host() -> Result<()> {
    let mut stage = Stage::headless(3, "")?;
    let first = start(&mut stage).await?;
    done(&stage, &[0], &push(&stage, "second", "--wait")?).await?;
    done(&stage, &[1], "freeze --reason incident-4711").await?;
    replace_leader(&mut stage).await?;
    says(&stage, "status", "incident-4711").await?;
    done(&stage, &[0], "rollback web --wait").await?;

    ends_with(&stage, &[], 0, &push(&stage, "third", "--dry-run")?, (3, "incident-4711")).await?;
    ends_with(&stage, &[], 0, &push(&stage, "third", "--until held")?, (3, "deployinator thaw")).await?;
    done(&stage, &[0], "hosts drain h2 --wait").await?;
    done(&stage, &[0], "hosts admit h2 --wait").await?;
    assert_eq!(add_host(&mut stage).await?, first);
    assert_eq!((stage.migrations_of("third"), hosts_on(&stage, &first).await?), (0, 4));

    done(&stage, &[2], "thaw").await?;
    done(&stage, &[0], "watch web --until held").await?;
    assert_eq!(hosts_on(&stage, &first).await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn an_override_lets_one_fix_through_and_a_waiting_push_does_not_block_the_way_back() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    let first = start(&mut stage).await?;
    done(&stage, &[0], "freeze --reason incident").await?;
    ends_with(&stage, &[], 0, &push(&stage, "fix", "--until held")?, (3, "gate open freeze")).await?;
    done(&stage, &[0], "gate open freeze --reason urgent --yes").await?;
    done(&stage, &[0], "watch --until held").await?;

    ends_with(&stage, &[], 0, &push(&stage, "feature", "--until held")?, (3, "frozen")).await?;
    done(&stage, &[0], &format!("rollback --to {first} --wait")).await?;
    assert_eq!((stage.migrations_of("feature"), hosts_on(&stage, &first).await?), (0, 1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_rollback_drops_a_frozen_push_and_goes_back() -> Result<()> {
    let mut stage = Stage::headless(1, "")?;
    let first = start(&mut stage).await?;
    done(&stage, &[0], &push(&stage, "second", "--wait")?).await?;
    let second = stage.answers().await?.remove(0);
    done(&stage, &[0], "freeze --reason incident").await?;
    ends_with(&stage, &[], 0, &push(&stage, "third", "--until held")?, (3, "frozen")).await?;
    let waiting = stage.held_by("frozen").await?.rollout();

    let dropping = format!("dropping r{waiting}");
    ends_with(&stage, &[], 0, &format!("rollback --from {second} --dry-run"), (0, &dropping)).await?;
    ends_with(&stage, &[], 0, "rollback --wait", (0, &dropping)).await?;
    assert_eq!((stage.migrations_of("third"), hosts_on(&stage, &first).await?), (0, 1));
    ends_with(&stage, &[], 0, &format!("watch r{waiting}"), (4, "")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_retried_job_does_not_undo_a_rollback() -> Result<()> {
    let mut stage = Stage::headless(2, "")?;
    let first = start(&mut stage).await?;
    let job = push(&stage, "second", "--until held")?;
    done(&stage, &[0], &job).await?;
    let second = stage.answers().await?.remove(0);
    done(&stage, &[0], "rollback --reason loses-orders --wait").await?;
    done(&stage, &[0], "freeze --reason incident").await?;

    ends_with(&stage, &[], 0, &push(&stage, "second", "--dry-run")?, (3, "loses-orders")).await?;
    for agent in [0, 1] {
        for forward in [&job, &format!("rollback --to {second} --until held")] {
            ends_with(&stage, &[], agent, forward, (3, "was rolled back from")).await?;
            done(&stage, &[agent], "abort").await?;
        }
    }
    assert_eq!(hosts_on(&stage, &first).await?, 2);
    done(&stage, &[0], "thaw").await?;
    ends_with(&stage, &[], 0, &job, (0, "loses-orders")).await.map(drop)
}
