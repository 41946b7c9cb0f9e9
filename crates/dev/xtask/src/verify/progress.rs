//! The steps and tests that `cargo verify --all` has yet to pass. `--failed` repeats them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::StepResult;

/// The file's name in the target directory.
pub(super) const FILE: &str = "progress.json";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Progress {
    /// The commits at which steps ran. If there are several, no single commit has passed all
    /// steps.
    pub(super) commits: BTreeSet<String>,
    /// The steps that have not passed, with the ids of their failed tests. An empty list repeats
    /// the whole step.
    pub(super) open: BTreeMap<String, Vec<String>>,
}

impl Progress {
    /// All steps start as open, so that an interrupted run can be continued.
    pub(super) fn new<'s>(steps: impl IntoIterator<Item = &'s str>) -> Self {
        let open = steps.into_iter().map(|step| (step.to_owned(), Vec::new())).collect();
        Self { commits: BTreeSet::new(), open }
    }

    pub(super) fn load(path: &Path) -> Result<Self> {
        ensure!(path.exists(), "there is no run to repeat: start one with `cargo verify --all`");
        let text = fs::read(path).with_context(|| format!("read {}", path.display()))?;
        serde_json::from_slice(&text)
            .with_context(|| format!("parse {}; `cargo verify --all` replaces it", path.display()))
    }

    pub(super) fn save(&self, path: &Path) -> Result<()> {
        fs::write(path, serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("write {}", path.display()))
    }

    pub(super) fn record(&mut self, step: &str, result: &StepResult) {
        match result {
            StepResult::Passed { .. } => {
                self.open.remove(step);
            }
            StepResult::TestsFailed { tests, .. } => {
                self.open.insert(step.to_owned(), tests.clone());
            }
            StepResult::Failed { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_and_unreached_steps_stay_open() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("progress.json");
        assert!(Progress::load(&path).unwrap_err().to_string().contains("cargo verify --all"));

        let mut progress = Progress::new(["fmt", "doc", "test", "nix"]);
        progress.record("fmt", &StepResult::Passed { notes: Vec::new() });
        progress.record("doc", &StepResult::Failed { report: String::new() });
        progress.record(
            "test",
            &StepResult::TestsFailed { report: String::new(), tests: vec!["a b".into()] },
        );
        progress.save(&path).unwrap();
        let open = Progress::load(&path).unwrap().open;
        assert_eq!(
            serde_json::json!(open),
            serde_json::json!({ "doc": [], "test": ["a b"], "nix": [] })
        );
    }
}
