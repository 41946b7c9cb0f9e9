//! The rules that leave files out of a release: `.deployinatorignore` and `--exclude`, in git's
//! syntax.

use std::{fs::File, io::ErrorKind, path::Path};

use ignore::{
    Match,
    gitignore::{Gitignore, GitignoreBuilder},
};

use crate::{commands::shared::scratch, failure::Failure};

pub(crate) const IGNORE_FILE: &str = ".deployinatorignore";

pub(super) struct Exclusions {
    rules: Gitignore,
    pub(super) warning: Option<String>,
}

impl Exclusions {
    pub(super) fn none() -> Self {
        Self { rules: Gitignore::empty(), warning: None }
    }

    /// Reads the ignore file in `root`, if there is one. `patterns` are appended to its lines, and
    /// so override them.
    pub(super) fn read(root: &Path, patterns: &[String]) -> Result<Self, Failure> {
        let file = root.join(IGNORE_FILE);
        let invalid = |why: String| {
            let next = "correct the file; it has the syntax of .gitignore";
            Failure::rejected(format!("read {}: {why}", file.display()), next)
        };
        let read = File::open(&file).and_then(|it| ports::text::read(it, ports::text::LIMIT_BYTES));
        let text = match read {
            // A broken link is an error, because the files that it should exclude may be secret.
            Err(error) if error.kind() == ErrorKind::NotFound && !file.is_symlink() => {
                String::new()
            }
            read => read.map_err(|error| invalid(error.to_string()))?,
        };

        // Paths are matched relative to the release, so the matcher must strip no prefix from them.
        let mut rules = GitignoreBuilder::new(".");
        for (number, line) in (1..).zip(text.lines()) {
            if !line.starts_with('#') && line.contains(" #") {
                return Err(invalid(format!(
                    "line {number}: a comment needs its own line; in a name, write \\#"
                )));
            }
            rules
                .add_line(None, &normalized(line))
                .map_err(|error| invalid(format!("line {number}: {error}")))?;
        }
        for pattern in patterns {
            rules.add_line(None, &normalized(pattern)).map_err(|error| {
                Failure::usage(format!("--exclude: {error}"), "use the syntax of .gitignore")
            })?;
        }
        Ok(Self {
            rules: rules.build().map_err(|error| invalid(error.to_string()))?,
            warning: config::lookalikes::odd_space(&text)
                .map(|cause| format!("{IGNORE_FILE}: {cause}")),
        })
    }

    /// Whether the entry belongs to the release, provided that its directory does.
    pub(super) fn includes(&self, path: &Path, is_dir: bool) -> bool {
        let is_ours = is_dir && scratch::is_scratch(path);
        !is_ours && !self.rules.matched(path, is_dir).is_ignore()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Whether a `!PATH` rule without wildcards names the entry, which shows that it is in the
    /// release on purpose.
    pub(super) fn is_wanted(&self, path: &Path, is_dir: bool) -> bool {
        matches!(self.rules.matched(path, is_dir), Match::Whitelist(rule) if !rule.original().contains(['*', '?', '[']))
    }
}

/// Reads `./NAME` as `/NAME`: in git it matches nothing, but shells complete names that way. Also
/// escapes braces, which are ordinary characters in git, but not in the matcher.
fn normalized(pattern: &str) -> String {
    let escaped = |text: String, brace: &str| {
        text.replace(&format!("\\{brace}"), brace).replace(brace, &format!("\\{brace}"))
    };
    let pattern = ["{", "}"].into_iter().fold(pattern.to_owned(), escaped);
    let (negation, rest) = pattern.strip_prefix('!').map_or(("", &*pattern), |rest| ("!", rest));
    rest.strip_prefix("./").map_or_else(|| pattern.clone(), |rest| format!("{negation}/{rest}"))
}
