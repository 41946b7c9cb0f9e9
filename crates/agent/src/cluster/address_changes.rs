//! Lets voters find each other after their addresses have changed.
//!
//! Addresses are part of the Raft group's membership, which only a majority can change. So a host that has moved calls the others
//! where the inventory lists them. One that has not moved trusts the group: its inventory may be the one that is out of date.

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

const LIST_LIMIT: Duration = Duration::from_secs(10);

/// Where the other hosts are now.
#[derive(Debug, Default)]
pub(crate) struct AddressChanges {
    /// The members' addresses from before the move.
    old: BTreeSet<SocketAddr>,
    listed: BTreeMap<HostId, SocketAddr>,
}

impl AddressChanges {
    /// Asks the inventory, if this host has another address than the fleet knows.
    pub(crate) async fn find(context: &Context) -> Self {
        let now = context.settings.agent.advertise;
        let Some(before) = enrolled_at(context).filter(|before| *before != now) else {
            return Self::default();
        };
        info!(%before, %now, "this host has moved; the other voters are looked up in the inventory");
        match timeout(LIST_LIMIT, context.inventory.list()).await {
            Ok(Ok(listed)) => {
                let present = listed.iter().filter(|one| one.state == ListedState::Present);
                let listed = present.map(|one| (one.host.clone(), one.address)).collect();
                Self { old: context.peers.members(), listed }
            }
            _ => {
                warn!(
                    "the inventory does not answer; if the other voters have moved too, restart this agent"
                );
                Self::default()
            }
        }
    }

    /// Where to call a host that the group knows at `address`.
    pub(crate) fn address(&self, host: Option<&HostId>, address: SocketAddr) -> SocketAddr {
        let listed = host.and_then(|host| self.listed.get(host)).filter(|_| self.old.contains(&address));
        listed.copied().unwrap_or(address)
    }
}

/// The fleet has taken this host at its present address.
pub(crate) fn note_enrolled(context: &Context) {
    let now = context.settings.agent.advertise;
    if enrolled_at(context) != Some(now)
        && let Err(error) = state_file::write(&file(context), &now)
    {
        warn!(error = %Chain(&error), "record this host's address");
    }
}

fn enrolled_at(context: &Context) -> Option<SocketAddr> {
    state_file::read(&file(context)).ok().flatten()
}

fn file(context: &Context) -> PathBuf {
    context.state.path().join("address.json")
}
