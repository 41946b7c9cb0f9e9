//! P1: counts unavailable hosts, and enforces `max_unavailable`.

use crate::{
    HostId,
    fleet::{
        Availability, PhaseKind, Refusal,
        context::{ServiceContext, count},
    },
};

impl ServiceContext<'_> {
    /// P1. A host that is out already takes a slot, but none of the budget, so that a sick fleet can be repaired. One that nobody has
    /// heard from counts as out, but may well be in service: it is changed only if the others leave room for it.
    pub(in crate::fleet) fn check_budget(&self, host: &HostId, slots: u32) -> Result<(), Refusal> {
        let here = self.host(host)?;
        if !here.counts_toward_capacity() {
            return Ok(());
        }
        if slots <= self.slots_taken() {
            return Err(Refusal::NoFreeSlot { limit: slots });
        }
        let limit = self.max_unavailable();
        let others = self
            .members()
            .filter(|(other, here)| *other != host && here.counts_toward_capacity() && here.is_out());
        let out = count(others);
        if here.availability != Availability::Out && limit <= out {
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
        policy.unavailable_limit(self.members().filter(|(_, here)| here.counts_toward_capacity()).count())
    }

    /// Called when a host no longer counts, which can lower a percentage's limit.
    pub(in crate::fleet) fn recall_after_shrinking(&mut self) {
        if self.service.policy.max_unavailable_percent.is_some() {
            self.recall_unaffordable();
        }
    }

    /// P1: the hosts of the sum that are out, granted leave to go, silent or unknown.
    fn out(&self) -> u32 {
        count(self.members().filter(|(_, here)| here.counts_toward_capacity() && here.is_out()))
    }

    /// Slots that are taken by hosts of the sum. A host that was never in service takes none from the others.
    fn slots_taken(&self) -> u32 {
        count(self.members().filter(|(_, here)| here.counts_toward_capacity() && here.change.is_some()))
    }

    /// P1 holds at the first effect, not only at the grant: when others fell out meanwhile, grants that nobody has begun are taken
    /// back, the newest first. A host that is known to be out takes nothing from the budget and keeps its own.
    pub(in crate::fleet) fn recall_unaffordable(&mut self) {
        while self.service.stopped.is_none() && self.max_unavailable() < self.out() {
            let granted = self
                .members()
                .filter(|(_, here)| here.counts_toward_capacity() && here.availability != Availability::Out);
            let unbegun = granted.filter_map(|(host, here)| Some((host, here.change.as_ref()?)));
            let unbegun = unbegun.filter(|(_, change)| change.phase == PhaseKind::Granted);
            let unbegun = unbegun.filter(|(_, change)| !(change.is_stop() && self.service.is_stopping()));
            let newest = unbegun.max_by_key(|(host, change)| (change.fence, *host));
            let Some(host) = newest.map(|(host, _)| host.clone()) else { return };
            self.revoke(&host);
        }
    }
}
