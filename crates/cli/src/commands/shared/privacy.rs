//! Warns of a drive that ignores permissions, as one with exFAT does.

use std::{os::unix::fs::PermissionsExt as _, path::Path};

use crate::render::warn;

/// Checks a file or folder that was `created` for its owner alone, and that the user knows as `name`.
pub(crate) fn warn_unless_private(created: &Path, name: &Path) {
    if created.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o077 != 0) {
        warn(&format!(
            "{} cannot be private, because its drive ignores permissions. Other accounts on this machine may be able to read it",
            name.display()
        ));
    }
}
