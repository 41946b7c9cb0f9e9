//! Pushes of working copies: exclusions, permissions, and mistakes in the manifest.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

use anyhow::Result;
use tests::{TestFleet, expect_exit, run_ok};

use super::{last_pushed, release, start_fleet, upload_only_fleet};

async fn staged_path(fixture: &TestFleet, host: usize, path: &str) -> Result<PathBuf> {
    Ok(fixture.fleet.agents[host]
        .state
        .join("releases")
        .join(last_pushed(fixture, 0).await?.id)
        .join(path))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn excluded_files_are_not_uploaded() -> Result<()> {
    let fixture = start_fleet(TestFleet::new(2).await?).await?;
    let root = release(&fixture, "release-1", 0)?;
    fs::create_dir(format!("{root}/.git"))?;
    fs::write(format!("{root}/.env"), "KEY=secret")?;
    expect_exit(
        &fixture,
        &[],
        0,
        &format!("push {root} --dry-run"),
        (0, "gets a copy: .env, .git."),
    )
    .await?;

    fs::write(format!("{root}/.deployinatorignore"), ".git\n")?;
    expect_exit(&fixture, &[], 0, &format!("push {root} --no-upload"), (5, "hosts copy them all"))
        .await?;
    expect_exit(&fixture, &[], 0, &format!("push {root} --exclude serve"), (5, "has no bin/serve"))
        .await?;
    run_ok(&fixture, &[0], &format!("push {root} --exclude .env --wait")).await?;
    for host in 0..2 {
        for (path, exists) in [("bin/serve", true), (".env", false), (".git", false)] {
            assert_eq!(staged_path(&fixture, host, path).await?.exists(), exists, "{path}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn exclusions_require_uploads() -> Result<()> {
    let fixture =
        start_fleet(TestFleet::with_service_config(1, "sources = ['/']\n").await?).await?;
    let root = release(&fixture, "release-1", 0)?;
    expect_exit(&fixture, &[], 0, &format!("push {root} --exclude data"), (5, "needs an upload"))
        .await?;
    // A pattern that matches no local file is refused too, because it could match in the hosts'
    // copy of the directory.
    fs::write(format!("{root}/.deployinatorignore"), "missing")?;
    expect_exit(&fixture, &[], 0, &format!("push {root} --no-upload"), (5, "hosts copy them all"))
        .await?;
    assert_eq!(fixture.history_at(0).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn permission_only_change_gets_advice() -> Result<()> {
    for fixture in [upload_only_fleet(1).await?, start_fleet(TestFleet::new(1).await?).await?] {
        let root = release(&fixture, "release-1", 0)?;
        let push = format!("push {root} --wait");
        fs::set_permissions(format!("{root}/data"), Permissions::from_mode(0o644))?;
        run_ok(&fixture, &[0], &push).await?;
        fs::set_permissions(format!("{root}/data"), Permissions::from_mode(0o600))?;
        expect_exit(&fixture, &[], 0, &push, (0, "keep their permissions for data.")).await?;
        fs::write(format!("{root}/another"), "")?;
        run_ok(&fixture, &[0], &push).await?;
        assert_eq!(
            fs::metadata(staged_path(&fixture, 0, "data").await?)?.permissions().mode() & 0o777,
            0o400
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn push_and_dry_run_report_the_schema() -> Result<()> {
    let fixture = upload_only_fleet(1).await?;
    let root = release(&fixture, "release-1", 0)?;
    let preview = format!("push {root} --dry-run");
    let file = format!("{root}/deployinator.toml");
    fs::write(&file, "[Schema]\ngeneration = 1\ntolerates = 0\n")?;
    for expected in ["[Schema] is ignored", "none declared"] {
        expect_exit(&fixture, &[], 0, &preview, (0, expected)).await?;
    }
    fs::write(&file, "[schema]\ngeneration = 1\ntolerates = 0\n")?;
    for command in [preview, format!("push {root}")] {
        expect_exit(&fixture, &[], 0, &command, (0, "schema version 1, tolerates 0")).await?;
    }
    Ok(())
}
