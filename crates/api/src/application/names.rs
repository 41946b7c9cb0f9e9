//! Calls a release by the commit of its push.

use std::collections::BTreeMap;

use super::short_commit;
use crate::{
    format::{GUTTER, short, shortened},
    v1::{Rollout, ServiceStatus},
};

/// The commit of each release, by its short id.
#[derive(Debug, Default)]
pub struct Names(BTreeMap<String, String>);

impl Names {
    pub fn add(&mut self, release: &str, git_rev: &str) {
        self.0.extend(short_commit(git_rev).map(|commit| (short(release), commit)));
    }

    /// `rollouts` are newest first, as in a history.
    pub fn add_rollouts<'a>(&mut self, rollouts: impl DoubleEndedIterator<Item = &'a Rollout>) {
        for rollout in rollouts.rev() {
            if let (Some(target), Some(origin)) = (&rollout.target, &rollout.provenance) {
                self.add(&target.id, &origin.git_rev);
            }
        }
    }

    pub fn add_service(&mut self, service: &ServiceStatus) {
        service.quarantine.iter().for_each(|it| self.add(&it.release, it.git_rev()));
        self.add_rollouts(service.next.iter().chain(&service.active));
        for target in service.active.iter().flat_map(|active| &active.target) {
            self.add(&target.id, service.active_git_rev());
        }
        service.completed.iter().for_each(|it| self.add(&it.id, service.git_rev()));
    }

    /// Adds the releases that have migrated. Their records outlast the history.
    pub fn add_migrations(&mut self, service: &ServiceStatus) {
        for migration in &service.migrations {
            self.add(&migration.release, migration.git_rev());
        }
    }

    /// The name of one release: its commit, or else its short id.
    #[must_use]
    pub fn of(&self, release: &str) -> String {
        self.apply(&short(release))
    }

    /// Commands keep their ids, because a commit can be built twice. So do paths, and a program's
    /// output.
    #[must_use]
    pub fn apply(&self, text: &str) -> String {
        let ends_word = |c: char| c.is_whitespace() || "`,.:;()\x1b".contains(c);
        let mut result = String::new();
        for line in shortened(text).split_inclusive('\n') {
            let (ours, output) = line.split_at(line.find(GUTTER).unwrap_or(line.len()));
            let mut is_command = false;
            for word in ours.split_inclusive(ends_word) {
                let (id, end) = word.split_at(word.trim_end_matches(ends_word).len());
                // A line that has the commit too says which release belongs to it.
                let commit = self.0.get(id).filter(|commit| {
                    !is_command
                        && !ours.contains(*commit)
                        && self.0.values().filter(|it| it == commit).count() == 1
                });
                result.extend([commit.map_or(id, String::as_str), end]);
                is_command ^= end == "`";
            }
            result += output;
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_unique_commit_replaces_an_id_outside_commands() {
        let [one, two] = ["1", "2"].map(|digit| format!("dir-{}", digit.repeat(40)));
        let text = format!("{one} failed: `lift {one}`");
        let mut names = Names::default();
        names.add(&one, "v7");
        assert_eq!(names.apply(&text), "v7 failed: `lift dir-11111111`");

        names.add(&two, "v7");
        assert_eq!(names.apply(&text), shortened(&text));
    }
}
