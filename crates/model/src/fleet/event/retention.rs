//! Keeps a crash loop from pushing all other events out: it changes a host's availability twice at each restart.

use std::sync::Arc;

use crate::fleet::{Event, EventKind, Fleet, LEVEL_3, context::EventWriter};

/// Events that are kept. A watcher who resumes before them gets an explicit gap.
pub const EVENTS_KEPT: usize = 2000;

/// Changes of availability outside rollouts that are kept. Older ones go without a gap.
pub const FLAPS_KEPT: usize = 200;

impl Event {
    pub(in crate::fleet) fn is_flap(&self) -> bool {
        self.rollout.is_none() && matches!(self.kind, EventKind::Availability { .. })
    }
}

impl Fleet {
    pub(in crate::fleet) fn keep(&mut self, writer: EventWriter) {
        self.record_endings(&writer);
        let may_flood = LEVEL_3 <= self.level && writer.events.iter().any(Event::is_flap);
        self.events.extend(writer.events.into_iter().map(Arc::new));
        if may_flood {
            self.forget_old_flaps();
        }
        while EVENTS_KEPT < self.events.len() {
            if let Some(forgotten) = self.events.pop_front() {
                self.forgotten = forgotten.revision;
            }
        }
    }

    fn forget_old_flaps(&mut self) {
        let mut surplus =
            self.events.iter().filter(|event| event.is_flap()).count().saturating_sub(FLAPS_KEPT);
        self.events.retain(|event| {
            let goes = 0 < surplus && event.is_flap();
            surplus -= usize::from(goes);
            !goes
        });
    }
}
