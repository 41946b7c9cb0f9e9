//! Build metadata of a pushed release.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The origin of a release, as stated by the pusher. For display only. Fields that were not provided are empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Provenance {
    /// The Git revision that the release was built from.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub git_rev: String,
    /// The URL of the CI run that pushed the release.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ci_run: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
}

impl Provenance {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.git_rev.is_empty() && self.ci_run.is_empty() && self.author.is_empty()
    }
}

/// Formats as `git 1a2b3c4 by ann, https://ci.example.com/12`.
impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rev = (!self.git_rev.is_empty()).then(|| format!("git {}", self.git_rev));
        let author = (!self.author.is_empty()).then(|| format!("by {}", self.author));
        let change: Vec<String> = rev.into_iter().chain(author).collect();
        let change = Some(change.join(" ")).filter(|change| !change.is_empty());
        let run = Some(self.ci_run.clone()).filter(|run| !run.is_empty());
        f.write_str(&change.into_iter().chain(run).collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_said_is_told() {
        let of = |git_rev: &str, ci_run: &str, author: &str| {
            Provenance { git_rev: git_rev.into(), ci_run: ci_run.into(), author: author.into() }.to_string()
        };
        assert_eq!(of("1a2b", "https://ci/1", "ann"), "git 1a2b by ann, https://ci/1");
        assert_eq!(of("1a2b", "", ""), "git 1a2b");
        assert_eq!(of("", "https://ci/1", "ann"), "by ann, https://ci/1");
        assert_eq!(of("", "https://ci/1", ""), "https://ci/1");
        assert_eq!(of("", "", ""), "");
        assert!(Provenance::default().is_empty());
    }
}
