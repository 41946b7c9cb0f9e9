//! Releases as archives, made as people make them.

use std::{
    fs::{self, File},
    io::Read as _,
    path::PathBuf,
};

use anyhow::{Result, ensure};
use demo::releases::Recipe;

use crate::{Stage, done};

/// More than a connection holds, so that some of it has come when it breaks off, and nothing that could be made smaller.
const NOISE_BYTES: u64 = 3 << 20;

/// Packs a good release of this name. Returns its directory and its archive.
pub async fn packed(stage: &Stage, name: &str) -> Result<(PathBuf, PathBuf)> {
    let root = PathBuf::from(stage.release(&Recipe::good(name))?);
    let mut noise = Vec::new();
    File::open("/dev/urandom")?.take(NOISE_BYTES).read_to_end(&mut noise)?;
    fs::write(root.join("noise"), noise)?;
    let said = done(stage, &[], &format!("pack {} -o {}", root.display(), stage.dir().display())).await?;
    let archive = PathBuf::from(said.trim_end());
    ensure!(archive.is_file(), "{said:?} is no file");
    Ok((root, archive))
}
