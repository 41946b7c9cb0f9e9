//! Programs from crates.io that make packages, each in one version. They are built below the target directory, once.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::shell::{Shell, describe};

/// Makes Debian packages.
pub(super) const CARGO_DEB: Tool = Tool { name: "cargo-deb", version: "3.8.0" };
/// Lists what a program is built from.
pub(super) const CARGO_CYCLONEDX: Tool = Tool { name: "cargo-cyclonedx", version: "0.5.10" };

pub(super) struct Tool {
    name: &'static str,
    version: &'static str,
}

impl Tool {
    /// Where it is, once it is there.
    pub(super) fn ready(&self, shell: &Shell, target_directory: &Path) -> Result<PathBuf> {
        let folder = target_directory.join("packaging").join(format!("{}-{}", self.name, self.version));
        let program = folder.join("bin").join(self.name);
        if !program.is_file() {
            println!(
                "package: installs {} {} from crates.io in {}",
                self.name,
                self.version,
                folder.display()
            );
            let mut command = shell.cargo(["install", "--locked", self.name, "--version", self.version]);
            command.arg("--root").arg(&folder);
            let what = describe(&command);
            let ran = shell.compile(command)?;
            ensure!(ran.succeeded, "{what}\n{}", ran.unseen);
        }
        Ok(program)
    }
}
