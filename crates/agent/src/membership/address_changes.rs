//! Lets voters find each other after their addresses have changed.
//!
//! Addresses are part of the Raft membership, which only a majority can change. A host whose
//! address changed therefore calls the others at their inventory addresses. A host whose address
//! did not change trusts the membership, because its inventory may be out of date.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use model::HostId;
use ports::{fault::Chain, inventory::ListedState};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::context::Context;
use host::state_file;

const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The current addresses of the other hosts.
#[derive(Debug, Default)]
pub(crate) struct AddressChanges {
    /// The members' addresses as recorded before this host's address changed.
    old: BTreeSet<SocketAddr>,
    listed: BTreeMap<HostId, SocketAddr>,
}

impl AddressChanges {
    /// Queries the inventory if this host's address differs from the one it last enrolled with.
    pub(crate) async fn find(context: &Context) -> Self {
        let now = context.settings.agent.advertise;
        let Some(before) = enrolled_at(context).filter(|before| *before != now) else {
            return Self::default();
        };
        info!(%before, %now, "this host's address has changed; looking up the other voters in the inventory");
        match timeout(LIST_TIMEOUT, context.inventory.list()).await {
            Ok(Ok(listed)) => {
                let present = listed.iter().filter(|entry| entry.state == ListedState::Present);
                let listed = present.map(|entry| (entry.host.clone(), entry.address)).collect();
                Self { old: context.peers.members(), listed }
            }
            _ => {
                warn!(
                    "cannot list the inventory; if the other voters' addresses have changed too, restart this agent"
                );
                Self::default()
            }
        }
    }

    /// The address to dial for a host that the Raft membership lists at `address`.
    pub(crate) fn address(&self, host: Option<&HostId>, address: SocketAddr) -> SocketAddr {
        let listed =
            host.and_then(|host| self.listed.get(host)).filter(|_| self.old.contains(&address));
        listed.copied().unwrap_or(address)
    }
}

/// Records that this host is enrolled at its current address.
pub(crate) fn record_enrolled(context: &Context) {
    let current = context.settings.agent.advertise;
    if enrolled_at(context) != Some(current)
        && let Err(error) = state_file::write(&file(context), &current)
    {
        warn!(error = %Chain(&error), "cannot save this host's address");
    }
}

fn enrolled_at(context: &Context) -> Option<SocketAddr> {
    state_file::read(&file(context)).ok().flatten()
}

fn file(context: &Context) -> PathBuf {
    context.state.path().join("address.json")
}
