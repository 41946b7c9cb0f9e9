//! Validates a release in the local store and reads its metadata.

use std::{fs, io::ErrorKind, os::unix::fs::PermissionsExt as _, path::Path};

use model::Release;
use ports::store::Target;

use crate::{Index, error::StoreError, path::StorePath};

/// The program in `bin` that every NixOS system has.
pub(crate) const SWITCH: &str = "switch-to-configuration";

/// Reads a release from the local store.
pub(crate) fn release(path: &StorePath, target: Target) -> Result<Release, StoreError> {
    let migrates = migrates(path, target)?;
    let root = path.to_path();
    if target == Target::System {
        return Ok(system(path));
    }
    let schema = manifest::schema_of(&root, root.parent()).map_err(StoreError::Manifest)?;
    let definition = manifest::definition_of(&root, root.parent()).map_err(StoreError::Manifest)?;
    Ok(Release {
        id: path.release(),
        source: path.to_string(),
        migrates,
        schema,
        definition,
        secrets: None,
    })
}

pub(crate) fn system(path: &StorePath) -> Release {
    Release {
        id: path.release(),
        source: path.to_string(),
        migrates: false,
        schema: None,
        definition: None,
        secrets: None,
    }
}

/// Whether the path is a service release with a migration.
///
/// # Errors
/// The path is not a release for `target`, or cannot be read.
pub(crate) fn migrates(path: &StorePath, target: Target) -> Result<bool, StoreError> {
    let has = |program: &str| is_executable(&path.to_path().join("bin").join(program));
    let is_system = Index::read(path)?.is_some() || has(SWITCH)?;
    let problem = |program: &str| format!("it has no executable bin/{program}");
    let root = path.to_path();
    let definition = match manifest::definition_of(&root, root.parent()) {
        Err(error) if !has("serve")? && !is_system => return Err(StoreError::Manifest(error)),
        // Ignore an invalid manifest here, because an older agent may already have accepted the
        // release.
        definition => definition.unwrap_or_default(),
    };
    check_target(path, target, has("serve")? || definition.is_some(), is_system, problem)?;
    Ok(target == Target::Service && (has("migrate")? || definition.is_some_and(|it| it.migrates())))
}

/// Fails unless the release suits `target`. `problem` formats the message for a missing program.
pub(crate) fn check_target(
    path: &StorePath,
    target: Target,
    is_service: bool,
    is_system: bool,
    problem: impl Fn(&str) -> String,
) -> Result<(), StoreError> {
    let path = path.to_string();
    match target {
        Target::Service if is_service => Ok(()),
        Target::System if is_system => Ok(()),
        _ if is_service => Err(StoreError::WrongTarget { path, actual: Target::Service }),
        _ if is_system => Err(StoreError::WrongTarget { path, actual: Target::System }),
        Target::Service => Err(StoreError::InvalidRelease { path, problem: problem("serve") }),
        Target::System => Err(StoreError::NotASystem { path, problem: problem(SWITCH) }),
    }
}

fn is_executable(program: &Path) -> Result<bool, StoreError> {
    match fs::metadata(program) {
        Ok(metadata) => Ok(metadata.is_file() && metadata.permissions().mode() & 0o111 != 0),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(StoreError::io("inspect", program)(error)),
    }
}
