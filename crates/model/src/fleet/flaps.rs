//! Keeps a crash loop from pushing all other events out: it changes a host's availability twice at each restart.

use super::{Event, EventKind, Fleet};

/// Changes of availability outside rollouts that are kept. Older ones go without a gap.
pub const FLAPS_KEPT: usize = 200;

impl Event {
    pub(super) fn is_flap(&self) -> bool {
        self.rollout.is_none() && matches!(self.kind, EventKind::Availability { .. })
    }
}

impl Fleet {
    pub(super) fn forget_old_flaps(&mut self) {
        let mut surplus =
            self.events.iter().filter(|event| event.is_flap()).count().saturating_sub(FLAPS_KEPT);
        self.events.retain(|event| {
            let goes = 0 < surplus && event.is_flap();
            surplus -= usize::from(goes);
            !goes
        });
    }
}
