//! The step `monitoring`: metrics and alerts in a real Prometheus, and the web page in Chromium.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    conda::Conda,
    metadata::Metadata,
    setup,
    shell::{Shell, describe},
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
    let mut folders = vec![tools.join("npm/node_modules/.bin")];
    if !setup::missing(&PROMETHEUS_PROGRAMS).is_empty() {
        folders.push(unpack_prometheus(&tools.join("prometheus"))?);
    }
    if !has_usable_node() {
        folders.push(install_node(shell, &tools.join("node"))?);
    }
    folders.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let path = env::join_paths(folders).context("add the monitoring tools to PATH")?;
    install_npm_packages(shell, &tools.join("npm"), &path)?;
    Ok(path)
}

pub(crate) fn check(shell: &Shell, run: &Run) -> Result<StepResult> {
    let path = prepare(shell)?;
    for (program, arguments) in SCRIPT_CHECKS {
        let mut command = Command::new(program);
        command.args(arguments).env("PATH", &path).current_dir(shell.root().join("crates/ui"));
        let ran = shell.run(command)?;
        if !ran.succeeded {
            return Ok(ran.into());
        }
    }
    let runner = Runner { environment: vec![("PATH", path)], ..Runner::new(run) };
    let build = shell.cargo(["build", "--locked", "--workspace", "--bins", "--test", "monitoring"]);
    testing::check_suite(shell, &runner, Suite::Monitoring, vec![build])
}

/// Installing Debian's package would start a system service, and conda-forge's has no `promtool`.
fn unpack_prometheus(folder: &Path) -> Result<PathBuf> {
    let bin = folder.join("usr/bin");
    for program in PROMETHEUS_PROGRAMS {
        // Debian 12 has both programs in the first package.
        if !bin.join(program).is_file() {
            let advice = || format!("get {program} from Debian; on other systems, put it on the path");
            setup::unpack(program, folder).with_context(advice)?;
        }
    }
    Ok(bin)
}

fn has_usable_node() -> bool {
    let version = Command::new("node").arg("--version").output();
    setup::missing(&["npm"]).is_empty()
        && version.is_ok_and(|it| runs_oxlint(&String::from_utf8_lossy(&it.stdout)))
}

/// Follows `engines` in Oxlint's package. Debian 12's Node.js 18 is too old.
fn runs_oxlint(node_version: &str) -> bool {
    let numbers: Vec<u32> =
        node_version.trim_start_matches('v').split('.').map_while(|it| it.parse().ok()).collect();
    matches!(numbers[..], [20, 19..=u32::MAX, ..] | [22, 12..=u32::MAX, ..] | [23..=u32::MAX, ..])
}

fn install_node(shell: &Shell, prefix: &Path) -> Result<PathBuf> {
    if !prefix.join("bin/npm").is_file() {
        let conda = Conda::find()
            .context("Node.js 22.12 or later and npm are needed: install them, or install micromamba")?;
        conda.install(shell, prefix, &["nodejs>=22.12"], "300 MB")?;
    }
    Ok(prefix.join("bin"))
}

fn install_npm_packages(shell: &Shell, folder: &Path, path: &OsStr) -> Result<()> {
    let (record, wanted) = (folder.join("installed.txt"), NPM_PACKAGES.join(" and "));
    if fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    eprintln!("installing {wanted} with npm in {}", folder.display());
    let mut command = Command::new("npm");
    command.args(["install", "--save-exact", "--ignore-scripts", "--no-audit", "--no-fund"]);
    command.args(["--engine-strict", "--prefix"]).arg(folder).args(NPM_PACKAGES).env("PATH", path);
    let what = describe(&command);
    let ran = shell.run(command)?;
    ensure!(ran.succeeded, "{what}\n{}", ran.unseen);
    fs::write(&record, wanted).with_context(|| format!("write {}", record.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_node_on_the_path_is_not_used() {
        assert_eq!(["v20.19.0\n", "v22.12.0\n", "v24.0.1\n"].map(runs_oxlint), [true; 3]);
        assert_eq!(["v18.20.4\n", "v20.18.3\n", "v22.11.0\n", ""].map(runs_oxlint), [false; 4]);
    }
}
