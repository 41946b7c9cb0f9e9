//! Every request that the balancer routes is answered. It may fail because the service, its machine
//! or its disk fails, but never because deployinator acts or crashes.
//!
//! Traffic is continuous, so this is checked whenever a target or process changes. `p04_order`
//! covers requests in flight.

use std::collections::BTreeSet;

use super::Verdict;
use crate::world::{Instance, World};

#[derive(Default)]
pub(crate) struct Users {
    /// The instances that have failed for an external reason, until they serve again.
    failed: BTreeSet<Instance>,
}

impl Users {
    /// Records a failure of the service itself or of its host.
    pub(crate) fn record_failure(&mut self, instance: Instance) {
        self.failed.insert(instance);
    }

    /// Checks an instance after its routing or health has changed.
    pub(crate) fn update(&mut self, world: &World, instance: Instance) -> Verdict {
        if world.serves(instance) {
            self.failed.remove(&instance);
        } else if world.routes_to(instance) && !self.failed.contains(&instance) {
            return Err((
                "users",
                format!("requests go to {instance}, which does not answer them"),
            ));
        }
        Ok(())
    }
}
