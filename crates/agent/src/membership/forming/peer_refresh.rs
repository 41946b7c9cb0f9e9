//! Refreshes the list of peers, as a fallback in case all known members are gone.

use std::sync::Arc;

use ports::fault::Chain;
use tracing::warn;

use super::Driver;

impl Driver {
    /// Refreshes the peers from the inventory once the cluster exists. If hosts share the
    /// inventory's rate limit, gets the list from the leader, and queries the inventory only if
    /// no leader answers.
    pub(super) fn refresh_peers(&self) {
        let context = Arc::clone(self.handle.shared());
        let membership = self.handle.get();
        self.handle.context().tasks.spawn("peer refresh", async move {
            if context.inventory.is_shared()
                && let Some(membership) = membership
                && let Some(listed) = membership.link.inventory_addresses().await
            {
                return context.peers.record_inventory(listed);
            }
            match context.inventory.list().await {
                Ok(listed) => context.peers.record_inventory(ports::inventory::present(&listed)),
                Err(error) => warn!(error = %Chain(&error), "cannot list the inventory"),
            }
        });
    }
}
