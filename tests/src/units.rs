//! The systemd units that the packages ship.

use std::{fs, path::Path};

use anyhow::{Context, Result};

const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../packaging/systemd");

/// Copies the system units into `folder`, as an installation does.
pub fn copy_system_units(folder: &Path) -> Result<()> {
    for entry in fs::read_dir(FOLDER).context("list the units")? {
        let entry = entry.context("list the units")?;
        // The user unit is in a subfolder.
        if entry.path().is_file() {
            fs::copy(entry.path(), folder.join(entry.file_name())).context("copy a unit")?;
        }
    }
    Ok(())
}
