//! Who is next, named before a slot is free: the entry that frees it grants it, which saves a commit for each host.
//!
//! The names are not replicated, so a new leader grants only to hosts that it has heard itself.

use std::collections::BTreeMap;

use crate::{
    HostId, RolloutId, ServiceName,
    fleet::{Act, Report},
};

/// So many hosts are named: several slots may be freed before the next plan.
pub(super) const NAMED: usize = 4;

/// For each service, the hosts that wait for nothing but room, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Successors(pub(super) BTreeMap<ServiceName, (RolloutId, Vec<HostId>)>);

impl Successors {
    /// Adds them to a report that frees a slot, before it goes into the log.
    pub fn add_to(&self, act: &mut Act) {
        if let Act::Report { service, report, .. } = act
            && let Report::Changed { fence } = *report
            && let Some((rollout, next)) = self.0.get(service).cloned()
        {
            *report = Report::HandedOff { fence, rollout, next };
        }
    }
}
