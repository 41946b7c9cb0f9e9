//! Finds changed files, which select the crates for `--quick` and the slow steps for `--landing`.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};

use crate::{
    metadata::Metadata,
    shell::Shell,
    testing::{Test, programs::CLUSTER},
};

/// Sources outside of the folder of the crate that compiles them.
const EXTERNAL_SOURCES: [(&str, &str); 1] = [("proto", "crates/api")];
/// Files that every crate is built with.
const WORKSPACE_FILES: [&str; 2] = ["Cargo.toml", "Cargo.lock"];
const CLUSTER_TESTS: &str = "tests/tests/cluster";
const LANDING_WINDOW_SECS: u64 = 4 * 60 * 60;

/// The commit that `--landing` compares with. A fresh clone does not know which commit CI last
/// checked, so the last few hours of commits count as new.
pub(super) fn landing_base(shell: &Shell) -> Result<String> {
    let time = shell.git(["log", "-1", "--no-show-signature", "--format=%ct"])?;
    let time: u64 = time.trim_end().parse().context("read the time of HEAD")?;
    let cutoff = format!("--min-age={}", time.saturating_sub(LANDING_WINDOW_SECS));
    let base =
        shell.git(["rev-list", "-1", "--first-parent", "--abbrev-commit", &cutoff, "HEAD"])?;
    ensure!(
        !base.is_empty(),
        "the history is too short to find the changes: run `git fetch --unshallow`, or give --since"
    );
    Ok(base.trim_end().to_owned())
}

/// The files that differ from a commit, untracked files included.
#[derive(Debug)]
pub(crate) struct Changes {
    root: PathBuf,
    files: Vec<PathBuf>,
    /// The changed crates, with their folders under the root.
    crates: BTreeMap<String, PathBuf>,
}

impl Changes {
    pub(super) fn since(shell: &Shell, commit: &str) -> Result<Self> {
        let changed = shell.git(["diff", "--name-only", "--no-renames", commit, "--"]);
        let changed = changed.with_context(|| format!("list the changes since {commit}"))?;
        let new = shell.git(["ls-files", "--others", "--exclude-standard"])?;
        let metadata = Metadata::of_workspace(shell)?;
        let folders = metadata.members().filter_map(|package| {
            Some((
                package.name.clone(),
                metadata.relative(package.manifest_path.parent()?).to_owned(),
            ))
        });
        Ok(Self::new(shell.root(), changed.lines().chain(new.lines()), folders.collect()))
    }

    pub(super) fn new<'f>(
        root: &Path,
        files: impl Iterator<Item = &'f str>,
        mut crates: BTreeMap<String, PathBuf>,
    ) -> Self {
        let files: Vec<PathBuf> = files.map(PathBuf::from).collect();
        let has = |folder: &Path| files.iter().any(|file| file.starts_with(folder));
        crates.retain(|_, folder| {
            has(folder)
                || WORKSPACE_FILES.iter().any(|file| has(file.as_ref()))
                || EXTERNAL_SOURCES
                    .iter()
                    .any(|(outside, owner)| folder == Path::new(owner) && has(outside.as_ref()))
        });
        Self { root: root.to_owned(), files, crates }
    }

    pub(crate) fn packages(&self) -> impl Iterator<Item = &str> {
        self.crates.keys().map(String::as_str)
    }

    /// The number of changed files whose path contains one of `parts`.
    pub(super) fn count_matching(&self, parts: &[&str]) -> usize {
        let paths = self.files.iter().map(|file| file.to_string_lossy());
        paths.filter(|path| parts.iter().any(|part| path.contains(part))).count()
    }

    /// Whether this file, by its path under the root, is in a changed crate.
    pub(crate) fn has_crate_of(&self, path: &Path) -> bool {
        self.crates.values().any(|folder| path.starts_with(folder))
    }

    /// Whether a test is selected because its crate has changed. The cluster tests take minutes in
    /// total, so they are selected only if their own module has changed.
    pub(crate) fn selects(&self, test: &Test) -> bool {
        if test.program.name != CLUSTER {
            let folder = test.program.folder.strip_prefix(&self.root);
            return folder.is_ok_and(|folder| self.has_crate_of(folder));
        }
        let module =
            Path::new(CLUSTER_TESTS).join(test.name.split("::").take(2).collect::<PathBuf>());
        self.files.iter().any(|file| file.with_extension("").starts_with(&module))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::programs::Program;

    #[test]
    fn selects_changed_crates_and_cluster_files() {
        let crates = [
            ("api", "crates/api"),
            ("nixstore", "crates/adapters/nixstore"),
            ("cli", "crates/cli"),
            ("tests", "tests"),
        ];
        let crates = crates.map(|(name, folder)| (name.to_owned(), PathBuf::from(folder))).into();
        let files = [
            "README.md",
            "proto/a.proto",
            "crates/adapters/nixstore/src/lib.rs",
            "tests/tests/cluster/observability/logs.rs",
        ];
        let changes = Changes::new("/r".as_ref(), files.into_iter(), crates);
        assert_eq!(changes.packages().collect::<Vec<_>>(), ["api", "nixstore", "tests"]);
        let selects = |program, folder: &str, name| {
            changes.selects(&Test { program: &Program::fake(program, folder.as_ref(), &[]), name })
        };
        assert!(selects("api", "/r/crates/api", "a") && !selects("cli/it", "/r/crates/cli", "a"));
        assert!(
            selects(CLUSTER, "/r/tests", "observability::logs::a")
                && !selects(CLUSTER, "/r/tests", "rollout::a")
        );
    }
}
