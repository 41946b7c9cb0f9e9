//! Turns the events of a rollout into spans of time.

#[cfg(test)]
mod tests;
mod waits;

use std::collections::BTreeMap;

use api::v1::{Event, HostPhase, MigrationWord, Rollout, RolloutWord, event::Detail};

/// Longer waits, such as for a time window, are omitted. They would squeeze the steps into one
/// pixel.
const MAX_IDLE_MS: u64 = 600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Rollout(RolloutWord),
    Paused,
    /// The rollout is running, but no host has work to do.
    Waiting,
    Staging,
    Backup,
    Migrating,
    Host(HostPhase),
}

/// Times are in milliseconds since the start of the timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) activity: Activity,
    pub(crate) start_ms: u64,
    pub(crate) length_ms: u64,
}

/// The spans of one host, or of the rollout as a whole.
#[derive(Debug, Default)]
pub(crate) struct Lane {
    pub(crate) spans: Vec<Span>,
    /// The last span has not ended.
    is_open: bool,
    pub(crate) failed_at_ms: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Timeline<'a> {
    pub(crate) overall: Lane,
    pub(crate) hosts: BTreeMap<&'a str, Lane>,
    pub(crate) length_ms: u64,
    /// The total of the long waits that are left out.
    pub(crate) omitted_ms: u64,
    /// Whether the rollout's first event is still retained.
    pub(crate) is_complete: bool,
    phase: Option<RolloutWord>,
    is_paused: bool,
    staging_since_ms: Option<u64>,
}

impl Lane {
    pub(crate) fn busy_ms(&self) -> u64 {
        self.spans.iter().map(|span| span.length_ms).sum()
    }

    /// When the host's change began.
    pub(crate) fn change_started_ms(&self) -> Option<u64> {
        self.spans
            .iter()
            .find(|span| matches!(span.activity, Activity::Host(_)))
            .map(|span| span.start_ms)
    }

    fn extend_to(&mut self, at_ms: u64) {
        if let Some(span) = self.spans.last_mut().filter(|_| self.is_open) {
            span.length_ms = at_ms.saturating_sub(span.start_ms);
        }
    }

    fn switch(&mut self, next: Option<Activity>, at_ms: u64) {
        self.extend_to(at_ms);
        if !self.is_open || self.spans.last().map(|span| span.activity) != next {
            self.spans.extend(next.map(|activity| Span {
                activity,
                start_ms: at_ms,
                length_ms: 0,
            }));
        }
        self.is_open = next.is_some();
    }
}

