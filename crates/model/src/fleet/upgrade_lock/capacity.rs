//! P1: counts unavailable hosts, and enforces `max_unavailable`.

use crate::{
    HostId,
    fleet::{Availability, PhaseKind, Refusal, context::ServiceContext},
};

impl ServiceContext<'_> {
    /// P1: checks that one of the `slots` upgrade locks is free, and that the *budget* of
    /// `max_unavailable` hosts out of service allows one more. A host that is already out needs a
    /// lock but no budget, so that an unhealthy fleet can be repaired. A silent host may still be
    /// serving, so it does need budget.
    pub(in crate::fleet) fn check_budget(&self, host: &HostId, slots: u32) -> Result<(), Refusal> {
        let host_service = self.host(host)?;
        if !host_service.counts_toward_capacity() {
            return Ok(());
        }

        let census = self.census();
        if slots <= census.slots_taken {
            return Err(Refusal::NoFreeSlot { limit: slots });
        }
        let limit = self.max_unavailable();
        let out = census.unavailable - u32::from(host_service.is_out());
        if host_service.availability != Availability::Out && limit <= out {
            return Err(Refusal::Budget { out, limit });
        }
        Ok(())
    }

    /// P1: how many hosts may be out.
    pub(in crate::fleet) fn max_unavailable(&self) -> u32 {
        let policy = &self.service.policy;
        // Counting is skipped where possible, because this runs for every grant.
        if policy.max_unavailable_percent.is_none() {
            return policy.max_unavailable.get();
        }
        policy.unavailable_limit(self.census().counted)
    }

    /// Revokes grants that exceed the budget after a host has stopped counting toward capacity,
    /// which can lower a percentage limit.
    pub(in crate::fleet) fn revoke_after_shrinking(&mut self) {
        if self.service.policy.max_unavailable_percent.is_some() {
            self.revoke_over_budget();
        }
    }

    fn is_over_budget(&self) -> bool {
        let census = self.census();
        census.unavailable > self.service.policy.unavailable_limit(census.counted)
    }

    /// Revokes unstarted grants, newest first, until the service is within its budget. P1 must
    /// still hold when a change starts, and other hosts may have failed since the grant. A host
    /// that is already out of service keeps its grant.
    pub(in crate::fleet) fn revoke_over_budget(&mut self) {
        while self.service.stopped().is_none() && self.is_over_budget() {
            let granted = self.members().filter(|(_, host_service)| {
                host_service.counts_toward_capacity()
                    && host_service.availability != Availability::Out
            });
            let unstarted = granted
                .filter_map(|(host, host_service)| Some((host, host_service.change.as_ref()?)));
            let unstarted = unstarted.filter(|(_, change)| change.phase == PhaseKind::Granted);
            let unstarted =
                unstarted.filter(|(_, change)| !(change.is_stop() && self.service.is_stopping()));
            let unstarted = unstarted.filter(|(_, change)| !change.pace.together);
            let newest = unstarted.max_by_key(|(host, change)| (change.fence, *host));
            let Some(host) = newest.map(|(host, _)| host.clone()) else { return };
            self.revoke(&host);
        }
    }
}
