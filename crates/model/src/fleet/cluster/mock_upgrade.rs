//! A mock of the next fleet level, for testing upgrades on real agents.
//!
//! Disabled unless [`support_next_level`] is called, which only debug builds do at a test's
//! request. At the mock level, an enrolment emits one extra event for each service that the host
//! declares.

use std::sync::atomic::{AtomicBool, Ordering};

use crate::{
    HostId,
    fleet::{EventKind, Fleet, SUPPORTED_LEVEL, context::EventWriter},
};

/// Whether this process acts as the next release.
static SUPPORTS_NEXT_LEVEL: AtomicBool = AtomicBool::new(false);

/// Makes this process support one extra fleet level. Call this before reading or applying any
/// state.
pub fn support_next_level() {
    SUPPORTS_NEXT_LEVEL.store(true, Ordering::Relaxed);
}

/// The highest fleet level that this process supports: [`SUPPORTED_LEVEL`], except in upgrade
/// tests.
#[must_use]
pub fn supported_level() -> u32 {
    SUPPORTED_LEVEL + u32::from(SUPPORTS_NEXT_LEVEL.load(Ordering::Relaxed))
}

impl Fleet {
    /// Emits an enrolment event for each of the host's services, at the mock level only.
    pub(in crate::fleet) fn emit_mock_level_events(&self, host: &HostId, writer: &mut EventWriter) {
        if self.level <= SUPPORTED_LEVEL {
            return;
        }
        for service in self.hosts.get(host).into_iter().flat_map(|record| record.services.keys()) {
            writer.emit(Some(service), None, Some(host), EventKind::Enrolled);
        }
    }
}
