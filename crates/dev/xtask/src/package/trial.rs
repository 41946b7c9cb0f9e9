//! Tests the Debian package in a fresh container that runs systemd. The scripts are in
//! `packaging/trial`.

use std::{
    fs,
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::Packager;
use crate::{lab, setup};

/// Includes the time to create the container.
const TIMEOUT_SECS: &str = "900";
/// The scripts that run in the container.
const SCRIPTS: [&str; 3] = ["common.sh", "inside.sh", "user.sh"];

/// Installs the prerequisites.
pub(super) fn prepare() -> Result<()> {
    ensure!(lab::is_root(), "a trial starts a container: run this as root");
    setup::ensure("trial")
}

/// Tests installing the package, and upgrading to a newer revision of it.
pub(super) fn run(packager: &Packager<'_>) -> Result<ExitCode> {
    let root = packager.shell.root().join("packaging/trial");
    let folder = packager.built.target_directory.join("packaging");
    let shared = folder.join("trial");
    fs::create_dir_all(&shared).with_context(|| format!("create {}", shared.display()))?;
    packager.deb(&shared.join("first.deb"), Some("1"))?;
    packager.deb(&shared.join("second.deb"), Some("2"))?;
    for script in SCRIPTS {
        fs::copy(root.join(script), shared.join(script))
            .with_context(|| format!("copy packaging/trial/{script}"))?;
    }
    // `--foreground` lets Ctrl-C reach the script.
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--kill-after=10", TIMEOUT_SECS, "sh"]).arg(root.join("run.sh"));
    command.arg(folder.join("bookworm")).arg(&shared).stdin(Stdio::null());
    let result = packager.shell.run(command)?;
    println!("trial: {}", if result.succeeded { "ok" } else { "FAILED" });
    Ok(if result.succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
