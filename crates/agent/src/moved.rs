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
use ports::{Inventory as _, fault::Chain, inventory::ListedState};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::{core::Parts, durable};

const LIST_LIMIT: Duration = Duration::from_secs(10);

/// Where the other hosts are now.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The members' addresses from before the move.
    old: BTreeSet<SocketAddr>,
    listed: BTreeMap<HostId, SocketAddr>,
}

impl Moves {
    /// Asks the inventory, if this host has another address than the fleet knows.
    pub(crate) async fn find(parts: &Parts) -> Self {
        let now = parts.settings.agent.advertise;
        let Some(before) = enrolled_at(parts).filter(|before| *before != now) else { return Self::default() };
        info!(%before, %now, "this host has moved; the other voters are looked up in the inventory");
        match timeout(LIST_LIMIT, parts.inventory.list()).await {
            Ok(Ok(listed)) => {
                let present = listed.iter().filter(|one| one.state == ListedState::Present);
                let listed = present.map(|one| (one.host.clone(), one.address)).collect();
                Self { old: parts.members.members(), listed }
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
pub(crate) fn note_enrolled(parts: &Parts) {
    let now = parts.settings.agent.advertise;
    if enrolled_at(parts) != Some(now)
        && let Err(error) = durable::write(&file(parts), &now)
    {
        warn!(error = %Chain(&error), "record this host's address");
    }
}

fn enrolled_at(parts: &Parts) -> Option<SocketAddr> {
    durable::read(&file(parts)).ok().flatten()
}

fn file(parts: &Parts) -> PathBuf {
    parts.state.path().join("address.json")
}
