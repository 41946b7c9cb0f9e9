//! Chooses the next hosts in advance, so that the log entry that frees a slot also grants it. This
//! saves one commit per host.
//!
//! The choice is not replicated, so a new leader grants slots only to hosts that have reported to
//! it.

use std::collections::BTreeMap;

use super::ServicePlanner;
use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{Mutation, PartState, Report, Rollout, Step},
};

/// The maximum number of successors. Several slots may be freed before the next plan.
pub(super) const MAX_SUCCESSORS: usize = 16;

/// For each service, the hosts that wait only for another host to finish, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Successors(pub(super) BTreeMap<ServiceName, (RolloutId, NextHosts)>);

/// The successors in one rollout.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct NextHosts {
    pub(super) hosts: Vec<HostId>,
    /// The hosts of the successors' wave, if that wave has not started.
    wave: Vec<HostId>,
}

impl Successors {
    /// Attaches the successors to a report that frees a slot, before the report is proposed.
    pub fn add_to(&self, mutation: &mut Mutation) {
        if let Mutation::Report { service, report, .. } = mutation
            && let Report::Changed { fence } = *report
            && let Some((rollout, NextHosts { hosts: next, wave })) = self.0.get(service).cloned()
        {
            *report = Report::HandedOff { fence, rollout, next, wave };
        }
    }
}

impl ServicePlanner<'_> {
    /// While the last host of a wave changes, plans the next wave as if that host had succeeded.
    pub(super) fn preplan_next_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        let changing =
            rollout.parts.values().filter(|part| part.state == PartState::Changing).count();
        if changing != 1
            || later.is_empty()
            || !self.service.policy.wave_soak.is_zero()
            || self.view.is_gated(rollout)
        {
            return;
        }

        let mut assumed = rollout.clone();
        for part in assumed.parts.values_mut().filter(|part| part.state == PartState::Changing) {
            part.state = PartState::Changed;
        }
        // Use a scratch planner, because these holds and steps do not apply yet.
        let mut scratch = ServicePlanner::new(
            self.fleet,
            self.name,
            self.service,
            self.sightings,
            self.index,
            self.now,
        );
        scratch.next_wave(&assumed, later);

        for step in scratch.steps {
            match step {
                Step::StartWave { hosts, .. } => self.next.wave = hosts,
                Step::Grant { host, .. } => self.next.hosts.push(host),
                _ => (),
            }
        }
        self.next.hosts.extend(scratch.next.hosts);
        self.next.hosts.truncate(MAX_SUCCESSORS);
    }
}
