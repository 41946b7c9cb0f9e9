//! Tracks how many more hosts a plan may take out of service. The fleet machine checks the limits
//! again.

use std::collections::BTreeSet;

use super::Member;
use crate::{
    HostId, RolloutId,
    fleet::{Availability, HostService, PhaseKind, Service},
};

/// The remaining slots and `max_unavailable` budget (P1) of one service.
pub(super) struct CapacityBudget {
    pub(super) unavailable: Vec<(HostId, String)>,
    /// The hosts that are in `unavailable` only because they cannot read their balancer.
    unverified: BTreeSet<HostId>,
    pub(super) holders: Vec<(HostId, PhaseKind)>,
    /// `max_unavailable`, with a percentage resolved.
    pub(super) limit: u32,
    /// The refusals so far, so that each is reported only once per rollout.
    refused: Vec<(Option<RolloutId>, CapacityLimit)>,
}

/// The limit that prevents a grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CapacityLimit {
    /// All upgrade locks are taken.
    UpgradeLocks,
    /// `max_unavailable` is reached.
    Budget,
}

impl CapacityBudget {
    pub(super) fn new(
        members: &[Member<'_>],
        service: &Service,
        unverified: Option<&BTreeSet<HostId>>,
    ) -> Self {
        let counted: Vec<_> = members
            .iter()
            .filter(|(_, host_service)| host_service.counts_toward_capacity())
            .collect();
        let unavailable = counted
            .iter()
            .filter(|(_, host_service)| host_service.is_out())
            .map(|(host, host_service)| ((*host).clone(), unavailable_reason(host_service)));
        let unverified: BTreeSet<HostId> = counted
            .iter()
            .filter(|(host, it)| !it.is_out() && unverified.is_some_and(|all| all.contains(*host)))
            .map(|(host, _)| (*host).clone())
            .collect();
        let reason = |host: &HostId| (host.clone(), "cannot read its balancer".to_owned());
        let unavailable = unavailable.chain(unverified.iter().map(reason)).collect();
        let holders = counted.iter().filter_map(|(host, host_service)| {
            Some(((*host).clone(), host_service.change.as_ref()?.phase))
        });
        let limit = service.policy.unavailable_limit(counted.len());
        Self { unavailable, unverified, holders: holders.collect(), limit, refused: Vec::new() }
    }

    /// Records a refusal. Returns whether it is the first of its kind for this rollout.
    pub(super) fn record_refusal(
        &mut self,
        rollout: Option<RolloutId>,
        limit: CapacityLimit,
    ) -> bool {
        let is_first = !self.refused.contains(&(rollout, limit));
        if is_first {
            self.refused.push((rollout, limit));
        }
        is_first
    }

    /// Checks that a slot is free and, if the host may be in service, that the budget allows taking
    /// it out.
    pub(super) fn check(
        &self,
        host: &HostId,
        host_service: &HostService,
        slots: u32,
    ) -> Result<(), CapacityLimit> {
        if !host_service.counts_toward_capacity() {
            return Ok(());
        }
        if slots as usize <= self.holders.len() {
            return Err(CapacityLimit::UpgradeLocks);
        }
        // A host of unknown availability already counts as unavailable, but may still be in
        // service.
        let may_serve = host_service.availability != Availability::Out;
        let is_listed = host_service.is_out() || self.unverified.contains(host);
        let others = self.unavailable.len() - usize::from(is_listed);
        if may_serve && self.limit as usize <= others {
            return Err(CapacityLimit::Budget);
        }
        Ok(())
    }

    /// Reserves a slot and budget for the host, if [`Self::check`] passes.
    pub(super) fn take(
        &mut self,
        host: &HostId,
        host_service: &HostService,
        slots: u32,
    ) -> Result<(), CapacityLimit> {
        self.check(host, host_service, slots)?;
        self.occupy(host, host_service);
        Ok(())
    }

    /// Counts a grant, even if it exceeds the limits.
    pub(super) fn occupy(&mut self, host: &HostId, host_service: &HostService) {
        if !host_service.counts_toward_capacity() {
            return;
        }
        self.holders.push((host.clone(), PhaseKind::Granted));
        if host_service.availability == Availability::In && !self.unverified.contains(host) {
            self.unavailable.push((host.clone(), "about to begin".into()));
        }
    }
}

/// The reason why a host counts as unavailable.
pub(super) fn unavailable_reason(host_service: &HostService) -> String {
    match (&host_service.change, &host_service.out_reason) {
        (Some(change), _) => change.phase.to_string(),
        (None, Some(reason)) if reason == HostService::SILENT_REASON => "unreachable".to_owned(),
        (None, Some(reason)) => reason.clone(),
        (None, None) => host_service.availability.to_string(),
    }
}
