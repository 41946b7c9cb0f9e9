//! Pinned versions of tools that are written in Rust. Each is installed once, under the target
//! directory.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::{
    conda::Conda,
    metadata::Metadata,
    shell::{Shell, describe},
};

pub(crate) const CARGO_CYCLONEDX: Tool =
    Tool { name: "cargo-cyclonedx", version: "0.5.10", is_in_conda: false };
pub(crate) const CARGO_DEB: Tool = Tool { name: "cargo-deb", version: "3.8.0", is_in_conda: false };
pub(crate) const CARGO_DENY: Tool =
    Tool { name: "cargo-deny", version: "0.19.0", is_in_conda: true };
pub(crate) const MDBOOK: Tool = Tool { name: "mdbook", version: "0.5.2", is_in_conda: true };

pub(crate) struct Tool {
    name: &'static str,
    version: &'static str,
    /// Whether conda-forge has a build, which saves minutes of compiling.
    is_in_conda: bool,
}

impl Tool {
    /// Installs the tool if it is missing, and returns its path.
    pub(crate) fn install(&self, shell: &Shell) -> Result<PathBuf> {
        let Self { name, version, is_in_conda } = *self;
        let folder =
            Metadata::of_workspace(shell)?.target_directory.join(format!("tools/{name}-{version}"));
        let program = folder.join("bin").join(name);
        if program.is_file() {
            return Ok(program);
        }
        if is_in_conda && let Some(conda) = Conda::find() {
            conda.install(shell, &folder, &[&format!("{name}={version}")], "30 MB")?;
            return Ok(program);
        }
        eprintln!("installing {name} {version} with cargo in {}", folder.display());
        let mut command = shell.cargo(["install", "--locked", name, "--version", version]);
        command.arg("--root").arg(&folder);
        let command_line = describe(&command);
        let result = shell.compile(command)?;
        ensure!(result.succeeded, "{command_line}\n{}", result.unprinted_output);
        Ok(program)
    }
}
