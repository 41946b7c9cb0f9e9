//! The inventory, which lists the hosts that should be in the fleet.

use std::{collections::BTreeSet, net::SocketAddr};

use async_trait::async_trait;
use model::HostId;

use crate::Fault;

pub mod fake;

/// A host as the inventory lists it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedHost {
    pub host: HostId,
    /// The agent's listen address.
    pub address: SocketAddr,
    /// Failure domain, when known.
    pub zone: Option<String>,
    /// The cloud's group that replaces this host, if it is in one.
    pub group: Option<String>,
    /// Launch order: lower is older. A static list uses its own order.
    pub launched: u64,
    pub state: ListedState,
}

/// A host's state in the inventory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListedState {
    /// The host should exist.
    Present,
    /// The host is permanently gone. Absence from the list does not imply this state.
    Terminated,
}

/// The agent addresses of the hosts that are [`ListedState::Present`].
pub fn present(listed: &[ListedHost]) -> impl Iterator<Item = SocketAddr> + '_ {
    listed.iter().filter(|listed| listed.state == ListedState::Present).map(|listed| listed.address)
}

/// Lists the fleet's hosts. An error, an empty list or a partial list never removes a host.
#[async_trait]
pub trait Inventory: Send + Sync + 'static {
    /// All hosts that the inventory knows now.
    async fn list(&self) -> Result<Vec<ListedHost>, Fault>;
    /// Whether all hosts share one rate limit, so that the leader should query on their behalf.
    fn is_shared(&self) -> bool {
        false
    }

    /// Whether [`ListedHost::launched`] is a time in seconds, and not only an order.
    fn has_launch_times(&self) -> bool {
        false
    }

    /// Sets whether this agent queries on behalf of all hosts, or only for itself. A rate-limited
    /// inventory may refresh more often for the former.
    fn set_leading(&self, is_leader: bool) {
        let _ = is_leader;
    }
    /// Returns those of the unlisted `hosts` that are known to be terminated. The lookup may
    /// continue in the background, so call again later. A host's absence from the result proves
    /// nothing.
    async fn terminated(&self, hosts: &BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        let _ = hosts;
        Ok(BTreeSet::new())
    }

    /// Rechecks hosts that were reported as terminated, and returns those that still are. An
    /// inventory whose names can be reused must query its source again, because a cached result
    /// may describe a host's predecessor.
    async fn confirm_terminated(&self, hosts: BTreeSet<HostId>) -> Result<BTreeSet<HostId>, Fault> {
        Ok(hosts)
    }

    /// This host's zone, if the configuration does not provide it. May wait for the first list.
    async fn own_zone(&self) -> Option<String> {
        None
    }

    /// A problem that needs an operator, with the fix. `status` prints it after this host's name.
    fn notice(&self) -> Option<String> {
        None
    }
}
