//! Tells which hosts hold a vote, and which of them are about to leave.

use std::collections::BTreeSet;

use model::{
    HostId,
    fleet::{Fleet, Host},
};
use raft::NodeId;

use super::link::Link;
use crate::{host_of, node_id};

/// Whether the cluster would lose its majority if this host and the drained ones left now, although
/// another host could take over.
pub(crate) fn is_vote_needed(link: &Link) -> bool {
    let fleet = link.node().state().borrow().clone();
    let status = link.node().status().borrow().clone();
    let voters = voting_hosts(&fleet, status.voters.keys());
    let staying =
        fleet.present().filter(|(host, record)| *host != link.host() && !is_drained(record));
    let staying: Vec<&HostId> = staying.map(|(host, _)| host).collect();
    let staying_voters = staying.iter().filter(|host| voters.contains(**host)).count();
    voters.contains(link.host()) && !staying.is_empty() && staying_voters * 2 <= status.voters.len()
}

/// Whether all of the host's services are drained, which suggests that the machine is about to be
/// removed.
pub(crate) fn is_drained(host: &Host) -> bool {
    let mut services = host.services.iter().filter(|(name, _)| !name.is_system()).peekable();
    services.peek().is_some()
        && services.all(|(_, it)| it.parked.is_some() && !it.is_transferring())
}

/// The hosts that hold a vote. Founders that have yet to enrol count too, or the cluster would get
/// too many voters.
pub(crate) fn voting_hosts<'a>(
    fleet: &Fleet,
    voters: impl Iterator<Item = &'a NodeId>,
) -> BTreeSet<HostId> {
    voters
        .filter(|voter| !departed(fleet, voter))
        .filter_map(|voter| host_of(voter.as_str()))
        .collect()
}

/// Whether this node's host has departed, or has come back as a new node.
pub(crate) fn departed(fleet: &Fleet, node: &NodeId) -> bool {
    host_of(node.as_str()).and_then(|host| fleet.hosts.get_key_value(&host)).is_some_and(
        |(host, record)| {
            record.departed.is_some() || node_id(host, &record.state).ok().as_ref() != Some(node)
        },
    )
}
