//! Shell scripts for tests.

use std::{fs, path::PathBuf, time::Duration};

use crate::Program;

/// A script that runs in a temporary directory.
pub(crate) struct Script(tempfile::TempDir);

impl Script {
    pub(crate) fn new(text: &str) -> Self {
        let script = Self(tempfile::tempdir().unwrap());
        script.replace(text);
        script
    }

    pub(crate) fn replace(&self, text: &str) {
        self.write("script", &format!("cd \"${{0%/*}}\"\n{text}\n"));
    }

    /// Runs the script through `sh`. Executing a new file directly fails if another test forked
    /// while it was open.
    pub(crate) fn program(&self, table: &str) -> Program {
        let command = vec!["sh".to_owned(), self.path("script").display().to_string()];
        Program { command, timeout: Duration::from_secs(30), table: table.to_owned() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    pub(crate) fn lines(&self, name: &str) -> Vec<String> {
        fs::read_to_string(self.path(name)).unwrap_or_default().lines().map(str::to_owned).collect()
    }
}
