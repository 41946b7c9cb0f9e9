//! `rollback` picks the intended release, even with concurrent callers.

use std::fs;

use anyhow::{Context, Result};
use api::v1::{Basis, RollbackRequest};
use demo::releases::{Defect, Recipe};
use tests::{TestFleet, client, expect_exit, run_cli, run_ok, test_operator, web};
use tonic::Code;

/// While this file exists, releases 2 and 3 do not start.
const BLOCK_START_FILE: &str = "gate";

/// Deploys releases 1 to 3 to one host, and returns the fleet and the release ids. Each release has
/// a migration, and releases 2 and 3 have a git revision.
async fn after_three_releases() -> Result<(TestFleet, Vec<String>)> {
    let (fixture, first) = TestFleet::serving(1).await?;
    let mut ids = vec![first.release.context("missing release")?.id];
    for (name, revision) in [("release-2", "2222abcdef"), ("release-3", "3333abcdef")] {
        let prelude = format!(
            "while [ -e '{}' ]; do sleep 0.05; done",
            fixture.dir().join(BLOCK_START_FILE).display()
        );
        let source = fixture.release(&Recipe { prelude, ..Recipe::good(name) })?;
        run_ok(&fixture, &[0], &format!("push {source} --git-rev {revision} --wait")).await?;
        ids.push(completed_release(&fixture).await?);
    }
    Ok((fixture, ids))
}

