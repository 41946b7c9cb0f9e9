//! The inventory listed in the configuration.

use ports::{Fault, Inventory, ListedHost};

use crate::configuration::Configuration;

/// The hosts of `inventory.hosts`, as of the last reload.
#[derive(Debug, Clone)]
pub(crate) struct StaticInventory(pub(crate) Configuration);

#[ports::async_trait]
impl Inventory for StaticInventory {
    async fn list(&self) -> Result<Vec<ListedHost>, Fault> {
        Ok(match &self.0.settings().inventory {
            config::Inventory::Static { hosts } => hosts.clone(),
            config::Inventory::Ec2(_) | config::Inventory::Program { .. } => Vec::new(),
        })
    }
}
