//! Hides the boot-time configuration of unrelated packages from systemd hosts, which share this
//! machine's root.
//!
//! Debian's `nix-setup-systemd`, for one, creates the folder of Nix's socket with mode 770.

use std::{collections::BTreeSet, fs, path::PathBuf};

use anyhow::Result;

use crate::net;

/// Folders whose files take effect at a boot, or in each run of Nix.
const FOLDERS: [&str; 8] = [
    "/etc/cloud/cloud.cfg.d",
    "/etc/environment.d",
    "/etc/nix",
    "/etc/sysusers.d",
    "/etc/tmpfiles.d",
    "/usr/lib/environment.d",
    "/usr/lib/sysusers.d",
    "/usr/lib/tmpfiles.d",
];
/// The packages whose files in these folders a host keeps.
const ALLOWED_PACKAGES: [&str; 2] = ["systemd", "cloud-init"];

/// The `systemd-nspawn` arguments that mount `/dev/null` over each file in [`FOLDERS`] that no
/// allowed package owns.
pub(super) fn mask_args() -> Result<Vec<String>> {
    let listed = net::run(&[&["dpkg-query", "--listfiles"][..], &ALLOWED_PACKAGES].concat())?;
    let allowed_files: BTreeSet<PathBuf> =
        listed.lines().filter_map(|file| fs::canonicalize(file).ok()).collect();
    let entries =
        FOLDERS.iter().flat_map(|folder| fs::read_dir(folder).into_iter().flatten().flatten());
    // Skip symlinks: a mount on a symlink would hide its target, which may be needed elsewhere.
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let foreign = files.map(|entry| entry.path()).filter(|file| !allowed_files.contains(file));
    Ok(foreign.map(|file| format!("--bind-ro=/dev/null:{}", file.display())).collect())
}
