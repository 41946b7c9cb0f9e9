//! Build metadata of a pushed release.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use crate::{
    ReleaseId, RolloutId,
    fleet::{Rollout, RolloutKind, Service, context::ServiceContext, since},
    time::WallTime,
};

/// The number of digits in a SHA-1, Git's shortest full hash.
const FULL_HASH_DIGITS: usize = 40;
const SHORT_HASH_DIGITS: usize = 12;

/// The origin of a release, as stated by the pusher. For display only. Fields that were not
/// provided are empty.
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
    /// The first line of the commit's message.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub subject: String,
}

impl Provenance {
    /// The suffix of a revision whose checkout had uncommitted changes, as in `git describe
    /// --dirty`.
    pub const DIRTY: &str = "-dirty";

    /// Abbreviates a full hash, and spells out [`Self::DIRTY`].
    #[must_use]
    pub fn describe_revision(git_rev: &str) -> String {
        let (commit, changes) = match git_rev.strip_suffix(Self::DIRTY) {
            Some(commit) => (commit, " with uncommitted changes"),
            None => (git_rev, ""),
        };
        let is_hash =
            commit.len() >= FULL_HASH_DIGITS && commit.bytes().all(|byte| byte.is_ascii_hexdigit());
        let commit = if is_hash { &commit[..SHORT_HASH_DIGITS] } else { commit };
        format!("{commit}{changes}")
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Formats as `git 1a2b3c4 (Fix the cart) by ann, https://ci.example.com/12`.
impl fmt::Display for Provenance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rev = (!self.git_rev.is_empty()).then(|| format!("git {}", self.git_rev));
        let subject = (!self.subject.is_empty()).then(|| format!("({})", self.subject));
        let author = (!self.author.is_empty()).then(|| format!("by {}", self.author));
        let change: Vec<String> = rev.into_iter().chain(subject).chain(author).collect();
        let change = Some(change.join(" ")).filter(|change| !change.is_empty());
        let run = Some(self.ci_run.clone()).filter(|run| !run.is_empty());
        f.write_str(&change.into_iter().chain(run).collect::<Vec<_>>().join(", "))
    }
}

/// The time and the commit of a push, for the records that outlast its rollout. For display only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushRecord {
    pub rollout: RolloutId,
    pub at: WallTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub git_rev: Option<String>,
}

impl Service {
    /// The last push of a release up to the rollout `until`. Beyond the history, only pushes that
    /// have left a migration record or a quarantine are known.
    #[must_use]
    pub fn push_record(&self, release: &ReleaseId, until: RolloutId) -> Option<PushRecord> {
        let mut pushes = self.rollouts().range(..=until).map(|(_, rollout)| rollout);
        match pushes.rfind(|rollout| pushed_release(rollout) == Some(release)) {
            Some(push) => Some(PushRecord {
                rollout: push.id,
                at: push.began,
                git_rev: self.git_rev(release).map(Into::into),
            }),
            None => {
                self.releases.old_pushes.get(release).filter(|old| old.rollout <= until).cloned()
            }
        }
    }

    /// Call this before the rollout is evicted from the history.
    pub(in crate::fleet) fn remember_push(&mut self, id: RolloutId) {
        let Some(release) = self.rollouts().get(&id).and_then(|push| pushed_release(push)).cloned()
        else {
            return;
        };
        // A later push of the release does not run its migration again, so it must not replace the
        // push that did.
        let is_needed = match self.migrations().get(&release) {
            Some(migrations) => id.0 <= migrations.ended.0 || migrations.ended.0 == 0,
            None => self.quarantine().contains_key(&release),
        };
        if is_needed && let Some(record) = self.push_record(&release, id) {
            let mut old_pushes = BTreeMap::clone(&self.releases.old_pushes);
            // A quarantine may have been lifted since.
            old_pushes.retain(|old, _| {
                self.migrations().contains_key(old) || self.quarantine().contains_key(old)
            });
            old_pushes.insert(release, record);
            self.releases.old_pushes = Arc::new(old_pushes);
        }
    }

    /// The git revision that a release was built from, if a push has stated it.
    #[must_use]
    pub fn git_rev(&self, release: &ReleaseId) -> Option<&str> {
        // Pushes from before fleet level 5 are not in `git_revs`, so fall back to the rollout
        // history.
        let in_history = || {
            self.rollouts()
                .values()
                .filter(|rollout| {
                    rollout.target.as_ref().is_some_and(|target| target.id == *release)
                })
                .map(|rollout| &rollout.provenance.git_rev)
                .rfind(|git_rev| !git_rev.is_empty())
        };
        self.releases.git_revs.get(release).or_else(in_history).map(String::as_str)
    }
}

fn pushed_release(rollout: &Rollout) -> Option<&ReleaseId> {
    rollout.target.as_ref().filter(|_| rollout.kind == RolloutKind::Push).map(|target| &target.id)
}

impl ServiceContext<'_> {
    /// Records a release's git revision, even if the push deploys nothing. That happens when a user
    /// commits changes that are already deployed, and pushes again.
    pub(in crate::fleet) fn record_git_rev(&mut self, release: &ReleaseId, git_rev: &str) {
        if self.level < since::GIT_REVS || git_rev.is_empty() {
            return;
        }
        let is_dirty = |git_rev: &str| git_rev.ends_with(Provenance::DIRTY);
        let known = self.service.releases.git_revs.get(release);
        // Never replace a clean revision with a dirty one. The release's files are the same, so the
        // clean one is exact.
        if known.is_some_and(|known| known == git_rev || (is_dirty(git_rev) && !is_dirty(known))) {
            return;
        }
        let kept: BTreeSet<ReleaseId> =
            self.service.known_releases().map(|release| release.id.clone()).collect();
        let git_revs = &mut self.service.releases.git_revs;
        git_revs.retain(|id, _| kept.contains(id));
        git_revs.insert(release.clone(), git_rev.to_owned());
        self.touch();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn display_omits_empty_fields() {
        let display = |git_rev: &str, ci_run: &str, author: &str| {
            Provenance {
                git_rev: git_rev.into(),
                ci_run: ci_run.into(),
                author: author.into(),
                subject: String::new(),
            }
            .to_string()
        };
        assert_eq!(display("1a2b", "https://ci/1", "ann"), "git 1a2b by ann, https://ci/1");
        assert_eq!(display("1a2b", "", ""), "git 1a2b");
        assert_eq!(display("", "https://ci/1", "ann"), "by ann, https://ci/1");
        assert_eq!(display("", "https://ci/1", ""), "https://ci/1");
        assert_eq!(display("", "", ""), "");
        assert!(Provenance::default().is_empty());
    }
}