impl<'a> Timeline<'a> {
    /// `events` are those of the rollout and of its rollback, in order. `is_held` is set while a
    /// gate, an alarm or the freeze holds the rollout.
    pub(crate) fn new(rollout: &Rollout, events: &[&'a Event], now_ms: u64, is_held: bool) -> Self {
        let mut timeline = Self::default();
        let Some(start_ms) = events.first().map(|event| event.at_ms) else { return timeline };
        for event in events {
            // A download has no event at its start, so no lane shows it until it ends.
            let was_staging = matches!(event.detail, Some(Detail::Staged(_)));
            timeline.advance(event.at_ms.saturating_sub(start_ms), was_staging);
            let Some(detail) = &event.detail else { continue };
            if event.rollout == Some(rollout.id) {
                timeline.record_phase(detail, rollout);
            }
            if let Some(host) = &event.host {
                timeline.record_step(host, detail);
            }
        }
        let is_waiting = rollout.paused.is_some() || rollout.phase_kind() == RolloutWord::Halted;
        if rollout.ended_ms.is_none()
            && (!is_waiting || timeline.hosts.values().any(|lane| lane.is_open))
        {
            timeline.advance(now_ms.saturating_sub(start_ms), false);
        }
        timeline.hosts.retain(|_, lane| !lane.spans.is_empty());
        for lane in timeline.hosts.values_mut().chain([&mut timeline.overall]) {
            lane.extend_to(timeline.length_ms);
        }
        // Mark waits only if idle hosts were really idle. A host also looks idle if the first event
        // of its step is no longer retained, or while it downloads.
        let may_be_downloading = rollout.phase_kind() == RolloutWord::Staging && !is_held;
        if timeline.is_complete && !may_be_downloading {
            let steps = timeline.hosts.values().flat_map(|lane| &lane.spans);
            timeline.overall.spans = waits::mark(&timeline.overall.spans, steps);
        }
        timeline
    }

    /// The total of the waits that are drawn.
    pub(crate) fn waiting_ms(&self) -> u64 {
        let waits = self.overall.spans.iter().filter(|span| span.activity == Activity::Waiting);
        waits.map(|span| span.length_ms).sum()
    }

    /// The time of each activity, summed over all hosts.
    pub(crate) fn totals(&self) -> BTreeMap<Activity, u64> {
        let mut totals = BTreeMap::new();
        for span in self.hosts.values().flat_map(|lane| &lane.spans) {
            *totals.entry(span.activity).or_default() += span.length_ms;
        }
        totals
    }

    fn advance(&mut self, elapsed_ms: u64, was_staging: bool) {
        // Each event is timestamped by the host that proposed it, so times can go backwards.
        let step_ms = elapsed_ms.saturating_sub(self.length_ms + self.omitted_ms);
        if step_ms > MAX_IDLE_MS && !was_staging && !self.hosts.values().any(|lane| lane.is_open) {
            self.omitted_ms += step_ms;
        } else {
            self.length_ms += step_ms;
        }
    }

    fn record_phase(&mut self, detail: &Detail, rollout: &Rollout) {
        match detail {
            Detail::RolloutBegan(_) => {
                self.is_complete = true;
                self.staging_since_ms = Some(self.length_ms);
                self.phase = Some(match rollout.phase_kind() {
                    RolloutWord::Queued => RolloutWord::Queued,
                    _ if rollout.is_undo() => RolloutWord::Rolling,
                    _ => RolloutWord::Staging,
                });
            }
            Detail::RolloutMoved(phase) => {
                if phase.word() == RolloutWord::Staging {
                    self.staging_since_ms = Some(self.length_ms);
                    // The first event does not name a phase. If staging begins only now, the
                    // rollout was queued until now.
                    if let [first] = &mut self.overall.spans[..]
                        && self.is_complete
                    {
                        first.activity = Activity::Rollout(RolloutWord::Queued);
                    }
                }
                self.is_paused &= phase.word() != RolloutWord::RollingBack;
                self.phase = Some(phase.word());
            }
            Detail::WaveStarted(_) => self.phase = Some(RolloutWord::Rolling),
            Detail::Paused(_) => self.is_paused = true,
            Detail::Resumed(_) => self.is_paused = false,
            Detail::RolloutEnded(_) => self.phase = None,
            _ => return,
        }
        let activity = self
            .phase
            .map(|phase| if self.is_paused { Activity::Paused } else { Activity::Rollout(phase) });
        self.overall.switch(activity, self.length_ms);
    }

    fn record_step(&mut self, host: &'a str, detail: &Detail) {
        let lane = self.hosts.entry(host).or_default();
        let next = match detail {
            Detail::Staged(_) if lane.spans.is_empty() => {
                if let Some(since_ms) = self.staging_since_ms {
                    lane.switch(Some(Activity::Staging), since_ms);
                }
                None
            }
            Detail::Migration(update) | Detail::Backup(update) => {
                match update.state.as_ref().map(|it| it.word()) {
                    Some(MigrationWord::Running) if matches!(detail, Detail::Backup(_)) => {
                        Some(Activity::Backup)
                    }
                    Some(MigrationWord::Running) => Some(Activity::Migrating),
                    Some(MigrationWord::Failed) => {
                        lane.failed_at_ms = Some(self.length_ms);
                        None
                    }
                    _ => None,
                }
            }
            Detail::Granted(_) => Some(Activity::Host(HostPhase::Granted)),
            Detail::HostMoved(update) => {
                (update.to() != HostPhase::Steady).then(|| Activity::Host(update.to()))
            }
            Detail::HostSettled(_) | Detail::Dropped(_) | Detail::LockBroken(_) => None,
            Detail::HostFailed(_) => {
                lane.failed_at_ms = Some(self.length_ms);
                // A failure during a change starts a revert, which has no event of its own.
                lane.is_open.then_some(Activity::Host(HostPhase::Reverting))
            }
            _ => return,
        };
        lane.switch(next, self.length_ms);
    }
}
