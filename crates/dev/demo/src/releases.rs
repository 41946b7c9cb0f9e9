//! Makes releases of the demo's service: directories with `bin/serve` and `bin/migrate`.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// How a release misbehaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Defect {
    /// The service never becomes healthy.
    Health,
    /// The service exits immediately.
    Exit,
    /// The migration fails.
    Migrate,
}

/// The parameters of a generated release.
#[derive(Debug, Clone)]
pub struct Recipe {
    /// Written into the release, so that different names give different release ids.
    pub name: String,
    pub bad: Option<Defect>,
    /// Delay before the service starts listening.
    pub start_ms: u64,
    /// Whether to include `bin/migrate`.
    pub migrates: bool,
    /// Duration of the migration.
    pub migrate_ms: u64,
    /// Size of a padding file that slows down staging and verification.
    pub padding_bytes: u64,
    /// Shell commands that `bin/serve` begins with.
    pub prelude: String,
}

impl Recipe {
    /// A good release with a migration.
    #[must_use]
    pub fn good(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            bad: None,
            start_ms: 100,
            migrates: true,
            migrate_ms: 0,
            padding_bytes: 0,
            prelude: String::new(),
        }
    }
}

/// Writes a release below `dir`. `service` is the demo service's executable. Each migration run
/// appends a line to `migration_log`.
pub fn write(
    dir: &Path,
    recipe: &Recipe,
    service: &Path,
    migration_log: &Path,
) -> io::Result<PathBuf> {
    let root = dir.join(&recipe.name);
    fs::create_dir_all(root.join("bin"))?;
    let service = service.display();
    let bad = match recipe.bad {
        Some(Defect::Health) => " --bad health",
        Some(Defect::Exit) => " --bad exit",
        Some(Defect::Migrate) | None => "",
    };
    write_script(
        &root.join("bin/serve"),
        &format!("{}\nexec '{service}' --start-ms {}{bad}", recipe.prelude, recipe.start_ms),
    )?;
    if recipe.migrates {
        let fail = if recipe.bad == Some(Defect::Migrate) { " --fail" } else { "" };
        write_script(
            &root.join("bin/migrate"),
            &format!(
                "exec '{service}' migrate --count-file '{}' --take-ms {}{fail}",
                migration_log.display(),
                recipe.migrate_ms
            ),
        )?;
    }
    if recipe.padding_bytes > 0 {
        File::create(root.join("ballast"))?.set_len(recipe.padding_bytes)?;
    }
    fs::write(root.join("NAME"), format!("{}\n", recipe.name))?;
    Ok(root)
}

fn write_script(path: &Path, line: &str) -> io::Result<()> {
    fs::write(path, format!("#!/bin/sh\n{line}\n"))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

/// The number of migration runs recorded in `file`.
#[must_use]
pub fn migration_runs(file: &Path) -> usize {
    fs::read_to_string(file).map_or(0, |text| text.lines().count())
}
