//! Installs Node.js and npm packages for tests.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs, iter,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    conda::Conda,
    setup,
    shell::{Shell, describe},
};

/// Installs what is missing under `tools`, and returns `path` with Node.js and the packages'
/// programs.
pub(crate) fn prepare(
    shell: &Shell,
    tools: &Path,
    packages: &[&str],
    path: &OsStr,
) -> Result<OsString> {
    let path = add_to_path(shell, tools, path)?;
    install_npm_packages(shell, &tools.join("npm"), packages, &path)?;
    let folders = iter::once(tools.join("npm/node_modules/.bin")).chain(env::split_paths(&path));
    env::join_paths(folders).context("add the npm packages to PATH")
}

/// Returns `path` with a recent Node.js and npm, which it installs under `tools` if necessary.
pub(crate) fn add_to_path(shell: &Shell, tools: &Path, path: &OsStr) -> Result<OsString> {
    let mut folders = Vec::new();
    if !has_usable_node() {
        folders.push(install_node(shell, &tools.join("node"))?);
    }
    folders.extend(env::split_paths(path));
    env::join_paths(folders).context("add Node.js to PATH")
}

fn has_usable_node() -> bool {
    let version = Command::new("node").arg("--version").output();
    setup::missing(&["npm"]).is_empty()
        && version.is_ok_and(|it| runs_oxlint(&String::from_utf8_lossy(&it.stdout)))
}

/// Whether this Node.js version satisfies `engines` in Oxlint's `package.json`. Debian 12's Node.js
/// 18 is too old.
fn runs_oxlint(node_version: &str) -> bool {
    let numbers: Vec<u32> =
        node_version.trim_start_matches('v').split('.').map_while(|it| it.parse().ok()).collect();
    matches!(numbers[..], [20, 19..=u32::MAX, ..] | [22, 12..=u32::MAX, ..] | [23..=u32::MAX, ..])
}

fn install_node(shell: &Shell, prefix: &Path) -> Result<PathBuf> {
    if !prefix.join("bin/npm").is_file() {
        let conda = Conda::find().context(
            "Node.js 22.12 or later and npm are needed: install them, or install micromamba",
        )?;
        conda.install(shell, prefix, &["nodejs>=22.12"], "300 MB")?;
    }
    Ok(prefix.join("bin"))
}

fn install_npm_packages(
    shell: &Shell,
    folder: &Path,
    packages: &[&str],
    path: &OsStr,
) -> Result<()> {
    let record = folder.join("installed.txt");
    let wanted = packages.join(" and ");
    if fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    eprintln!("installing {wanted} with npm in {}", folder.display());
    let mut command = Command::new("npm");
    command.args(["install", "--save-exact", "--ignore-scripts", "--no-audit", "--no-fund"]);
    command.args(["--engine-strict", "--prefix"]).arg(folder).args(packages).env("PATH", path);
    let command_line = describe(&command);
    let result = shell.run(command)?;
    ensure!(result.succeeded, "{command_line}\n{}", result.unprinted_output);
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
