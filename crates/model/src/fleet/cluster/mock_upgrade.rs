//! Stands in for the next behaviour of `apply`, so that the way in which one is switched on can be proven on real agents.
//!
//! It is off unless [`support_next_level`] is called, which only debug builds of the agent do, and only where a test asks them to. What it does
//! at its level: an enrolment is told once more for each service that the host declares.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::{
    HostId,
    fleet::{EventKind, Fleet, SUPPORTED_LEVEL, context::EventWriter},
};

/// Whether this process stands in for the next release.
static IS_NEXT: AtomicBool = AtomicBool::new(false);

/// Has this process support one level more than its release does. To be called before it reads or applies anything.
pub fn support_next_level() {
    IS_NEXT.store(true, Ordering::Relaxed);
}

/// The `fleet_level` that this process supports: its release's, except in tests of upgrades.
#[must_use]
pub fn supported_level() -> u32 {
    SUPPORTED_LEVEL + u32::from(IS_NEXT.load(Ordering::Relaxed))
}

impl Fleet {
    /// Tells of an enrolment in each service of the host, where that is switched on.
    pub(in crate::fleet) fn tell_services_of(&self, host: &HostId, writer: &mut EventWriter) {
        if self.level <= SUPPORTED_LEVEL {
            return;
        }
        for service in self.hosts.get(host).into_iter().flat_map(|record| record.services.keys()) {
            writer.note(Some(service), None, Some(host), EventKind::Enrolled);
        }
    }
}
