//! Every request that the balancer routes is answered. It may fail because the service, its machine or its disk fails,
//! but never because deployinator acts or crashes.
//!
//! Traffic is continuous, so this is checked whenever a target or process changes. P4 covers requests in flight.

use std::collections::BTreeSet;

use super::Verdict;
use crate::world::{Spot, World};

#[derive(Default)]
pub(crate) struct Users {
    /// The instances that have failed for an external reason, until they serve again.
    failed: BTreeSet<Spot>,
}

impl Users {
    /// Records a failure of the service itself or of its host.
    pub(crate) fn fails(&mut self, spot: Spot) {
        self.failed.insert(spot);
    }

    /// Checks an instance after its routing or health has changed.
    pub(crate) fn update(&mut self, world: &World, spot: Spot) -> Verdict {
        if world.serves(spot) {
            self.failed.remove(&spot);
        } else if world.routes(spot) && !self.failed.contains(&spot) {
            return Err(("users", format!("requests go to {spot}, which does not answer them")));
        }
        Ok(())
    }
}
