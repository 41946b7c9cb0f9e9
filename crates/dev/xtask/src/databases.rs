//! The step `databases`: migrations, backups and the examples with Django, Rails and proxies, on a real PostgreSQL.

use std::ffi::OsString;

use anyhow::Result;

use crate::{
    metadata::Metadata,
    proxies, python, setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

const REQUIREMENTS: &str = "tests/tests/databases/requirements.txt";

/// Installs what is missing, and returns a `PATH` that has Caddy. The tests find the rest themselves.
pub(crate) fn prepare(shell: &Shell) -> Result<OsString> {
    setup::ensure("databases")?;
    let venv = Metadata::of_workspace(shell)?.target_directory.join("databases/venv");
    let python = python::environment(shell, REQUIREMENTS, &venv)?;
    // The Django example runs pip, and tests have no network.
    python::download(shell, &python, REQUIREMENTS, &venv.join("wheels"))?;
    proxies::path_with_caddy(shell)
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let runner = Runner { environment: vec![("PATH", prepare(shell)?)], ..Runner::new(run) };
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "databases"]);
    testing::check_suite(shell, &runner, Suite::Databases, vec![build])
}
