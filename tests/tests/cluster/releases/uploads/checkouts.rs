//! Pushes of working copies: exclusions, permissions, and mistakes in the manifest.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::PathBuf,
};

use anyhow::Result;
use tests::{Stage, done, ends_with};

use super::{fleet, last_pushed, release, started};

async fn staged(stage: &Stage, host: usize, path: &str) -> Result<PathBuf> {
    Ok(stage.fleet.agents[host].state.join("releases").join(last_pushed(stage, 0).await?.id).join(path))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn excluded_files_reach_no_host_even_if_the_hosts_can_read_the_directory() -> Result<()> {
    let stage = started(Stage::set(2).await?).await?;
    let root = release(&stage, "release-1", 0)?;
    fs::create_dir(format!("{root}/.git"))?;
    fs::write(format!("{root}/.env"), "KEY=secret")?;
    ends_with(&stage, &[], 0, &format!("push {root} --dry-run"), (0, "gets a copy: .env, .git.")).await?;

    fs::write(format!("{root}/.deployinatorignore"), ".git\n")?;
    ends_with(&stage, &[], 0, &format!("push {root} --no-upload"), (5, "hosts copy them all")).await?;
    ends_with(&stage, &[], 0, &format!("push {root} --exclude serve"), (5, "has no bin/serve")).await?;
    done(&stage, &[0], &format!("push {root} --exclude .env --wait")).await?;
    for host in 0..2 {
        for (path, exists) in [("bin/serve", true), (".env", false), (".git", false)] {
            assert_eq!(staged(&stage, host, path).await?.exists(), exists, "{path}");
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn exclusions_are_refused_where_the_hosts_accept_no_upload() -> Result<()> {
    let stage = started(Stage::set_with(1, "sources = ['/']\n").await?).await?;
    let root = release(&stage, "release-1", 0)?;
    ends_with(&stage, &[], 0, &format!("push {root} --exclude data"), (5, "needs an upload")).await?;
    // The hosts' copy may have a file that this one lacks.
    fs::write(format!("{root}/.deployinatorignore"), "missing")?;
    ends_with(&stage, &[], 0, &format!("push {root} --no-upload"), (5, "hosts copy them all")).await?;
    assert_eq!(stage.history_at(0).await?, []);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_push_that_changes_only_permissions_says_how_to_apply_them() -> Result<()> {
    for stage in [fleet(1).await?, started(Stage::set(1).await?).await?] {
        let root = release(&stage, "release-1", 0)?;
        let push = format!("push {root} --wait");
        fs::set_permissions(format!("{root}/data"), Permissions::from_mode(0o644))?;
        done(&stage, &[0], &push).await?;
        fs::set_permissions(format!("{root}/data"), Permissions::from_mode(0o600))?;
        ends_with(&stage, &[], 0, &push, (0, "keep their permissions for data.")).await?;
        fs::write(format!("{root}/another"), "")?;
        done(&stage, &[0], &push).await?;
        assert_eq!(fs::metadata(staged(&stage, 0, "data").await?)?.permissions().mode() & 0o777, 0o400);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_push_and_its_preview_say_which_schema_they_have_read() -> Result<()> {
    let stage = fleet(1).await?;
    let root = release(&stage, "release-1", 0)?;
    let preview = format!("push {root} --dry-run");
    let file = format!("{root}/deployinator.toml");
    fs::write(&file, "[Schema]\ngeneration = 1\ntolerates = 0\n")?;
    for words in ["[Schema] is ignored", "none declared"] {
        ends_with(&stage, &[], 0, &preview, (0, words)).await?;
    }
    fs::write(&file, "[schema]\ngeneration = 1\ntolerates = 0\n")?;
    for command in [preview, format!("push {root}")] {
        ends_with(&stage, &[], 0, &command, (0, "schema version 1, tolerates 0")).await?;
    }
    Ok(())
}
