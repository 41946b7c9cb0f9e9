//! The step `databases`: migrations, backups and the examples with Django, Rails and proxies, on a
//! real PostgreSQL.

use std::ffi::OsString;

use anyhow::Result;

use crate::{
    metadata::Metadata,
    node, proxies, python, setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

const REQUIREMENTS: &str = "tests/tests/databases/requirements.txt";
const NPM_PACKAGES: [&str; 4] = ["next@16.5.3", "react@19.3.1", "react-dom@19.3.1", "send@1.2.1"];

/// Installs what is missing, and returns a `PATH` that has Caddy and Next.js. The tests find the
/// rest themselves.
pub(crate) fn prepare(shell: &Shell) -> Result<OsString> {
    setup::ensure("databases")?;
    let tools = Metadata::of_workspace(shell)?.target_directory.join("databases");
    let venv = tools.join("venv");
    let python = python::environment(shell, REQUIREMENTS, &venv)?;
    // The Django example runs pip, and tests have no network.
    python::download(shell, &python, REQUIREMENTS, &venv.join("wheels"))?;
    node::prepare(shell, &tools, &NPM_PACKAGES, &proxies::path_with_caddy(shell)?)
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let runner = Runner { environment: vec![("PATH", prepare(shell)?)], ..Runner::new(run) };
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "databases"]);
    testing::check_suite(shell, &runner, Suite::Databases, vec![build])
}
