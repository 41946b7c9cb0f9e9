//! Makes the root file system of the lab's Debian 13 hosts.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{setup, shell::Shell};

const PACKAGES: &str =
    "--include=systemd,systemd-sysv,dbus,openssh-server,sudo,iproute2,procps,python3,ufw";
/// The hosts have no network, so they get what `setup --install` needs as a local repository.
const PREPARE: &str = r#"--customize-hook=export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG
apt-get clean && apt-get install --yes --download-only caddy runc openssl &&
mkdir "$1/packages" && mv "$1"/var/cache/apt/archives/*.deb "$1/packages""#;

/// Returns the root directory, creating it on first use.
pub(super) fn root(shell: &Shell, target_directory: &Path) -> Result<PathBuf> {
    let root = target_directory.join("lab-debian-13");
    if root.exists() {
        return Ok(root);
    }
    setup::ensure("trial")?;
    eprintln!("lab: making a Debian 13 in {}; once, for about two minutes", root.display());
    let partial = root.with_extension("partial");
    if partial.exists() {
        fs::remove_dir_all(&partial).with_context(|| format!("remove {}", partial.display()))?;
    }
    let mut command = Command::new("mmdebstrap");
    command.args(["--quiet", "--variant=apt", PACKAGES, PREPARE, "trixie"]).arg(&partial);
    let result = shell.run(command)?;
    ensure!(result.succeeded, "mmdebstrap failed\n{}", result.unprinted_output);
    // Without this file, systemd treats each boot as the first, and prompts for settings.
    fs::write(partial.join("etc/machine-id"), "").context("write the machine id")?;
    fs::rename(&partial, &root).with_context(|| format!("create {}", root.display()))?;
    Ok(root)
}
