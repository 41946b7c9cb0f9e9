//! Releases share the disk space of unchanged files: through reflinks, or through hard links if the
//! service runs under its own account.

use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Result, ensure};
use tests::{TestFleet, report_skip, run_ok, with_own_mounts};

use super::{UPLOADS_ONLY, last_pushed, release, start_fleet};

/// Writes `version` to a small file in `root`, and pushes that release. Returns the path of the
/// host's copy of the large file `data`.
async fn push_version(fixture: &TestFleet, root: &str, version: &str) -> Result<PathBuf> {
    fs::write(format!("{root}/version"), version)?;
    run_ok(fixture, &[0], &format!("push {root} --wait")).await?;
    Ok(fixture.fleet.agents[0]
        .state
        .join("releases")
        .join(last_pushed(fixture, 0).await?.id)
        .join("data"))
}

/// Whether all of the file's disk space is shared with another file.
fn is_cloned(file: &Path) -> Result<bool> {
    let extents = Command::new("xfs_io").args(["-r", "-c", "fiemap -v"]).arg(file).output()?;
    let extents = String::from_utf8(extents.stdout)?;
    let flags = extents
        .lines()
        .filter_map(|line| u32::from_str_radix(line.rsplit_once("0x")?.1.trim(), 16).ok());
    let flags: Vec<u32> = flags.collect();
    ensure!(!flags.is_empty(), "no extents in {extents:?}");
    Ok(flags.iter().all(|flags| flags & 0x2000 != 0))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn reflinks_share_space_but_not_writes() -> Result<()> {
    with_own_mounts(async || {
        let fixture = TestFleet::with_service_config(1, UPLOADS_ONLY).await?;
        let image = fixture.dir().join("xfs");
        let state = fixture.fleet.agents[0].state.clone();
        File::create(&image)?.set_len(500 << 20)?;
        fs::create_dir_all(&state)?;
        let mount = Command::new("sh")
            .args(["-c", "mkfs.xfs -q \"$0\" && mount -o loop \"$0\" \"$1\""])
            .args([&image, &state])
            .output()?;
        if !mount.status.success() {
            report_skip(&format!(
                "XFS cannot be mounted: {}",
                String::from_utf8_lossy(&mount.stderr)
            ));
            return Ok(());
        }
        let mut fixture = start_fleet(fixture).await?;
        let root = release(&fixture, "release-1", 5)?;
        let first = push_version(&fixture, &root, "1").await?;
        let second = push_version(&fixture, &root, "2").await?;
        assert!(is_cloned(&second)?);
        fs::write(&second, "overwritten")?;
        assert!(fs::read(first)? == fs::read(format!("{root}/data"))?);
        let third = push_version(&fixture, &root, "3").await?;
        assert!(fs::read(third)? == fs::read(format!("{root}/data"))?);
        // Kill the service's processes first, because after the unmount they cannot be found by
        // their directory.
        fixture.fleet.kill(0)?;
        demo::reaper::kill_using_dir(&state);
        ensure!(Command::new("umount").arg("--lazy").arg(&state).status()?.success());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn service_with_own_account_gets_hard_links() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        report_skip("another account needs root");
        return Ok(());
    }
    with_own_mounts(async || {
        for sources in [UPLOADS_ONLY, ""] {
            let fixture =
                TestFleet::with_service_config(1, &format!("{sources}user = 'nobody'\n")).await?;
            // This file system has no reflinks.
            let _disk = tests::Disk::mount_for(&fixture.fleet.agents[0])?;
            for folder in [fixture.dir(), &fixture.fleet.agents[0].state] {
                fs::set_permissions(folder, Permissions::from_mode(0o755))?;
            }
            let fixture = start_fleet(fixture).await?;
            let root = release(&fixture, "release-1", 1)?;
            fs::remove_file(format!("{root}/bin/migrate"))?;
            let first = push_version(&fixture, &root, "1").await?;
            let second = push_version(&fixture, &root, "2").await?;
            assert_eq!(first.metadata()?.ino(), second.metadata()?.ino(), "{sources}");
        }
        Ok(())
    })
    .await
}
