//! `status` names the commit that is live.

use std::{fs, path::Path, process::Command};

use anyhow::{Result, ensure};
use demo::releases::Recipe;
use tests::{TestFleet, expect_exit, run_ok, wait_for_output};

/// Commits all files, and returns the abbreviated hash.
pub(super) fn commit(checkout: &str) -> Result<String> {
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
async fn commit_after(fixture: &TestFleet, command: &str) -> Result<Option<String>> {
    let outside_ci = ["GITHUB_SHA", "CI_COMMIT_SHA", "BUILDKITE_COMMIT"]
        .map(|name| (name.into(), String::new()));
    expect_exit(fixture, &outside_ci, 0, &format!("{command} --service web --wait"), (0, ""))
        .await?;
    let status = run_ok(fixture, &[0], "status --details").await?;
    Ok(status.lines().find_map(|line| line.strip_prefix("  commit: ")).map(str::to_owned))
}

#[tokio::test(flavor = "multi_thread")]
async fn commit_follows_the_live_release() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    wait_for_output(&fixture, "cluster show", &format!("level {}", model::fleet::SUPPORTED_LEVEL))
        .await?;
    fixture.set_policy("").await?;
    let checkout = fixture.release(&Recipe::good("one"))?;
    let push = format!("push {checkout} --exclude .git");
    let first = commit(&checkout)?;
    assert_eq!(commit_after(&fixture, &push).await?.as_ref(), Some(&first));

    fs::write(Path::new(&checkout).join("new"), "")?;
    assert_eq!(
        commit_after(&fixture, &push).await?,
        Some(format!("{first} with uncommitted changes"))
    );
    let second = commit(&checkout)?;
    let secrets = fixture.dir().join("secrets.env");
    fs::write(&secrets, "KEY=a-long-value\n")?;
    for command in [&push, "restart", &format!("secrets import {}", secrets.display())] {
        assert_eq!(commit_after(&fixture, command).await?.as_ref(), Some(&second), "{command}");
    }
    run_ok(&fixture, &[0], &format!("watch web --release {second} --timeout 30s")).await?;
    assert_eq!(commit_after(&fixture, &format!("rollback --to {first}")).await?, Some(first));

    let unversioned = fixture.release(&Recipe::good("two"))?;
    assert_eq!(commit_after(&fixture, &format!("push {unversioned}")).await?, None);
    Ok(())
}
