//! Chooses the events that a watch prints without `--details`.

use std::collections::{BTreeMap, BTreeSet};

use api::v1::{Availability, Event, MigrationWord, SettledWord, event::Detail};
use model::RolloutId;

/// In a pipe, a host's step is printed after this much silence.
const PROGRESS_INTERVAL_MS: u64 = 15_000;

#[derive(Default)]
pub(super) struct EventFilter {
    /// Whether routine events are omitted. The live view, or a few of them, show the progress.
    pub(super) is_brief: bool,
    /// The last state of the followed rollout's migration.
    pub(super) migration: Option<MigrationWord>,
    pub(super) is_push: bool,
    /// The service that has first reported a migration's success.
    migrated: Option<String>,
    /// The revision at which each followed rollout has ended, by rollout and service.
    ends: BTreeMap<(Option<RolloutId>, Option<String>), u64>,
    /// The migration events that were printed, by time, host and text.
    migration_events: BTreeSet<(u64, Option<String>, String)>,
    /// The rollbacks that were announced.
    rollbacks: BTreeSet<Option<u64>>,
    /// The time of the last printed event, or else of the first one.
    printed_at_ms: Option<u64>,
}

impl EventFilter {
    pub(super) fn admits(
        &mut self,
        event: &Event,
        followed: Option<RolloutId>,
        is_piped: bool,
    ) -> bool {
        let silence_ms = event.at_ms.saturating_sub(*self.printed_at_ms.get_or_insert(event.at_ms));
        if let Some(Detail::Migration(moved)) = &event.detail
            && followed.is_some_and(|id| event.rollout == Some(id.0))
        {
            self.migration = moved.state.as_ref().map(|it| it.word());
        }
        if self.is_later(event, followed) {
            return false;
        }
        if self.is_redundant(event, is_piped)
            && !(is_piped && self.shows_progress(event, silence_ms))
        {
            return false;
        }

        self.printed_at_ms = Some(event.at_ms);
        true
    }

    /// Each service of a joint push records the events of the shared migration.
    pub(super) fn is_repetition(&mut self, event: &Event) -> bool {
        !self.migration_events.insert((event.at_ms, event.host.clone(), event.text.clone()))
    }

    /// Whether an event of other work came after the followed rollout's end.
    fn is_later(&mut self, event: &Event, followed: Option<RolloutId>) -> bool {
        let key = (followed, event.service.clone());
        let revision = event.cursor.unwrap_or_default().revision;
        if event.rollout.map(RolloutId) != followed {
            return self.ends.get(&key).is_some_and(|end| *end < revision);
        }
        if matches!(event.detail, Some(Detail::RolloutEnded(_))) {
            self.ends.insert(key, revision);
        }
        false
    }

    /// Whether the result, the live view or another event says the same.
    fn is_redundant(&mut self, event: &Event, is_piped: bool) -> bool {
        match &event.detail {
            Some(Detail::RolloutEnded(_)) => true,
            Some(Detail::Migration(moved)) => match moved.state.as_ref().map(|it| it.word()) {
                Some(MigrationWord::Succeeded) if self.migrated.is_none() => {
                    self.migrated.clone_from(&event.service);
                    // A pipe has got its start instead.
                    self.is_brief && is_piped
                }
                Some(MigrationWord::Succeeded) => self.is_brief || self.migrated != event.service,
                Some(MigrationWord::Running) => self.is_brief,
                _ => false,
            },
            Some(Detail::RolloutBegan(began)) if began.rollback_of.is_some() => {
                self.is_brief && !self.rollbacks.insert(event.rollout)
            }
            // The advice after a push says so.
            _ if event.kind == "quarantined" => self.is_brief && self.is_push,
            _ => self.is_brief && is_routine(event),
        }
    }

    /// Whether a routine event stands in for the live view.
    fn shows_progress(&self, event: &Event, silence_ms: u64) -> bool {
        match &event.detail {
            Some(Detail::WaveStarted(_)) => !self.rollbacks.contains(&event.rollout),
            Some(Detail::Migration(moved)) => moved
                .state
                .as_ref()
                .is_some_and(|it| it.word() == MigrationWord::Running && it.started),
            Some(Detail::HostMoved(_) | Detail::HostSettled(_) | Detail::Staged(_)) => {
                silence_ms > PROGRESS_INTERVAL_MS
            }
            _ => false,
        }
    }
}

fn is_routine(event: &Event) -> bool {
    match &event.detail {
        Some(Detail::HostSettled(settled)) => {
            matches!(settled.end(), SettledWord::Changed | SettledWord::Reverted)
        }
        None => event.kind == "probation",
        Some(Detail::Availability(changed)) => changed.availability() == Availability::In,
        Some(
            Detail::RolloutBegan(_)
            | Detail::RolloutMoved(_)
            | Detail::WaveStarted(_)
            | Detail::WaveSoaked(_)
            | Detail::Staged(_)
            | Detail::HostMoved(_)
            | Detail::Retiring(_)
            | Detail::Retired(_),
        ) => true,
        _ => false,
    }
}
