//! Keeps in mind whom else to ask, should the members that this host knows be gone.

use std::sync::Arc;

use ports::fault::Chain;
use tracing::warn;

use super::Driver;

impl Driver {
    /// Looks who is listed, once there is a cluster. Where that costs others something, the leader says it, and only without one this host asks for itself.
    pub(super) fn look_again(&self) {
        let (context, membership) = (Arc::clone(self.handle.shared()), self.handle.get());
        self.handle.context().tasks.spawn("peer refresh", async move {
            if context.inventory.is_shared()
                && let Some(membership) = membership
                && let Some(listed) = membership.link.listed().await
            {
                return context.peers.listed(listed);
            }
            match context.inventory.list().await {
                Ok(listed) => context.peers.listed(ports::inventory::present(&listed)),
                Err(error) => warn!(error = %Chain(&error), "list the inventory"),
            }
        });
    }
}
