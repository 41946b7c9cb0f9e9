//! Finds the migrations that ran after the rollback target. A rollback does not undo them.

use api::v1::{MigrationWord, Release, Rollout};
use model::RolloutId;

use super::{plan::ServiceView, target::is_rollback};
use crate::render::{date, short};

/// A migration that ran after the rollback target was first pushed.
pub(super) struct CrossedMigration<'a> {
    pub(super) release: &'a str,
    /// The first rollout of `release`.
    rollout: &'a Rollout,
    state: MigrationWord,
}

/// Returns the migrations that ran after `target`, oldest first.
pub(super) fn crossed<'a>(view: ServiceView<'a>, target: &Release) -> Vec<CrossedMigration<'a>> {
    let mut firsts: Vec<(&Release, &Rollout)> = Vec::new();
    for rollout in view.history.rollouts.iter().rev() {
        let is_new = |release: &&Release| firsts.iter().all(|(known, _)| known.id != release.id);
        firsts.extend(rollout.target.as_ref().filter(is_new).map(|release| (release, rollout)));
    }
    // If the target predates the retained history, every migration in the history counts.
    let oldest = view.history.rollouts.last();
    let precedes =
        oldest.and_then(|oldest| oldest.before.as_ref()).is_some_and(|before| before.id == target.id);
    let after = firsts
        .iter()
        .position(|(release, first)| release.id == target.id && !is_rollback(first) && !precedes);
    let later =
        firsts.into_iter().skip(after.map_or(0, |at| at + 1)).filter(|(release, _)| release.id != target.id);
    later
        .filter_map(|(release, rollout)| {
            Some(CrossedMigration { release: &release.id, rollout, state: state(view, release)? })
        })
        .collect()
}

/// Returns the state of the release's migration, or `None` if it never started.
fn state(view: ServiceView, release: &Release) -> Option<MigrationWord> {
    use MigrationWord::{Failed, Running, Succeeded, Unknown};
    let known = view.now.iter().flat_map(|now| &now.migrations).filter(|known| known.release == release.id);
    let has_completed = |rollout: &Rollout| {
        rollout.exit_code() == Some(0) && rollout.target.as_ref().is_some_and(|it| it.id == release.id)
    };
    // A completed release that is listed as never migrated was undone by `schema set`.
    let is_listed = known.clone().next().is_some();
    let recorded =
        known.map(|known| known.word()).find(|word| matches!(word, Succeeded | Failed | Unknown | Running));
    recorded.or_else(|| {
        (release.migrates && !is_listed && view.history.rollouts.iter().any(has_completed))
            .then_some(Succeeded)
    })
}

impl CrossedMigration<'_> {
    pub(super) fn describe(&self) -> String {
        let how = match self.state {
            MigrationWord::Failed => "ran and failed",
            MigrationWord::Unknown => "ran with an unknown result",
            MigrationWord::Running => "is running",
            _ => "ran",
        };
        format!(
            "bin/migrate of {} {how}, after the release you are rolling back to ({}, {} UTC). It is not \
             undone.",
            short(self.release),
            RolloutId(self.rollout.id),
            date(self.rollout.began_ms)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::{super::target::tests::history, *};

    /// Releases whose name begins with `m` have a migration.
    fn crosses(words: &str, target: &str) -> String {
        let mut history = history(words);
        for release in history.rollouts.iter_mut().filter_map(|rollout| rollout.target.as_mut()) {
            release.migrates = release.id.starts_with('m');
        }
        let view = ServiceView { service: &"web".parse().unwrap(), now: None, history: &history };
        let target = Release { id: target.into(), ..Release::default() };
        crossed(view, &target).iter().map(|it| it.release).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_migration_since_the_first_push_of_the_target_is_named() {
        assert_eq!(crosses("m1 m2 r3 m4", "m1"), "m2 m4");
        assert_eq!(crosses("m1 m2 r3", "m2"), "");
        assert_eq!(crosses("r1 m2 <r1 r3", "r1"), "m2", "an earlier roll back has not undone it");
        assert_eq!(crosses("m2 <r1 r3", "r1"), "m2", "the target's first push is older than the history");
    }
}
