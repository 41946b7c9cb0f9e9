//! Runs `cargo verify --all` in a copy of `HEAD`, so that editing and building can go on meanwhile.

use std::{
    env,
    fs::{self, File, TryLockError},
    path::Path,
    process::{Command, ExitCode},
};

use anyhow::{Context, Result, bail};

use super::progress::{self, Progress};
use crate::{metadata::Metadata, shell::Shell};

/// Updates the copy, and runs its own xtask with this process's arguments.
pub(super) fn run(shell: &Shell, is_repeat: bool) -> Result<ExitCode> {
    let commit = shell.head().context("--all checks a commit, so it needs a git clone")?;
    let folder = Metadata::of_workspace(shell)?.target_directory.join("verify");
    let _lock = lock(&folder)?;
    // Cargo would mix up the crates of two checkouts in one target directory.
    let target = folder.join("target");
    let progress_file = target.join(progress::FILE);
    if is_repeat {
        Progress::load(&progress_file)?;
    } else if progress_file.exists() {
        // If this run dies early, `--failed` must not continue the previous one.
        fs::remove_file(&progress_file)
            .with_context(|| format!("remove {}", progress_file.display()))?;
    }
    let source = folder.join("source");
    check_out(shell, shell.root(), &commit, &source)?;
    println!(
        "verify: commit {commit:.8} is in {}; `cargo verify --failed` continues an interrupted run",
        source.display()
    );
    if !shell.git(["status", "--porcelain"])?.is_empty() {
        println!("warning: uncommitted changes are not checked");
    }
    let mut command = shell.cargo(["--locked", "xtask"]);
    command.args(env::args_os().skip(1)).arg("--in-place").current_dir(&source);
    command.env("CARGO_TARGET_DIR", &target).env("CARGO_BUILD_BUILD_DIR", &target);
    let status = command.status().context("start cargo in the copy")?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn lock(folder: &Path) -> Result<File> {
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    let path = folder.join("lock");
    let file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!("another `cargo verify` is using {}: wait for it, or stop it", folder.display())
        }
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("lock {}", path.display()))
        }
    }
}

/// Checks out `commit` in `copy`. Unchanged files keep their modification times, so Cargo rebuilds
/// only what changed.
fn check_out(shell: &Shell, repository: &Path, commit: &str, copy: &Path) -> Result<()> {
    fs::create_dir_all(copy).with_context(|| format!("create {}", copy.display()))?;
    let repository = repository.to_string_lossy();
    git(shell, copy, &["init"])?;
    git(shell, copy, &["fetch", "--update-shallow", &repository, commit])?;
    git(shell, copy, &["checkout", "--force", "--detach", commit])?;
    git(shell, copy, &["clean", "--force", "-d"]).map(drop)
}

fn git(shell: &Shell, folder: &Path, arguments: &[&str]) -> Result<String> {
    // A forced checkout must never affect the user's repository. Keep git from finding that
    // repository in a parent folder, or through the environment variables of a git hook.
    let mut command = Command::new("git");
    command
        .args(["--git-dir=.git", "--work-tree=."])
        .env_remove("GIT_INDEX_FILE")
        .env_remove("GIT_COMMON_DIR");
    command.args(arguments).current_dir(folder);
    shell.read(command)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_run_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let _first = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().to_string().starts_with("another `cargo verify`"));
    }

    #[test]
    #[ignore = "needs git"]
    fn checkout_uses_head_and_preserves_local_edits() -> Result<()> {
        let shell = Shell::new(false)?;
        let dir = tempfile::tempdir()?;
        let root = dir.path();
        let copy = root.join("target/source");
        git(&shell, root, &["init"])?;
        git(&shell, root, &["config", "user.name", "test"])?;
        git(&shell, root, &["config", "user.email", "test@example.org"])?;
        for content in ["one", "two"] {
            fs::write(root.join("file"), content)?;
            git(&shell, root, &["add", "file"])?;
            git(&shell, root, &["commit", "--no-gpg-sign", "--message", content])?;
            fs::write(root.join("file"), "edited")?;
            check_out(&shell, root, git(&shell, root, &["rev-parse", "HEAD"])?.trim(), &copy)?;
            assert_eq!(fs::read_to_string(copy.join("file"))?, content);
            assert_eq!(fs::read_to_string(root.join("file"))?, "edited");
        }
        Ok(())
    }
}
