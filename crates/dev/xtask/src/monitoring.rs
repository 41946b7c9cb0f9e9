//! The step `monitoring`: metrics and alerts in a real Prometheus, and the web page in Chromium.

use std::{
    env,
    ffi::OsString,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{
    metadata::Metadata,
    node, setup,
    shell::Shell,
    testing::{self, Runner, Suite},
    verify::{Run, StepResult},
};

const PROMETHEUS_PROGRAMS: [&str; 2] = ["prometheus", "promtool"];
const NPM_PACKAGES: [&str; 2] = ["oxlint@1.99.0", "typescript@5.9.3"];
/// The checks of the web page's script. They run in `crates/ui`.
const SCRIPT_CHECKS: [(&str, [&str; 2]); 2] =
    [("tsc", ["--project", "jsconfig.json"]), ("oxlint", ["--deny-warnings", "assets"])];

/// Installs what is missing, and returns a `PATH` that has all programs.
pub(crate) fn prepare(shell: &Shell) -> Result<OsString> {
    setup::ensure("monitoring")?;
    let tools = Metadata::of_workspace(shell)?.target_directory.join("monitoring");
    let mut folders = Vec::new();
    if !setup::missing(&PROMETHEUS_PROGRAMS).is_empty() {
        folders.push(unpack_prometheus(&tools.join("prometheus"))?);
    }
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let path = env::join_paths(folders).context("add the monitoring tools to PATH")?;
    node::prepare(shell, &tools, &NPM_PACKAGES, &path)
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let path = prepare(shell)?;
    for (program, arguments) in SCRIPT_CHECKS {
        let mut command = Command::new(program);
        command.args(arguments).env("PATH", &path).current_dir(shell.root().join("crates/ui"));
        let result = shell.run(command)?;
        if !result.succeeded {
            return Ok(result.into());
        }
    }
    let runner = Runner { environment: vec![("PATH", path)], ..Runner::new(run) };
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "monitoring"]);
    testing::check_suite(shell, &runner, Suite::Monitoring, vec![build])
}

/// Extracts Debian's Prometheus package, and returns the folder of its programs. Installing the
/// package would start a system service, and conda-forge's package has no `promtool`.
fn unpack_prometheus(folder: &Path) -> Result<PathBuf> {
    let bin = folder.join("usr/bin");
    for program in PROMETHEUS_PROGRAMS {
        // In Debian 12, the package `prometheus` also contains `promtool`.
        if !bin.join(program).is_file() {
            let advice =
                || format!("get {program} from Debian; on other systems, put it on the path");
            setup::unpack(program, folder).with_context(advice)?;
        }
    }
    Ok(bin)
}
