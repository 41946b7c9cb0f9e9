//! Finds runc, and checks that this host can use it.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use crate::environment::NIXOS_BIN;

/// The path of runc.
///
/// # Errors
/// The reason why this host cannot run images, with the fix.
pub fn runtime() -> Result<PathBuf, String> {
    if !rustix::process::geteuid().is_root() {
        return Err("images need an agent that runs as root".into());
    }
    if fs::read_to_string("/proc/sys/user/max_user_namespaces").is_ok_and(|max| max.trim() == "0") {
        return Err(
            "user namespaces are disabled; enable them with the sysctl user.max_user_namespaces = 15000"
                .into(),
        );
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let folders =
        env::split_paths(&path).filter(|folder| folder.is_absolute()).chain([NIXOS_BIN.into()]);
    let found =
        folders.map(|folder| folder.join("runc")).find(|file| manifest::is_executable(file));
    found.ok_or_else(|| format!("runc is not installed; {}", how_to_install()))
}

fn how_to_install() -> &'static str {
    if Path::new("/etc/NIXOS").exists() {
        "add pkgs.runc to environment.systemPackages"
    } else if Path::new("/usr/bin/dnf").exists() {
        "run `dnf install runc` on the host, or `deployinator setup --install`; in Terraform, add it to `packages`"
    } else if Path::new("/usr/bin/apt-get").exists() {
        "run `apt-get install runc` on the host, or `deployinator setup --install`; in Terraform, add it to `packages`"
    } else {
        "install your distribution's package runc"
    }
}
