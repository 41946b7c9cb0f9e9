//! The file in which a service's host machine records its progress.

use std::path::{Path, PathBuf};

use model::{
    ServiceName,
    host::{Ledger, Stored},
};

use crate::state_file::{self, FileError};

const FILE: &str = "ledger.json";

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
    Ok(state_file::read::<Stored>(&dir.join(FILE))?.map(Ledger::from).unwrap_or_default())
}

/// Replaces the ledger in a service's directory.
///
/// # Errors
/// The file cannot be written.
pub fn save(dir: &Path, ledger: Ledger) -> Result<(), FileError> {
    state_file::write(&dir.join(FILE), &Stored::from(ledger))
}
