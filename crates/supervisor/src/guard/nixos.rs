//! Looks up the store paths of a NixOS host's systems. Each function returns `None` if the host
//! does not run NixOS.

use std::{fs, path::Path};

use serde::Deserialize;

/// The file that the NixOS module adds to a system.
pub const MANIFEST: &str = "deployinator.json";

/// The active system.
#[must_use]
pub fn running() -> Option<String> {
    resolve("/run/current-system")
}

/// The system that the host has booted.
#[must_use]
pub fn booted() -> Option<String> {
    resolve("/run/booted-system")
}

/// The system that the host boots by default.
#[must_use]
pub fn boot_default() -> Option<String> {
    resolve(super::profile::SYSTEM)
}

pub(super) fn resolve(link: impl AsRef<Path>) -> Option<String> {
    fs::canonicalize(link).ok()?.into_os_string().into_string().ok()
}

/// The boot loader options that the NixOS module has found in a system, and that rule out a trial
/// boot.
pub(super) fn trial_boot_obstacles(system: &Path) -> Vec<String> {
    #[derive(Deserialize)]
    struct Manifest {
        trial_boot_obstacles: Vec<String>,
    }
    // The NixOS module of release 0.3.0 does not write this field, so a parse error counts as no
    // obstacles.
    let manifest = serde_json::from_slice(&fs::read(system.join(MANIFEST)).unwrap_or_default());
    manifest.map(|manifest: Manifest| manifest.trial_boot_obstacles).unwrap_or_default()
}
