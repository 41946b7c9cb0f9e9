//! `rollback` goes where its caller meant, also when there are two callers.

use std::fs;

use anyhow::{Context, Result};
use api::v1::{Basis, RollbackRequest};
use demo::releases::{Bad, Recipe};
use tests::{Stage, by, client, done, ends_with, typed, web};
use tonic::Code;

/// While this file exists, releases 2 and 3 do not start.
const GATE: &str = "gate";

/// One host after releases 1 to 3, each with a migration and a git revision; and their ids.
async fn after_three_releases() -> Result<(Stage, Vec<String>)> {
    let (stage, first) = Stage::serving(1).await?;
    let mut ids = vec![first.release.context("a release")?.id];
    for (name, revision) in [("release-2", "2222abcdef"), ("release-3", "3333abcdef")] {
        let first = format!("while [ -e '{}' ]; do sleep 0.05; done", stage.dir().join(GATE).display());
        let source = stage.release(&Recipe { first, ..Recipe::good(name) })?;
        done(&stage, &[0], &format!("push {source} --git-rev {revision} --wait")).await?;
        ids.push(completed(&stage).await?);
    }
    Ok((stage, ids))
}

async fn completed(stage: &Stage) -> Result<String> {
    let status = stage.fleet.status().await?;
    Ok(web(&status).and_then(|web| web.completed.clone()).context("a completed release")?.id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn two_roll_backs_at_once_go_back_one_release() -> Result<()> {
    let (mut stage, ids) = after_three_releases().await?;
    let basis = Some(Basis { revision: stage.fleet.status().await?.revision, active: None });
    // The roll back cannot end before both commands have.
    fs::write(stage.dir().join(GATE), "")?;
    tokio::try_join!(done(&stage, &[0], "rollback web"), done(&stage, &[0], "rollback web"))?;
    fs::remove_file(stage.dir().join(GATE))?;
    stage.all_on(&ids[1]).await?;

    let late = RollbackRequest { service: "web".into(), by: by("the same alarm"), basis };
    let refused = client(stage.fleet.agents[0].address).await?.rollback(late).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::Aborted));
    assert_eq!(stage.history_at(0).await?.len(), 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_roll_back_names_the_migrations_that_it_crosses_and_runs_none() -> Result<()> {
    let (mut stage, ids) = after_three_releases().await?;
    let said = done(&stage, &[0], &format!("rollback --to {} --dry-run", ids[0])).await?;
    let names = |said: &str| {
        ids.iter().map(|id| said.contains(&format!("bin/migrate of {}", &id[..12]))).collect::<Vec<_>>()
    };
    assert_eq!(names(&said), [false, true, true], "{said}");
    assert_eq!(stage.history_at(0).await?.len(), 3, "a dry run changes nothing");
    let said = done(&stage, &[0], "rollback --to 2222abc --wait").await?;
    assert_eq!(names(&said), [false, false, true], "{said}");
    assert!(!said.contains("migrating"), "{said}");
    stage.all_on(&ids[1]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn from_does_nothing_once_the_service_has_left_the_release() -> Result<()> {
    let (mut stage, ids) = after_three_releases().await?;
    let bad = stage.release(&Recipe { bad: Some(Bad::Exit), ..Recipe::good("release-4") })?;
    assert_eq!(typed(&stage, &[0], &format!("push {bad} --git-rev 4444abcdef --wait")).await?.0, 1);
    for from in ["4444abcdef", &bad] {
        ends_with(&stage, &[], 0, &format!("rollback --from {from} --wait"), (0, "nothing to do")).await?;
    }
    ends_with(&stage, &[], 0, "rollback --dry-run", (0, "already rolled back")).await?;
    ends_with(&stage, &[], 0, "rollback --from 5555", (5, "no release")).await?;
    stage.all_on(&ids[2]).await?;
    for _ in 0..2 {
        done(&stage, &[0], &format!("rollback --from {} --wait", ids[2])).await?;
    }
    stage.all_on(&ids[1]).await.map(drop)
}
