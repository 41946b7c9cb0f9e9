//! The step `images`, and the base image of the benchmark.

use std::{fs, path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    lab,
    metadata::Metadata,
    setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

pub(crate) fn prepare() -> Result<()> {
    ensure!(lab::is_root(), "only root can run container images: run this as root");
    setup::ensure("images")
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    prepare()?;
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "images"]);
    testing::check_suite(shell, &Runner::new(run), Suite::Images, vec![build])
}

/// A Debian 12 with Python and its PostgreSQL client, from this machine's mirror. It is created on
/// first use.
pub(crate) fn debian_root(shell: &Shell) -> Result<PathBuf> {
    let root = Metadata::of_workspace(shell)?.target_directory.join("debian-root");
    if root.exists() {
        return Ok(root);
    }
    println!("running debootstrap in {}", root.display());
    let draft = root.with_extension("draft");
    if draft.exists() {
        fs::remove_dir_all(&draft).with_context(|| format!("remove {}", draft.display()))?;
    }
    // Use a separate mount namespace, so that an interrupted run leaves no mount behind.
    let mut debootstrap = Command::new("unshare");
    debootstrap.args([
        "--mount",
        "debootstrap",
        "--variant=minbase",
        "--include=python3,python3-psycopg2",
        "bookworm",
    ]);
    let output = debootstrap.arg(&draft).args(mirror()).output().context("run debootstrap")?;
    ensure!(
        output.status.success(),
        "debootstrap failed: {}",
        String::from_utf8_lossy(&output.stdout)
    );
    fs::rename(&draft, &root).with_context(|| format!("create {}", root.display()))?;
    Ok(root)
}

fn mirror() -> Option<String> {
    let mut targets = Command::new("apt-get");
    let output =
        targets.args(["indextargets", "--format", "$(REPO_URI)", "Label: Debian"]).output().ok()?;
    String::from_utf8(output.stdout).ok()?.lines().next().map(str::to_owned)
}
