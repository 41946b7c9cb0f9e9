//! Installs programs from conda-forge into a folder, for tools that Debian lacks or has in too old
//! a version.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use anyhow::{Result, ensure};

use crate::{
    setup,
    shell::{Shell, describe},
};

/// The package managers, which all take the same arguments.
const PROGRAMS: [&str; 3] = ["micromamba", "mamba", "conda"];

/// A package manager that is on the path.
pub(crate) struct Conda(&'static str);

impl Conda {
    pub(crate) fn find() -> Option<Self> {
        let missing = setup::missing(&PROGRAMS);
        PROGRAMS.into_iter().find(|program| !missing.contains(program)).map(Self)
    }

    /// Creates an environment in `folder`. `size` is the disk space that it takes, for the message.
    pub(crate) fn install(
        &self,
        shell: &Shell,
        folder: &Path,
        packages: &[&str],
        size: &str,
    ) -> Result<()> {
        let program = self.0;
        let names = packages.join(" and ");
        eprintln!(
            "installing {names} from conda-forge with {program} in {}; once, {size}",
            folder.display()
        );
        let mut command = Command::new(program);
        command.args([
            "create",
            "--yes",
            "--quiet",
            "--override-channels",
            "--channel",
            "conda-forge",
        ]);
        command.arg("--prefix").arg(folder).args(packages).stdin(Stdio::null());
        let description = describe(&command);
        let result = shell.run(command)?;
        ensure!(result.succeeded, "{description}\n{}", result.unprinted_output);
        Ok(())
    }
}
