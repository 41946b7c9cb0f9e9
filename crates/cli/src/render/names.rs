//! Calls a release by the commit of its push.

use std::collections::BTreeMap;

use api::{
    application::short_commit,
    format::{GUTTER, short, shortened},
    v1::{Rollout, ServiceStatus},
};

/// The commit of each release, by its short id.
#[derive(Default)]
pub(crate) struct Names(BTreeMap<String, String>);

impl Names {
    pub(crate) fn add(&mut self, release: &str, git_rev: &str) {
        self.0.extend(short_commit(git_rev).map(|commit| (short(release), commit)));
    }

    /// `rollouts` are newest first, as in a history.
    pub(crate) fn add_rollouts<'a>(
        &mut self,
        rollouts: impl DoubleEndedIterator<Item = &'a Rollout>,
    ) {
        for rollout in rollouts.rev() {
            if let (Some(target), Some(origin)) = (&rollout.target, &rollout.provenance) {
                self.add(&target.id, &origin.git_rev);
            }
        }
    }

    pub(crate) fn add_service(&mut self, service: &ServiceStatus) {
        service.quarantine.iter().for_each(|it| self.add(&it.release, it.git_rev()));
        self.add_rollouts(service.next.iter().chain(&service.active));
        service.completed.iter().for_each(|it| self.add(&it.id, service.git_rev()));
    }

    /// Commands keep their ids, because a commit can be built twice. So do paths, and a program's
    /// output.
    pub(super) fn apply(&self, text: &str) -> String {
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
