//! Tries the Debian package where it has never been: in a Debian of its own with systemd as its first process. `packaging/trial` has what is done there.

use std::{
    fs,
    process::{Command, ExitCode, Stdio},
};

use anyhow::{Context, Result, ensure};

use super::Packages;
use crate::{lab, setup};

/// Longest time that it takes, with the Debian to be made, in seconds.
const LIMIT: &str = "900";
/// The scripts that run in the container.
const SCRIPTS: [&str; 3] = ["common.sh", "inside.sh", "user.sh"];

/// Sees to what it needs.
pub(super) fn prepare() -> Result<()> {
    ensure!(
        lab::is_root(),
        "a trial starts another system in a container, which only root may: run this as root"
    );
    setup::ensure("trial")
}

/// Tries the package, and a newer one with the same programs.
pub(super) fn run(packages: &Packages<'_>) -> Result<ExitCode> {
    let root = packages.shell.root().join("packaging/trial");
    let folder = packages.built.target_directory.join("packaging");
    let shared = folder.join("trial");
    fs::create_dir_all(&shared).with_context(|| format!("make {}", shared.display()))?;
    packages.deb(&shared.join("first.deb"), Some("1"))?;
    packages.deb(&shared.join("second.deb"), Some("2"))?;
    for script in SCRIPTS {
        fs::copy(root.join(script), shared.join(script))
            .with_context(|| format!("copy packaging/trial/{script}"))?;
    }
    // In the foreground, so that Ctrl-C reaches it.
    let mut command = Command::new("timeout");
    command.args(["--foreground", "--kill-after=10", LIMIT, "sh"]).arg(root.join("run.sh"));
    command.arg(folder.join("bookworm")).arg(&shared).stdin(Stdio::null());
    let ran = packages.shell.run(command)?;
    println!("trial: {}", if ran.succeeded { "ok" } else { "FAILED" });
    Ok(if ran.succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
