//! Pushing a release again restores the hosts' copies.

use std::{fs, os::unix::fs::PermissionsExt as _, path::Path};

use anyhow::Result;
use tests::{done, within};

use super::{fleet, has, last_pushed, release};

fn damage(file: &Path) -> Result<()> {
    fs::set_permissions(file, fs::Permissions::from_mode(0o600))?;
    Ok(fs::write(file, "damaged")?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn pushing_again_restores_damaged_and_missing_copies_while_the_first_upload_is_on_offer() -> Result<()>
{
    let stage = fleet(2).await?;
    let root = release(&stage, "release-1", 1)?;
    done(&stage, &[0], &format!("push {root} --wait")).await?;
    let id = last_pushed(&stage, 0).await?.id;
    let [first, second] = [0, 1].map(|host| stage.fleet.agents[host].state.join("releases"));
    let originals = || fs::read_dir(first.join(".originals/files"));
    within("the repair copies exist", async || (originals().ok()?.count() == 4).then_some(())).await?;
    originals()?.try_for_each(|file| damage(&file?.path()))?;
    ["data", "NAME"].iter().try_for_each(|file| damage(&first.join(&id).join(file)))?;
    fs::rename(second.join(&id), second.join(".tmp-lost"))?;

    done(&stage, &[0], &format!("push {root}")).await?;
    assert!(has(&stage, 1, &id));
    done(&stage, &[0], "restart --wait").await?;
    assert!(fs::read(first.join(&id).join("data"))? == fs::read(format!("{root}/data"))?);
    Ok(())
}
