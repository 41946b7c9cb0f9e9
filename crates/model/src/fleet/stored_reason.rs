//! Reads the reasons in the replicated state. Released agents have written them, so their wording
//! is fixed, and no other module outside this crate may match them.

use crate::fleet::{Failure, HostService};

/// Begins the remark that an image listens on another port than its service's.
pub const LISTENS_ELSEWHERE: &str = "the image listens on ";

/// The reason of a failure, a halt, a quarantine or an outage.
#[derive(Debug, Clone, Copy)]
pub struct StoredReason<'a>(pub &'a str);

impl<'a> StoredReason<'a> {
    #[must_use]
    pub fn is_missed_deadline(self) -> bool {
        self.0.contains("deadline of ")
    }

    #[must_use]
    pub fn is_full_disk(self) -> bool {
        self.0.ends_with(Failure::FULL_DISK)
    }

    #[must_use]
    pub fn listens_elsewhere(self) -> bool {
        self.0.contains(LISTENS_ELSEWHERE)
    }

    #[must_use]
    pub fn is_maintenance(self) -> bool {
        self.0 == HostService::MAINTENANCE_REASON
    }

    /// The error of a second copy, and the host's guess why a good release would have it.
    #[must_use]
    pub fn error_and_hint(self) -> (&'a str, &'a str) {
        match self.0.find("; the service may be") {
            Some(end) => (&self.0[..end], &self.0[end + 2..]),
            None => (self.0, ""),
        }
    }
}
