//! `status` names the commit that is live.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use tests::{Stage, done, ends_with, says};

/// Commits all files, and returns the abbreviated hash.
fn commit(checkout: &str) -> Result<String> {
    let script = "git init -q && git add . && git -c user.name=a -c user.email=a@example.com commit --no-gpg-sign -qm change \
                  && git rev-parse --short=12 HEAD";
    let mut command = Command::new("sh");
    let output = command
        .args(["-c", script])
        .current_dir(checkout)
        .env_clear()
        .env("PATH", std::env::var("PATH")?)
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// Runs a command outside CI, and returns the commit that `status` then shows.
async fn commit_after(stage: &Stage, command: &str) -> Result<Option<String>> {
    let outside_ci =
        ["GITHUB_SHA", "CI_COMMIT_SHA", "BUILDKITE_COMMIT"].map(|name| (name.into(), String::new()));
    ends_with(stage, &outside_ci, 0, &format!("{command} --service web --wait"), (0, "")).await?;
    let status = done(stage, &[0], "status").await?;
    Ok(status.lines().find_map(|line| line.strip_prefix("  commit: ")).map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commit_follows_the_live_release() -> Result<()> {
    let stage = Stage::formed(1).await?;
    says(&stage, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL)).await?;
    stage.set_policy("").await?;
    let checkout = stage.release(&Recipe::good("one"))?;
    let push = format!("push {checkout} --exclude .git");
    let first = commit(&checkout)?;
    assert_eq!(commit_after(&stage, &push).await?.as_ref(), Some(&first));

    fs::write(Path::new(&checkout).join("new"), "")?;
    assert_eq!(commit_after(&stage, &push).await?, Some(format!("{first} with uncommitted changes")));
    let second = commit(&checkout)?;
    let secrets = stage.dir().join("secrets.env");
    fs::write(&secrets, "KEY=a-long-value\n")?;
    for command in [&push, "restart", &format!("secrets import {}", secrets.display())] {
        assert_eq!(commit_after(&stage, command).await?.as_ref(), Some(&second), "{command}");
    }
    done(&stage, &[0], &format!("watch web --release {second} --timeout 30s")).await?;
    assert_eq!(commit_after(&stage, &format!("rollback --to {first}")).await?, Some(first));

    let unversioned = stage.release(&Recipe::good("two"))?;
    assert_eq!(commit_after(&stage, &format!("push {unversioned}")).await?, None);
    Ok(())
}
