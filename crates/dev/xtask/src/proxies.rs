//! The `proxies` step: rollouts under load behind real HAProxy, Caddy and nginx, which the tests
//! find in `PATH`.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    conda::Conda,
    metadata::Metadata,
    setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

/// The first Caddy whose health checks can name their upstream. Debian 12 has 2.6.
const OLDEST_CADDY: (u32, u32) = (2, 9);
/// Debian installs HAProxy and nginx here. Only root has it on the path.
const SYSTEM_PROGRAMS: &str = "/usr/sbin";

/// Installs the proxies that are missing, and returns a `PATH` that has all three.
pub(crate) fn prepare(shell: &Shell) -> Result<OsString> {
    setup::ensure("proxies")?;
    path_with_caddy(shell)
}

/// Installs Caddy if it is missing, and returns a `PATH` that has it and the system's servers.
pub(crate) fn path_with_caddy(shell: &Shell) -> Result<OsString> {
    let path = env::var_os("PATH").unwrap_or_default();
    let folders = caddy_folder(shell)?.into_iter().chain(env::split_paths(&path));
    env::join_paths(folders.chain([SYSTEM_PROGRAMS.into()])).context("add the proxies to PATH")
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let runner = Runner { environment: vec![("PATH", prepare(shell)?)], ..Runner::new(run) };
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "proxies"]);
    testing::check_suite(shell, &runner, Suite::Proxies, vec![build])
}

/// The folder of conda-forge's Caddy, unless the one on the path is recent enough.
fn caddy_folder(shell: &Shell) -> Result<Option<PathBuf>> {
    if is_recent("caddy".as_ref()) {
        return Ok(None);
    }
    let prefix = Metadata::of_workspace(shell)?.target_directory.join("caddy");
    let program = prefix.join("bin/caddy");
    if !is_recent(&program) {
        let (major, minor) = OLDEST_CADDY;
        let advice = || {
            format!("Caddy {major}.{minor} or later is needed: install it, or install micromamba")
        };
        let package = format!("caddy>={major}.{minor}");
        Conda::find().with_context(advice)?.install(shell, &prefix, &[&package], "50 MB")?;
        ensure!(
            is_recent(&program),
            "{} does not run, or reports an older version",
            program.display()
        );
    }
    Ok(Some(prefix.join("bin")))
}

fn is_recent(caddy: &Path) -> bool {
    let output = Command::new(caddy).arg("version").output().ok();
    let found = output.and_then(|output| version(&String::from_utf8_lossy(&output.stdout)));
    found.is_some_and(|found| found >= OLDEST_CADDY)
}

/// The major and minor version in the output of `caddy version`.
fn version(output: &str) -> Option<(u32, u32)> {
    let mut numbers = output.trim_start_matches('v').split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caddy_versions_are_compared_as_numbers() {
        assert!(version("v2.11.2 h1:abc=\n") > Some(OLDEST_CADDY));
        assert_eq!(version("2.6.2\n"), Some((2, 6)));
        assert_eq!(version("(devel)\n"), None);
    }
}
