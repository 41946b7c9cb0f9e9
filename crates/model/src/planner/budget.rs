//! Tracks how many more hosts a plan may take out of service. The fleet machine checks the limits again.

use super::Member;
use crate::{
    HostId, RolloutId,
    fleet::{Availability, HostService, PhaseKind, Service},
};

/// The remaining slots and `max_unavailable` budget (P1) of one service.
pub(super) struct CapacityBudget {
    pub(super) out: Vec<(HostId, String)>,
    pub(super) holders: Vec<(HostId, PhaseKind)>,
    /// `max_unavailable`, with a percentage resolved.
    pub(super) limit: u32,
    /// The refusals so far, so that each is reported only once per rollout.
    refused: Vec<(Option<RolloutId>, CapacityLimit)>,
}

/// The limit that prevents a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CapacityLimit {
    /// All slots are taken.
    Slots,
    /// `max_unavailable` is reached.
    Budget,
}

impl CapacityBudget {
    pub(super) fn new(members: &[Member<'_>], service: &Service) -> Self {
        let summed: Vec<_> = members.iter().filter(|(_, here)| here.counts_toward_capacity()).collect();
        let out = summed
            .iter()
            .filter(|(_, here)| here.is_out())
            .map(|(host, here)| ((*host).clone(), unavailable_reason(here)));
        let holders =
            summed.iter().filter_map(|(host, here)| Some(((*host).clone(), here.change.as_ref()?.phase)));
        let limit = service.policy.unavailable_limit(summed.len());
        Self { out: out.collect(), holders: holders.collect(), limit, refused: Vec::new() }
    }

    /// Records a refusal. Returns whether it is the first of its kind for this rollout.
    pub(super) fn record_refusal(&mut self, rollout: Option<RolloutId>, full: CapacityLimit) -> bool {
        let is_first = !self.refused.contains(&(rollout, full));
        if is_first {
            self.refused.push((rollout, full));
        }
        is_first
    }

    /// Checks that a slot is free and, if the host may be in service, that the budget allows taking it out.
    pub(super) fn check(&self, here: &HostService, slots: u32) -> Result<(), CapacityLimit> {
        if !here.counts_toward_capacity() {
            return Ok(());
        }
        if slots as usize <= self.holders.len() {
            return Err(CapacityLimit::Slots);
        }
        // A host of unknown availability already counts as unavailable, but may still be in service.
        let may_serve = here.availability != Availability::Out;
        let others = self.out.len() - usize::from(here.is_out());
        if may_serve && self.limit as usize <= others {
            return Err(CapacityLimit::Budget);
        }
        Ok(())
    }

    /// Reserves a slot and budget for the host, if [`Self::check`] passes.
    pub(super) fn take(
        &mut self,
        host: &HostId,
        here: &HostService,
        slots: u32,
    ) -> Result<(), CapacityLimit> {
        self.check(here, slots)?;
        self.occupy(host, here);
        Ok(())
    }

    /// Counts a grant, even if it exceeds the limits.
    pub(super) fn occupy(&mut self, host: &HostId, here: &HostService) {
        if !here.counts_toward_capacity() {
            return;
        }
        self.holders.push((host.clone(), PhaseKind::Granted));
        if here.availability == Availability::In {
            self.out.push((host.clone(), "granted".into()));
        }
    }
}

/// The reason why a host counts as unavailable.
pub(super) fn unavailable_reason(here: &HostService) -> String {
    match (&here.change, &here.out_reason) {
        (Some(change), _) => change.phase.to_string(),
        (None, Some(reason)) if reason == HostService::SILENT_REASON => "unreachable".to_owned(),
        (None, Some(reason)) => reason.clone(),
        (None, None) => here.availability.to_string(),
    }
}
