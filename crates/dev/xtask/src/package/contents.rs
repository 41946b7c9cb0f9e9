//! The files of a package, laid out relative to `/usr/local`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use super::{IS_ON_LINUX, built::BuildOutput};
use crate::shell::describe;

pub(super) const PROGRAMS: [&str; 3] = ["deployinator", "deployinatord", "deployinatord-keeper"];
/// The programs that generate manual pages and completions. A Mac cannot run the agent.
const MAN_PAGE_PROGRAMS: &[&str] =
    if IS_ON_LINUX { &["deployinator", "deployinatord"] } else { &["deployinator"] };
/// Each shell, with its completion directory and the prefix and suffix of the file name.
const SHELLS: [(&str, &str, &str, &str); 3] = [
    ("bash", "share/bash-completion/completions", "", ""),
    ("fish", "share/fish/vendor_completions.d", "", ".fish"),
    ("zsh", "share/zsh/site-functions", "_", ""),
];
/// Repository folders to ship, and their destinations.
const FOLDERS: [(&str, &str); 5] = [
    ("packaging/systemd", "lib/systemd/system"),
    // systemd looks in `share` under both `/usr/local` and `~/.local`, but in `lib` only under
    // `/usr/local`.
    ("packaging/systemd/user", "share/systemd/user"),
    ("packaging/nginx", "share/deployinator/nginx"),
    ("packaging/inventory", "share/deployinator/inventory"),
    ("packaging/monitoring", "share/deployinator/monitoring"),
];

/// Copies the package's files into the staging directory.
pub(super) fn gather(root: &Path, built: &BuildOutput) -> Result<()> {
    let staging_dir = built.staging_dir();
    if staging_dir.exists() {
        fs::remove_dir_all(&staging_dir)
            .with_context(|| format!("remove {}", staging_dir.display()))?;
    }
    if built.is_for_macos() {
        copy(&built.programs().join("deployinator"), &staging_dir.join("bin/deployinator"))?;
    } else {
        gather_for_hosts(root, built, &staging_dir)?;
    }
    copy(&root.join("LICENSE"), &staging_dir.join("share/doc/deployinator/LICENSE"))?;
    let pages = staging_dir.join("share/man/man1");
    for program in MAN_PAGE_PROGRAMS {
        let path = built.native_programs.join(program);
        stdout_of(Command::new(&path).args(["man", "--dir"]).arg(&pages))?;
        for (shell, folder, prefix, suffix) in SHELLS {
            let script = stdout_of(Command::new(&path).args(["completions", shell]))?;
            write(&staging_dir.join(folder).join(format!("{prefix}{program}{suffix}")), &script)?;
        }
    }
    let pages = files(&pages)?.into_iter().map(|page| pages.join(page));
    stdout_of(Command::new("gzip").args(["-9", "-n"]).args(pages)).map(drop)
}

fn gather_for_hosts(root: &Path, built: &BuildOutput, staging_dir: &Path) -> Result<()> {
    for program in PROGRAMS {
        copy(&built.programs().join(program), &staging_dir.join("bin").join(program))?;
    }
    for (from, to) in FOLDERS {
        copy_files(&root.join(from), &staging_dir.join(to))?;
    }
    // Ship the monitoring guide, because the alert rules link to its runbooks.
    copy(
        &root.join("docs/guide/monitoring.md"),
        &staging_dir.join("share/deployinator/monitoring/monitoring.md"),
    )
}

/// Lists a folder's files recursively, as sorted relative paths.
pub(super) fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(&next).with_context(|| format!("list {}", next.display()))? {
            let path = entry.with_context(|| format!("list {}", next.display()))?.path();
            if path.is_dir() {
                folders.push(path);
            } else {
                found.push(path.strip_prefix(folder).context("make a path relative")?.to_owned());
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Copies the files of a folder, without those of its subfolders, and without hidden ones such as
/// Finder's `.DS_Store`.
fn copy_files(from: &Path, to: &Path) -> Result<()> {
    let is_shipped =
        |name: &PathBuf| name.components().count() == 1 && !name.to_string_lossy().starts_with('.');
    let mut names = files(from)?.into_iter().filter(is_shipped);
    names.try_for_each(|name| copy(&from.join(&name), &to.join(&name)))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    create_parent(to)?;
    fs::copy(from, to)
        .with_context(|| format!("copy {} to {}", from.display(), to.display()))
        .map(drop)
}

fn write(to: &Path, text: &[u8]) -> Result<()> {
    create_parent(to)?;
    fs::write(to, text).with_context(|| format!("write {}", to.display()))
}

fn create_parent(file: &Path) -> Result<()> {
    let folder =
        file.parent().with_context(|| format!("{} has no parent directory", file.display()))?;
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))
}

fn stdout_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command.output().with_context(|| format!("start {}", describe(command)))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}: {}", describe(command), errors.trim_end());
    Ok(output.stdout)
}