async fn completed_release(fixture: &TestFleet) -> Result<String> {
    let status = fixture.fleet.status().await?;
    Ok(web(&status).and_then(|web| web.completed.clone()).context("missing completed release")?.id)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn concurrent_rollbacks_go_back_one_release() -> Result<()> {
    let (mut fixture, ids) = after_three_releases().await?;
    let basis = Some(Basis { revision: fixture.fleet.status().await?.revision, active: None });
    // Keep the rollback from finishing until both commands have returned.
    fs::write(fixture.dir().join(BLOCK_START_FILE), "")?;
    tokio::try_join!(
        run_ok(&fixture, &[0], "rollback web"),
        run_ok(&fixture, &[0], "rollback web")
    )?;
    fs::remove_file(fixture.dir().join(BLOCK_START_FILE))?;
    fixture.wait_until_all_serve(&ids[1]).await?;

    let stale_request =
        RollbackRequest { service: "web".into(), by: test_operator("the same alarm"), basis };
    let refused = client(fixture.fleet.agents[0].address).await?.rollback(stale_request).await;
    assert_eq!(refused.err().map(|status| status.code()), Some(Code::Aborted));
    assert_eq!(fixture.history_at(0).await?.len(), 4);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_lists_crossed_migrations_and_runs_none() -> Result<()> {
    let (mut fixture, ids) = after_three_releases().await?;
    let output = run_ok(&fixture, &[0], &format!("rollback --to {} --dry-run", ids[0])).await?;
    let listed_migrations = |output: &str| {
        [&ids[0][..12], "2222abcdef", "3333abcdef"]
            .iter()
            .map(|name| output.contains(&format!("the migration of {name}")))
            .collect::<Vec<_>>()
    };
    assert_eq!(listed_migrations(&output), [false, true, true], "{output}");
    assert_eq!(fixture.history_at(0).await?.len(), 3, "a dry run should change nothing");
    let output = run_ok(&fixture, &[0], "rollback --to 2222abc --wait").await?;
    assert_eq!(listed_migrations(&output), [false, false, true], "{output}");
    assert!(!output.contains("migrating"), "{output}");
    fixture.wait_until_all_serve(&ids[1]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_from_an_inactive_release_is_a_no_op() -> Result<()> {
    let (mut fixture, ids) = after_three_releases().await?;
    let bad = fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-4") })?;
    assert_eq!(
        run_cli(&fixture, &[0], &format!("push {bad} --git-rev 4444abcdef --wait")).await?.0,
        1
    );
    for from in ["4444abcdef", &bad] {
        expect_exit(
            &fixture,
            &[],
            0,
            &format!("rollback --from {from} --wait"),
            (0, "nothing to do"),
        )
        .await?;
    }
    expect_exit(&fixture, &[], 0, "rollback --dry-run", (0, "already rolled back")).await?;
    expect_exit(&fixture, &[], 0, "rollback --from 5555", (5, "no release")).await?;
    fixture.wait_until_all_serve(&ids[2]).await?;
    for _ in 0..2 {
        run_ok(&fixture, &[0], &format!("rollback --from {} --wait", ids[2])).await?;
    }
    fixture.wait_until_all_serve(&ids[1]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_from_a_commit_leaves_all_of_its_builds() -> Result<()> {
    let (mut fixture, ids) = after_three_releases().await?;
    let rebuilt = fixture.release(&Recipe::good("release-3-again"))?;
    run_ok(&fixture, &[0], &format!("push {rebuilt} --git-rev 3333abcdef --wait")).await?;
    for expected in ["another build of 3333abcdef", "nothing to do"] {
        expect_exit(&fixture, &[], 0, "rollback --from 3333abcdef --wait", (0, expected)).await?;
        fixture.wait_until_all_serve(&ids[1]).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs git"]
async fn push_of_an_older_commit_is_not_silent() -> Result<()> {
    const WARNING: &str = "is older than";
    let (fixture, _) = TestFleet::serving(1).await?;
    let root = fixture.release(&Recipe::good("project"))?;
    let git = |arguments: &str| -> Result<()> {
        let mut git = std::process::Command::new("git");
        git.args(["-c", "user.name=a", "-c", "user.email=a@example.com"]);
        let output = git.args(arguments.split(' ')).current_dir(&root).output()?;
        anyhow::ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    let push = format!("push {root} --exclude .git --wait");

    git("init")?;
    for version in ["1", "2"] {
        fs::write(format!("{root}/version"), version)?;
        git("add .")?;
        git("commit --no-gpg-sign -m change")?;
        assert!(!run_ok(&fixture, &[0], &push).await?.contains(WARNING));
    }
    assert!(!run_ok(&fixture, &[0], &push).await?.contains(WARNING));

    git("checkout HEAD~")?;
    let strict = [("DEPLOYINATOR_STRICT".to_owned(), "1".to_owned())];
    expect_exit(&fixture, &strict, 0, &push, (5, WARNING)).await?;
    expect_exit(&fixture, &[], 0, &push, (0, WARNING)).await?;

    // Two colleagues have each committed a file. Strict scripts passed this before it was noticed.
    let commit_file = |name: &str| {
        fs::write(format!("{root}/{name}"), name)?;
        git("add .")?;
        git(&format!("commit --no-gpg-sign -m {name}"))
    };
    commit_file("fix")?;
    git("tag fix")?;
    assert!(!run_ok(&fixture, &[0], &push).await?.contains("undo"));
    git("checkout HEAD~")?;
    commit_file("feature")?;
    let dry_run = push.replace("--wait", "--dry-run");
    expect_exit(&fixture, &strict, 0, &dry_run, (0, "lacks 1 of its commits")).await?;
    git("cherry-pick --no-gpg-sign fix")?;
    assert!(!run_ok(&fixture, &[0], &push).await?.contains("undo"), "the fix was carried over");

    // A colleague has deployed a commit that this checkout has never fetched.
    let other = fixture.release(&Recipe::good("colleague"))?;
    run_ok(&fixture, &[0], &format!("push {other} --git-rev {} --wait", "ab".repeat(20))).await?;
    expect_exit(&fixture, &strict, 0, &push, (0, "which this checkout lacks")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn rollback_that_only_cancels_a_push_says_which_release_stays() -> Result<()> {
    let (fixture, _) = after_three_releases().await?;
    for (number, format) in ["text", "json"].into_iter().enumerate() {
        let source = fixture.release(&Recipe::good(&format!("waiting-{number}")))?;
        // Staging waits, because the script's interpreter is missing.
        fs::write(format!("{source}/bin/serve"), "#!/no/such/interpreter\n")?;
        expect_exit(&fixture, &[], 0, &format!("push {source} --until held"), (3, "")).await?;

        // `run_cli` also compares the exit code with the one in the JSON.
        let output = run_ok(&fixture, &[0], &format!("rollback --wait --output {format}")).await?;
        assert!(output.contains("web stays on ") && !output.contains("rolls back to"), "{output}");
        assert!(output.contains("roll back again"), "{output}");
    }
    Ok(())
}
