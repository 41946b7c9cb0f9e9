//! Makes a minimal Debian, as the root file system of the lab's hosts.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{setup, shell::Shell};

const PACKAGES: &str =
    "--include=systemd,systemd-sysv,dbus,openssh-server,sudo,iproute2,procps,python3,ufw";
/// The hosts have no network, so they get what `setup --install` needs as a local repository. No
/// host starts Docker's engine.
const PREPARE: &str = r#"--customize-hook=export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG
rm -f "$1"/etc/systemd/system/*.wants/docker.* "$1"/etc/systemd/system/*.wants/containerd.* &&
apt-get clean && apt-get install --yes --download-only --reinstall caddy runc openssl &&
mkdir "$1/packages" && mv "$1"/var/cache/apt/archives/*.deb "$1/packages""#;

/// Creates a Debian 13 with these additional packages in the folder `root`, unless it exists.
pub(super) fn ensure_root(shell: &Shell, root: &Path, packages: &[&str]) -> Result<()> {
    if root.exists() {
        return Ok(());
    }
    eprintln!("lab: making a Debian 13 in {}; once, for about two minutes", root.display());
    create_root(shell, root, "trixie", packages)
}

/// Replaces the folder `root` with a new installation of Debian's `suite`.
pub(super) fn create_root(
    shell: &Shell,
    root: &Path,
    suite: &str,
    packages: &[&str],
) -> Result<()> {
    setup::ensure("trial")?;
    let partial = root.with_extension("partial");
    for folder in [root, &partial] {
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))?;
        }
    }
    let mut command = Command::new("mmdebstrap");
    command.args(["--quiet", "--variant=apt", PACKAGES, PREPARE]);
    command.args(packages.iter().map(|package| format!("--include={package}")));
    command.arg(expiry_option()?).arg(suite).arg(&partial);
    let result = shell.run(command)?;
    ensure!(result.succeeded, "mmdebstrap failed\n{}", result.unprinted_output);
    // Without this file, systemd treats each boot as the first, and prompts for settings.
    fs::write(partial.join("etc/machine-id"), "").context("write the machine id")?;
    fs::rename(&partial, root).with_context(|| format!("create {}", root.display()))
}

/// Passes on whether this machine's apt accepts an expired index, because mmdebstrap does not read
/// its configuration. The index of testing is valid for a week, and a mirror's copy may be older.
fn expiry_option() -> Result<String> {
    const SETTING: &str = "Acquire::Check-Valid-Until";
    let mut command = Command::new("apt-config");
    let output = command.args(["shell", "value", &format!("{SETTING}/b")]).output();
    let checks_expiry = output.context("run apt-config")?.stdout.trim_ascii() != b"value='false'";
    Ok(format!("--aptopt={SETTING} \"{checks_expiry}\""))
}
