//! Limits the size of the event log. Availability events have their own limit, because a crash loop
//! produces two per restart and would evict all other events.

use std::sync::Arc;

use crate::fleet::{Event, EventKind, Fleet, context::EventWriter, since};

/// The number of events to retain. A watcher that resumes from an older one is told of the gap.
pub const EVENTS_KEPT: usize = 2000;

/// The number of availability events outside rollouts to retain. Evicting them is not reported as a
/// gap.
pub const FLAPS_KEPT: usize = 200;

impl Event {
    pub(in crate::fleet) fn is_flap(&self) -> bool {
        self.rollout.is_none() && matches!(self.kind, EventKind::Availability { .. })
    }
}

impl Fleet {
    pub(in crate::fleet) fn append_events(&mut self, writer: EventWriter) {
        self.record_endings(&writer);
        let may_flood = self.level >= since::FLAP_LIMIT && writer.events.iter().any(Event::is_flap);
        self.events.extend(writer.events.into_iter().map(Arc::new));
        if may_flood {
            self.prune_flaps();
        }
        while self.events.len() > EVENTS_KEPT {
            if let Some(evicted) = self.events.pop_front() {
                self.last_evicted = evicted.revision;
            }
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
