//! Facts about the hosts that the planners of all services need, collected once per plan.
//!
//! A planner reads its service's hosts several times. Searching every host's record for the service
//! each time would take most of a large plan's time.

use std::collections::{BTreeMap, BTreeSet};

use super::Sightings;
use crate::{
    HostId, ServiceName, Timestamp,
    fleet::{Fleet, HostService},
};

/// A present host that declares a service, with its state for that service.
pub(super) type Member<'a> = (&'a HostId, &'a HostService);

pub(super) struct HostIndex<'a> {
    members: BTreeMap<&'a ServiceName, Vec<Member<'a>>>,
    pub(super) silent: BTreeSet<HostId>,
    /// The hosts whose system change holds the slots of all their services.
    pub(super) changing_system: BTreeSet<&'a HostId>,
}

impl<'a> HostIndex<'a> {
    pub(super) fn new(fleet: &'a Fleet, sightings: &Sightings, now: Timestamp) -> Self {
        let mut members: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (host, record) in fleet.present() {
            for (name, host_service) in &record.services {
                members.entry(name).or_default().push((host, host_service.as_ref()));
            }
        }
        let changing = fleet.hosts.iter().filter(|(_, record)| record.system_change().is_some());
        Self {
            members,
            silent: sightings.silent(fleet, now),
            changing_system: changing.map(|(host, _)| host).collect(),
        }
    }

    /// The same hosts as [`Fleet::hosts_declaring`], sorted by id.
    pub(super) fn members(&self, service: &ServiceName) -> &[Member<'a>] {
        self.members.get(service).map_or(&[], Vec::as_slice)
    }
}
