//! Finds the commit of a directory or file in a Git checkout. Returns none when in doubt, and never
//! fails a push.

#[cfg(test)]
pub(super) mod tests;

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, SystemTime},
};

use model::fleet::Provenance;
use tokio::{process::Command, time::timeout};

use crate::commands::shared::{
    folder::Folder,
    lookup::is_hash,
    scratch::blocking,
    source::{Source, SourceKind},
};

const GIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The commit that the source was built from. `exclude` are the patterns of `--exclude`.
pub(super) async fn revision(source: &Source, exclude: &[String]) -> Option<String> {
    let folder = match source.kind {
        SourceKind::Directory => source.path(),
        SourceKind::File => source.path().parent()?,
        SourceKind::StorePath | SourceKind::Image(_) | SourceKind::Url => return None,
    };
    let root = PathBuf::from(git(folder, &["rev-parse", "--show-toplevel"]).await?);
    let head = git(&root, &["rev-parse", "--verify", "HEAD"]).await?;
    let shipped = shipped_files(source, exclude).await?;
    let tracked = list_files(&root, &["ls-files", "-z"]).await?;
    let untracked =
        list_files(&root, &["ls-files", "-z", "--others", "--exclude-standard"]).await?;
    // An untracked repository is listed as one directory.
    let is_shipped = |path: &PathBuf| {
        shipped.range(path.clone()..).next().is_some_and(|(file, _)| file.starts_with(path))
    };
    let ships_untracked = untracked.iter().any(is_shipped);
    // A build folder may have a tracked placeholder, such as `.gitkeep`.
    let is_visible = |path: &&PathBuf| {
        !path.file_name().unwrap_or_default().as_encoded_bytes().starts_with(b".")
    };
    let has_new_files = if tracked.iter().filter(is_visible).any(is_shipped) {
        ships_untracked
    } else {
        // No tracked file is shipped, so the source may be build output. It counts as such only if
        // Git ignores it. A dotfiles repository in the home directory proves nothing,
        // because it ignores whole unrelated projects.
        let is_home =
            env::home_dir().and_then(|home| home.canonicalize().ok()).as_ref() == Some(&root);
        let built = *shipped.values().max()?;
        let is_outdated =
            tracked.iter().filter_map(|path| modified(path)).any(|edited| edited > built);
        if ships_untracked || is_home || is_outdated {
            return None;
        }
        // The build may have used any file of the checkout.
        !untracked.is_empty()
    };
    let changes = git(&root, &["status", "--porcelain", "--untracked-files=no"]).await?;
    Some(if has_new_files || !changes.is_empty() { head + Provenance::DIRTY } else { head })
}

/// Whether `folder` is in a checkout that does not have this commit.
pub(super) async fn lacks_commit(folder: &Path, revision: &str) -> bool {
    let commit = format!("{revision}^{{commit}}");
    git(folder, &["rev-parse", "--git-dir"]).await.is_some()
        && git(folder, &["cat-file", "-e", "--", &commit]).await.is_none()
}

/// `false` unless both are hashes of commits in the checkout.
pub(super) async fn is_ancestor(folder: &Path, old: &str, new: &str) -> bool {
    is_hash(old)
        && is_hash(new)
        && git(folder, &["merge-base", "--is-ancestor", old, new]).await.is_some()
}

/// The number of commits of `deployed` whose changes `pushed` lacks. A rebased or cherry-picked
/// commit does not count. `None` if the checkout does not show where the two have parted.
pub(super) async fn count_dropped(folder: &Path, pushed: &str, deployed: &str) -> Option<u64> {
    if !is_hash(pushed) || !is_hash(deployed) {
        return None;
    }
    git(folder, &["merge-base", pushed, deployed]).await?;
    let range = format!("{pushed}...{deployed}");
    let count = ["rev-list", "--count", "--cherry-pick", "--right-only", "--no-merges", &range];
    git(folder, &count).await?.parse().ok()
}

/// Whether the checkout has the whole history of its commits, unlike most of those in CI.
pub(super) async fn is_complete(folder: &Path) -> bool {
    git(folder, &["rev-parse", "--is-shallow-repository"]).await.as_deref() == Some("false")
}

pub(super) async fn subject(folder: &Path, hash: &str) -> Option<String> {
    git(folder, &["log", "-1", "--no-show-signature", "--format=%s", hash, "--"]).await
}

/// The absolute paths of the release's files, with their modification times.
async fn shipped_files(
    source: &Source,
    exclude: &[String],
) -> Option<BTreeMap<PathBuf, SystemTime>> {
    let root = source.path().to_owned();
    if source.kind == SourceKind::File {
        return Some([(root, modified(source.path())?)].into());
    }
    let exclude = exclude.to_vec();
    let folder = blocking(move || Folder::open(&root, &exclude)).await.ok()?;
    folder
        .files()
        .map(|(path, metadata)| Some((folder.root().join(path), metadata.modified().ok()?)))
        .collect()
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.symlink_metadata().ok()?.modified().ok()
}

async fn list_files(root: &Path, arguments: &[&str]) -> Option<Vec<PathBuf>> {
    Some(git(root, arguments).await?.split_terminator('\0').map(|path| root.join(path)).collect())
}

/// The output of a Git command, if it succeeds.
async fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    // On macOS, calling a Git that is not installed opens a dialog.
    folder.canonicalize().ok()?.ancestors().find(|parent| parent.join(".git").exists())?;
    let mut command = Command::new("git");
    command
        .args(["--no-optional-locks", "-c", "core.fsmonitor="])
        .args(arguments)
        .current_dir(folder);
    // In a Git hook, these name the hook's repository.
    for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR"] {
        command.env_remove(name);
    }
    let output = timeout(GIT_TIMEOUT, command.stdin(Stdio::null()).kill_on_drop(true).output())
        .await
        .ok()?
        .ok()?;
    output
        .status
        .success()
        .then(|| String::from_utf8_lossy(&output.stdout).trim_end_matches('\n').to_owned())
}
