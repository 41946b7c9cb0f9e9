//! What users see: a request that a balancer sends to a host is answered. It may fail where the service, its machine or its disk fails, and never by what we
//! do, or by a crash of ours.
//!
//! Requests come all the time: it is looked at wherever a target or a process changes. Those that are in flight when a process is stopped are P4's.

use std::collections::BTreeSet;

use super::Verdict;
use crate::world::{Spot, World};

/// What it remembers.
#[derive(Default)]
pub(crate) struct Users {
    /// Where something else than us made the service fail, until it serves again.
    failed: BTreeSet<Spot>,
}

impl Users {
    /// The service itself failed on a host, or what it stands on.
    pub(crate) fn fails(&mut self, spot: Spot) {
        self.failed.insert(spot);
    }

    /// Something has changed: requests go elsewhere, or are answered otherwise.
    pub(crate) fn look(&mut self, world: &World, spot: Spot) -> Verdict {
        if world.serves(spot) {
            self.failed.remove(&spot);
        } else if world.routes(spot) && !self.failed.contains(&spot) {
            return Err(("users", format!("requests go to {spot}, which does not answer them")));
        }
        Ok(())
    }
}
