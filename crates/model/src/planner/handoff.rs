//! Who is next, named before a slot is free: the entry that frees it grants it, which saves a commit for each host.
//!
//! The names are not replicated, so a new leader grants only to hosts that it has heard itself.

use std::collections::BTreeMap;

use super::ServicePlanner;
use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{Act, PartState, Report, Rollout, Step},
};

/// So many hosts are named: several slots may be freed before the next plan.
pub(super) const NAMED: usize = 16;

/// For each service, the hosts that wait only for another host to finish, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Successors(pub(super) BTreeMap<ServiceName, (RolloutId, Next)>);

/// Who is next in one rollout.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Next {
    pub(super) hosts: Vec<HostId>,
    /// Their wave, if it has not begun.
    wave: Vec<HostId>,
}

impl Successors {
    /// Adds them to a report that frees a slot, before it goes into the log.
    pub fn add_to(&self, act: &mut Act) {
        if let Act::Report { service, report, .. } = act
            && let Report::Changed { fence } = *report
            && let Some((rollout, Next { hosts: next, wave })) = self.0.get(service).cloned()
        {
            *report = Report::HandedOff { fence, rollout, next, wave };
        }
    }
}

impl ServicePlanner<'_> {
    /// While the last host of a wave changes, plans the next wave as if that host had succeeded.
    pub(super) fn name_next_wave(&mut self, rollout: &Rollout, later: Vec<&HostId>) {
        let changing = rollout.parts.values().filter(|part| part.state == PartState::Changing).count();
        if changing != 1
            || later.is_empty()
            || !self.service.policy.wave_soak.is_zero()
            || self.view.is_gated(rollout)
        {
            return;
        }
        let mut hoped = rollout.clone();
        for part in hoped.parts.values_mut().filter(|part| part.state == PartState::Changing) {
            part.state = PartState::Changed;
        }
        // A planner of its own: its holds and steps are not due yet.
        let mut ahead =
            ServicePlanner::new(self.fleet, self.name, self.service, self.sightings, self.silent, self.now);
        ahead.next_wave(&hoped, later);
        for step in ahead.steps {
            match step {
                Step::StartWave { hosts, .. } => self.next.wave = hosts,
                Step::Grant { host, .. } => self.next.hosts.push(host),
                _ => (),
            }
        }
        self.next.hosts.extend(ahead.next.hosts);
        self.next.hosts.truncate(NAMED);
    }
}
