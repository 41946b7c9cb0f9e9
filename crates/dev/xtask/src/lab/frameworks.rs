//! Installs what the scenarios with real frameworks need. They have no network themselves.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use super::debian;
use crate::{node, python, shell::Shell};

/// The hosts' runtimes, and the tools of the user's machine. One root serves as both.
const PACKAGES: [&str; 9] = [
    "python3-venv",
    "nodejs",
    "rails",
    "puma",
    "ruby-sqlite3",
    "tzdata",
    "docker.io",
    "docker-cli",
    "docker-buildx",
];
const DOWNLOAD: &str = "tests/lab/scenarios/frameworks/download.sh";
const REQUIREMENTS: &str = "tests/lab/scenarios/frameworks/requirements.txt";

/// Returns the folder with a Debian 13 in `root`, and the wheels and npm projects in `downloads`.
pub(super) fn prepare(shell: &Shell, target_directory: &Path) -> Result<PathBuf> {
    let tools = target_directory.join("lab-frameworks");
    fs::create_dir_all(&tools).with_context(|| format!("create {}", tools.display()))?;
    debian::ensure_root(shell, &tools.join("root"), &PACKAGES)?;
    download(shell, &tools)?;
    Ok(tools)
}

/// Runs the download script, unless it has completed with the same versions.
fn download(shell: &Shell, tools: &Path) -> Result<()> {
    let read = |file: &str| {
        fs::read_to_string(shell.root().join(file)).with_context(|| format!("read {file}"))
    };
    let wanted = read(DOWNLOAD)? + &read(REQUIREMENTS)?;
    let folder = tools.join("downloads");
    let record = folder.join("installed.txt");
    if fs::read_to_string(&record).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    python::prepare(shell, "conformance")?;
    let path = node::add_to_path(shell, tools, &env::var_os("PATH").unwrap_or_default())?;
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("remove {}", folder.display()))?;
    }
    fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
    eprintln!("lab: downloading the frameworks to {}; once, 400 MB", folder.display());
    let mut command = Command::new(shell.root().join(DOWNLOAD));
    command.arg(&folder).env("PATH", path);
    let result = shell.run(command)?;
    ensure!(result.succeeded, "{DOWNLOAD} failed\n{}", result.unprinted_output);
    fs::write(&record, wanted).with_context(|| format!("write {}", record.display()))
}
