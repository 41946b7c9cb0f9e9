//! The rules that leave files out of a release: `.deployinatorignore` and `--exclude`, in git's syntax.

use std::{fs, io::ErrorKind, path::Path};

use api::Exit;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use crate::{commands::shared::scratch, failure::Failure};

pub(crate) const IGNORE_FILE: &str = ".deployinatorignore";

pub(super) struct Exclusions(Gitignore);

impl Exclusions {
    pub(super) fn none() -> Self {
        Self(Gitignore::empty())
    }

    /// Reads the file in `root`, if there is one. `patterns` follow its lines, and so override them.
    pub(super) fn read(root: &Path, patterns: &[String]) -> Result<Self, Failure> {
        let file = root.join(IGNORE_FILE);
        let invalid = |why: String| {
            let next = "correct the file; it has the syntax of .gitignore";
            Failure::new(Exit::Rejected, format!("read {}: {why}", file.display()), Some(next))
        };
        let bytes = match fs::read(&file) {
            // A broken link is an error, because the files that it should exclude may be secret.
            Err(error) if error.kind() == ErrorKind::NotFound && !file.is_symlink() => Vec::new(),
            read => read.map_err(|error| invalid(error.to_string()))?,
        };
        let text = model::text::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
        // Paths are matched relative to the release, so the matcher must strip no prefix from them.
        let mut rules = GitignoreBuilder::new(".");
        for (number, line) in (1..).zip(text.lines()) {
            rules
                .add_line(None, &anchored(line))
                .map_err(|error| invalid(format!("line {number}: {error}")))?;
        }
        for pattern in patterns {
            rules.add_line(None, &anchored(pattern)).map_err(|error| {
                Failure::new(Exit::Usage, format!("--exclude: {error}"), Some("use the syntax of .gitignore"))
            })?;
        }
        rules.build().map(Self).map_err(|error| invalid(error.to_string()))
    }

    /// Whether the entry belongs to the release, provided that its directory does.
    pub(super) fn includes(&self, path: &Path, is_dir: bool) -> bool {
        let is_ours = is_dir && scratch::is_scratch(path);
        !is_ours && !self.0.matched(path, is_dir).is_ignore()
    }

    /// Whether a `!PATTERN` names the entry, which shows that it is in the release on purpose.
    pub(super) fn is_wanted(&self, path: &Path, is_dir: bool) -> bool {
        self.0.matched(path, is_dir).is_whitelist()
    }
}

/// Reads `./NAME` as `/NAME`. In git it matches nothing, but shells complete names that way.
fn anchored(pattern: &str) -> String {
    let (negation, rest) = pattern.strip_prefix('!').map_or(("", pattern), |rest| ("!", rest));
    rest.strip_prefix("./").map_or_else(|| pattern.to_owned(), |rest| format!("{negation}/{rest}"))
}
