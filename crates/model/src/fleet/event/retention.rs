//! Limits the size of the event log. Availability events have their own limit, because a crash loop
//! produces two per restart and would evict all other events. So do decisions, because one rollout over
//! a large fleet would evict them.

use std::sync::Arc;

use crate::{
    fleet::{Event, EventKind, Evidence, Fleet, context::EventWriter, since},
    termination::Initiator,
};

/// The number of events to retain. A watcher that resumes from an older one is told of the gap.
pub const EVENTS_KEPT: usize = 2000;

/// The number of older decisions to retain in addition.
const DECISIONS_KEPT: usize = 1000;

/// The number of availability events outside rollouts to retain. Evicting them is not reported as a
/// gap.
pub const FLAPS_KEPT: usize = 200;

impl Event {
    pub(in crate::fleet) fn is_flap(&self) -> bool {
        self.rollout.is_none() && matches!(self.kind, EventKind::Availability { .. })
    }

    /// Whether this records who did what, or the result. Their number does not grow with the fleet.
    fn is_decision(&self) -> bool {
        match &self.kind {
            // The cloud acts on every host that it replaces.
            EventKind::OperatorAction { by, .. }
            | EventKind::Departed { evidence: Evidence::Removed(by) } => {
                Initiator::from_name(&by.attribution()).is_none()
            }
            EventKind::RolloutBegan { .. }
            | EventKind::RolloutEnded { .. }
            | EventKind::DataRestore { .. }
            | EventKind::Probation { .. }
            | EventKind::Paused { .. }
            | EventKind::Resumed { .. }
            | EventKind::AlarmFired { .. }
            | EventKind::Floor { .. }
            | EventKind::Quarantined { .. }
            | EventKind::QuarantineReleased { .. }
            | EventKind::LockBroken { .. }
            | EventKind::Rebuilt { .. } => true,
            _ => false,
        }
    }
}

impl Fleet {
    /// The event from which the log is complete. Only decisions precede it.
    pub fn first_recent_event(&self) -> Option<&Event> {
        let index = self.events.partition_point(|event| event.revision < self.last_evicted);
        self.events.get(index).map(AsRef::as_ref)
    }

    pub(in crate::fleet) fn append_events(&mut self, writer: EventWriter) {
        self.record_endings(&writer);
        let may_flood = self.level >= since::FLAP_LIMIT && writer.events.iter().any(Event::is_flap);
        let first_unchecked = self.events.len().saturating_sub(EVENTS_KEPT);
        self.events.extend(writer.events.into_iter().map(Arc::new));
        if may_flood {
            self.prune_flaps();
        }

        let mut limit = EVENTS_KEPT;
        if self.level >= since::KEPT_DECISIONS {
            limit += DECISIONS_KEPT;
            for index in (first_unchecked..self.events.len().saturating_sub(EVENTS_KEPT)).rev() {
                if !self.events[index].is_decision() {
                    self.evict_event(index);
                }
            }
        }
        while self.events.len() > limit {
            self.evict_event(0);
        }
    }

    fn evict_event(&mut self, index: usize) {
        if let Some(evicted) = self.events.remove(index) {
            self.last_evicted = self.last_evicted.max(evicted.revision);
        }
    }

    fn prune_flaps(&mut self) {
        let mut surplus =
            self.events.iter().filter(|event| event.is_flap()).count().saturating_sub(FLAPS_KEPT);
        self.events.retain(|event| {
            let evict = surplus > 0 && event.is_flap();
            surplus -= usize::from(evict);
            !evict
        });
    }
}
