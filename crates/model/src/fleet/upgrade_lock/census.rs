//! Counts a service's hosts for the checks of a grant.
//!
//! One log entry can grant thousands of slots. Counting again for each would stall the voters, so
//! consecutive grants share a census, which `record_upgrade_lock` keeps current.

use crate::fleet::{HostService, context::ServiceContext};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::fleet) struct Census {
    /// The hosts that count toward capacity. A host that was never in service does not.
    pub(super) counted: usize,
    /// The counted hosts that hold a slot.
    pub(super) slots_taken: u32,
    /// The counted hosts that are out of service, silent, or hold a slot.
    pub(super) unavailable: u32,
    /// Whether any host's disk is ahead of the log.
    pub(super) has_claims: bool,
}

impl Census {
    /// The census once `holder` has been given a slot.
    pub(super) fn with_holder(mut self, holder: &HostService) -> Self {
        if holder.counts_toward_capacity() {
            self.slots_taken += u32::from(holder.change.is_none());
            self.unavailable += u32::from(!holder.is_out());
        }
        self
    }
}

impl ServiceContext<'_> {
    pub(super) fn census(&self) -> Census {
        debug_assert!(self.shared_census.is_none_or(|shared| shared == self.count_hosts()));
        self.shared_census.unwrap_or_else(|| self.count_hosts())
    }

    /// Runs `grants` with one census. `host_mut` discards it, so it cannot be outdated.
    pub(in crate::fleet) fn with_census<T>(&mut self, grants: impl FnOnce(&mut Self) -> T) -> T {
        // A system's grant takes the slots of other services too.
        if !self.name.is_system() {
            self.shared_census = Some(self.count_hosts());
        }
        let result = grants(self);
        self.shared_census = None;
        result
    }

    fn count_hosts(&self) -> Census {
        let mut census = Census::default();
        for (_, host_service) in self.members() {
            census.has_claims |= host_service.claim().is_some();
            if host_service.counts_toward_capacity() {
                census.counted += 1;
                census.slots_taken += u32::from(host_service.change.is_some());
                census.unavailable += u32::from(host_service.is_out());
            }
        }
        census
    }
}
