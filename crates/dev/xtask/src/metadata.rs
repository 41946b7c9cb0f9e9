//! The parts of `cargo metadata` that the checks use.

use std::path::PathBuf;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::shell::{Shell, describe};

/// The workspace.
#[derive(Debug, Deserialize)]
pub(crate) struct Metadata {
    packages: Vec<Package>,
    pub(crate) workspace_root: PathBuf,
    pub(crate) target_directory: PathBuf,
}

/// One of our crates.
#[derive(Debug, Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) description: Option<String>,
    pub(crate) manifest_path: PathBuf,
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) targets: Vec<Target>,
}

/// One line of a `[dependencies]` table.
#[derive(Debug, Deserialize)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) kind: Option<Kind>,
    /// `None` for a registry dependency.
    pub(crate) path: Option<PathBuf>,
}

/// The kind of a dependency. Normal dependencies have none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Dev,
    Build,
}

/// A Cargo target, such as a library, binary or test.
#[derive(Debug, Deserialize)]
pub(crate) struct Target {
    pub(crate) kind: Vec<String>,
    pub(crate) name: String,
    pub(crate) src_path: PathBuf,
    /// Whether `cargo test` runs it.
    pub(crate) test: bool,
}

impl Metadata {
    /// Our own crates only; needs neither network nor lock file.
    pub(crate) fn of_workspace(shell: &Shell) -> Result<Self> {
        let command = shell.cargo(["metadata", "--format-version", "1", "--no-deps"]);
        let command_line = describe(&command);
        serde_json::from_str(&shell.read(command)?)
            .with_context(|| format!("parse the output of {command_line}"))
    }

    /// The crates of the workspace.
    pub(crate) fn members(&self) -> impl Iterator<Item = &Package> {
        self.packages.iter()
    }

    /// Makes a path relative to the workspace root.
    pub(crate) fn relative<'a>(&self, path: &'a std::path::Path) -> &'a std::path::Path {
        path.strip_prefix(&self.workspace_root).unwrap_or(path)
    }
}

impl Dependency {
    /// The manifest table that declares the dependency.
    pub(crate) fn table(&self) -> &'static str {
        match self.kind {
            None => "[dependencies]",
            Some(Kind::Dev) => "[dev-dependencies]",
            Some(Kind::Build) => "[build-dependencies]",
        }
    }
}
