//! Pushing a release again restores the hosts' copies.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::Result;
use tests::{poll_until, run_ok};

use super::{has_release, last_pushed, release, upload_only_fleet};

fn damage(file: &Path) -> Result<()> {
    fs::set_permissions(file, fs::Permissions::from_mode(0o600))?;
    Ok(fs::write(file, "damaged")?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn repeated_push_repairs_damaged_and_missing_copies() -> Result<()> {
    let fixture = upload_only_fleet(2).await?;
    let root = release(&fixture, "release-1", 1)?;
    run_ok(&fixture, &[0], &format!("push {root} --wait")).await?;
    let id = last_pushed(&fixture, 0).await?.id;
    let [first, second] = [0, 1].map(|host| fixture.fleet.agents[host].state.join("releases"));
    let originals = || fs::read_dir(first.join(".originals/files"));
    poll_until("the repair copies exist", async || (originals().ok()?.count() == 4).then_some(()))
        .await?;
    originals()?.try_for_each(|file| damage(&file?.path()))?;
    ["data", "NAME"].iter().try_for_each(|file| damage(&first.join(&id).join(file)))?;
    fs::rename(second.join(&id), second.join(".tmp-lost"))?;

    run_ok(&fixture, &[0], &format!("push {root}")).await?;
    assert!(has_release(&fixture, 1, &id));
    run_ok(&fixture, &[0], "restart --wait").await?;
    assert!(fs::read(first.join(&id).join("data"))? == fs::read(format!("{root}/data"))?);
    Ok(())
}
