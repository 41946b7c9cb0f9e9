//! Packs releases with `deployinator pack`.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
};

use anyhow::{Result, ensure};
use demo::releases::Recipe;

use crate::{TestFleet, run_ok};

/// The size of a release's incompressible padding. It exceeds the socket buffers, so a client has
/// received part of the archive by the time its download is interrupted.
const NOISE_BYTES: u64 = 3 << 20;

/// Packs a good release of this name. Returns its directory and its archive.
pub async fn pack_release(fixture: &TestFleet, name: &str) -> Result<(PathBuf, PathBuf)> {
    let root = PathBuf::from(fixture.release(&Recipe::good(name))?);
    let mut noise = Vec::new();
    File::open("/dev/urandom")?.take(NOISE_BYTES).read_to_end(&mut noise)?;
    fs::write(root.join("noise"), noise)?;
    let output =
        run_ok(fixture, &[], &format!("pack {} -o {}", root.display(), fixture.dir().display()))
            .await?;
    let archive = PathBuf::from(output.trim_end());
    ensure!(archive.is_file(), "{output:?} is not a file");
    Ok((root, archive))
}
