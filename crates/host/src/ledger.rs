//! The file in which a service's host machine records its progress.

use std::{
    fs,
    path::{Path, PathBuf},
};

use model::{
    ServiceName,
    host::{Ledger, Stored},
};

use crate::state_file::{self, FileError};

const FILE: &str = "ledger.json";
/// Sets [`Ledger::returning`] while no agent runs. The file is empty, so a full disk can hold it.
const RETURNING_MARKER: &str = "returning";

/// The directory of a service's ledger and keepers.
#[must_use]
pub fn service_dir(state_dir: &Path, service: &ServiceName) -> PathBuf {
    state_dir.join("services").join(service.as_str())
}

/// Reads the ledger in a service's directory. It is empty if there is no file.
///
/// # Errors
/// The file is damaged or unreadable.
pub fn load(dir: &Path) -> Result<Ledger, FileError> {
    let mut ledger =
        state_file::read::<Stored>(&dir.join(FILE))?.map(Ledger::from).unwrap_or_default();
    // A change decides itself whether the host joins, so a drain and a standby still hold.
    if ledger.serving.is_some() && ledger.change.is_none() && is_marked_returning(dir) {
        ledger.returning = true;
    }
    Ok(ledger)
}

/// Replaces the ledger in a service's directory.
///
/// # Errors
/// The file cannot be written.
pub fn save(dir: &Path, ledger: Ledger) -> Result<(), FileError> {
    state_file::write(&dir.join(FILE), &Stored::from(ledger))?;
    unmark_returning(dir);
    Ok(())
}

/// Records that the service must join its balancer. Otherwise the next agent would adopt a running
/// process as it is, and take its absence from the balancer for another tool's decision.
pub(crate) fn mark_returning(dir: &Path) {
    if let Err(error) = fs::File::create(dir.join(RETURNING_MARKER)) {
        tracing::warn!(dir = %dir.display(), %error, "cannot record that the service must join its balancer");
    }
}

pub(crate) fn is_marked_returning(dir: &Path) -> bool {
    dir.join(RETURNING_MARKER).exists()
}

pub(crate) fn unmark_returning(dir: &Path) {
    // The file is usually absent. If it stays, the service only joins once more.
    let _ = fs::remove_file(dir.join(RETURNING_MARKER));
}
