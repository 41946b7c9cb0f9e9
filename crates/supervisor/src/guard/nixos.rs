//! Looks up the store paths of a NixOS host's systems. Each function returns `None` if the host does not run NixOS.

use std::{fs, path::Path};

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
