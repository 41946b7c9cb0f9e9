//! Whether a service can run twice on a host. After a loss, the next rollout finds out again.

use std::collections::BTreeSet;

use crate::{
    Policy, RolloutId,
    fleet::{Service, service::stored_as},
};

/// The results of a service's overlaps.
#[derive(Debug, Clone, PartialEq, Default)]
pub(in crate::fleet) struct Overlaps {
    /// The second ports on which an overlap has succeeded.
    pub(super) ports: BTreeSet<u16>,
    /// The rollout whose release failed beside the old one, but worked alone. While this is set,
    /// hosts with `beside_fallback` stop the old release first.
    pub(super) stops_first: Option<RolloutId>,
}

stored_as!(Overlaps { ports: overlapped, stops_first: stops_first });

impl Service {
    pub fn overlapped_ports(&self) -> &BTreeSet<u16> {
        &self.overlaps.ports
    }

    pub fn stops_first(&self) -> Option<RolloutId> {
        self.overlaps.stops_first
    }
}

impl Overlaps {
    /// A policy without overlaps ends the fallback, so that turning them on tries again.
    pub(in crate::fleet) fn apply_policy(&mut self, policy: &Policy) {
        if !policy.beside {
            self.stops_first = None;
        }
    }

    pub(in crate::fleet) fn checkpoint(&self) {
        // The next rollout tests the overlap again.
        let Self { ports: _, stops_first: _ } = self;
    }

    pub(in crate::fleet) fn adopt(&self) {
        let Self { ports: _, stops_first: _ } = self;
    }

    pub(in crate::fleet) fn merge(&self) {
        let Self { ports: _, stops_first: _ } = self;
    }

    pub(in crate::fleet) fn remove(&mut self) {
        let Self { ports, stops_first } = self;
        ports.clear();
        *stops_first = None;
    }
}
