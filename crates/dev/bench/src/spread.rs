//! Uploads and transfers between hosts, measured with real agents in network namespaces.

mod baseline;
mod change;
mod cluster;
pub(crate) mod data;
pub(crate) mod files;
pub(crate) mod image;
mod memory;
mod network;
mod payload;
pub(crate) mod process;
pub(crate) mod save_stop;
mod speed;

use std::process::Command;

use anyhow::{Context, Result};
use tempfile::TempDir;

use self::network::Network;
use crate::{Run, report::Section};

const TOOLS: [&str; 6] = ["ip", "tc", "unshare", "nsenter", "curl", "rsync"];

pub(crate) async fn measure(run: &Run) -> Result<Section> {
    let mut section = run.section();
    if !can_measure(&mut section).await {
        return Ok(section);
    }
    speed::measure(run, &mut section).await.context("measure the transfer time")?;
    change::measure(run, &mut section).await.context("measure a small change")?;
    memory::measure(run, &mut section).await.context("measure memory")?;
    Ok(section)
}

/// Whether this machine meets the requirements. If not, adds a note with the reason to `section`.
async fn can_measure(section: &mut Section) -> bool {
    let Err(error) = check_requirements().await else { return true };
    let tools = TOOLS.join(", ");
    section.notes.push(format!(
        "Not measured: {error:#}. This part needs root, a kernel with veth, bridge and tbf, and these programs: {tools}."
    ));
    false
}

async fn check_requirements() -> Result<()> {
    for tool in TOOLS {
        Command::new(tool).arg("-V").output().with_context(|| format!("run {tool}"))?;
    }
    // Try to create a network instead of checking the user id: root in a container may lack the
    // capabilities.
    Network::new(0).await?.limit(speed::LINK_MBIT).await
}

fn scratch_dir(run: &Run) -> Result<TempDir> {
    let dir = tempfile::Builder::new().prefix("deployinator-bench-").tempdir_in(&run.dir);
    dir.with_context(|| format!("create a directory in {}", run.dir.display()))
}
