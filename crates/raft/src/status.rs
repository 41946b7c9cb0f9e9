//! A node's view of its own state and of the membership.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};

use model::Revision;
use openraft::{Instant as _, ServerState, async_runtime::watch::WatchReceiver as _};
use tokio::{sync::watch, time::Instant};

use crate::{
    Machine, NodeId,
    peers::Peers,
    types::{Metrics, Raft},
};

/// A node's current Raft role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// May be stale; use [`Node::confirm_leader`](crate::Node::confirm_leader) to be sure.
    Leader,
    Follower,
    Candidate,
    /// A non-voting member, or a node that has not joined a group.
    Learner,
    /// See [`RaftStatus::failure`] for the reason.
    Stopped,
}

/// A peer's replication progress, as seen by the leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerProgress {
    /// The last entry known to be replicated to the peer.
    pub matched: Option<Revision>,
    /// The number of entries that the peer is behind the leader.
    pub lag: u64,
    /// The time of the peer's last response.
    pub last_contact: Option<Instant>,
}

/// A point-in-time view of a node and its group. It may be stale.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftStatus {
    pub node: NodeId,
    pub role: Role,
    /// The node's current term.
    pub term: u64,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    /// The voters and their addresses. During a change, includes both the old and the new voters.
    pub voters: BTreeMap<NodeId, SocketAddr>,
    /// Voters whose removal is not yet known to be committed. The group may still need them.
    pub leaving: BTreeMap<NodeId, SocketAddr>,
    /// The voter sets that each need a majority. There are two during joint consensus.
    pub quorums: Vec<BTreeSet<NodeId>>,
    /// The non-voting members and their addresses.
    pub learners: BTreeMap<NodeId, SocketAddr>,
    /// A membership change is in progress. If a leader failure leaves it stuck, call `set_voters`
    /// again with the same voters.
    pub changing: bool,
    /// The last entry in the log.
    pub last_log: Option<Revision>,
    pub last_applied: Option<Revision>,
    /// The last entry included in the snapshot.
    pub snapshot: Option<Revision>,
    /// The last entry removed by compaction.
    pub purged: Option<Revision>,
    /// The progress of the other members. Empty unless this node is the leader.
    pub peers: BTreeMap<NodeId, PeerProgress>,
    /// When a quorum last confirmed this leader.
    pub quorum_contact: Option<Instant>,
    /// The fatal error that stopped the node, if any. A storage error stops a node permanently.
    pub failure: Option<String>,
}

impl RaftStatus {
    /// The address of a member.
    #[must_use]
    pub fn address(&self, node: &NodeId) -> Option<SocketAddr> {
        self.voters.get(node).or_else(|| self.learners.get(node)).copied()
    }

    pub(crate) fn stop_reason(&self) -> String {
        self.failure.clone().unwrap_or_else(|| "it was asked to".to_owned())
    }

    /// All voters and learners, with their addresses.
    #[must_use]
    pub fn members(&self) -> BTreeMap<NodeId, SocketAddr> {
        self.voters
            .iter()
            .chain(&self.learners)
            .map(|(node, address)| (node.clone(), *address))
            .collect()
    }
}

/// Publishes the node's status until it stops, and passes each update to `peers`.
pub(crate) fn publish<M: Machine>(
    raft: &Raft<M>,
    peers: Arc<Peers>,
) -> watch::Receiver<RaftStatus> {
    let mut metrics = raft.metrics();
    let first = status::<M>(&metrics.borrow_and_update());
    peers.update(&first);
    let (sender, receiver) = watch::channel(first);
    tokio::spawn(async move {
        loop {
            let ended = metrics.changed().await.is_err();
            let mut current = status::<M>(&metrics.borrow_and_update());
            if ended {
                current.role = Role::Stopped;
            }
            peers.update(&current);
            sender.send_if_modified(|before| std::mem::replace(before, current) != *before);
            if ended {
                return;
            }
        }
    });
    receiver
}

fn status<M: Machine>(metrics: &Metrics<M>) -> RaftStatus {
    let membership = metrics.membership_config.membership();
    let voters: BTreeSet<NodeId> = membership.voter_ids().collect();
    let (voters, learners) = membership
        .nodes()
        .map(|(node, info)| (node.clone(), info.address))
        .partition(|(node, _)| voters.contains(node));
    let stopped = metrics.running_state.as_ref().err();
    RaftStatus {
        node: metrics.id.clone(),
        role: if stopped.is_some() { Role::Stopped } else { role(metrics.state) },
        term: metrics.current_term,
        leader: metrics.current_leader.clone(),
        leaving: leaving::<M>(metrics),
        voters,
        quorums: membership.get_joint_config().clone(),
        learners,
        changing: membership.get_joint_config().len() > 1
            || metrics.membership_config != metrics.committed_membership_config,
        last_log: metrics.last_log_index.map(Revision),
        last_applied: metrics.last_applied.as_ref().map(|log| Revision(log.index())),
        snapshot: metrics.snapshot.as_ref().map(|log| Revision(log.index())),
        purged: metrics.purged.as_ref().map(|log| Revision(log.index())),
        peers: peer_progress::<M>(metrics),
        quorum_contact: metrics.last_quorum_acked.as_deref().and_then(|at| instant(at.elapsed())),
        failure: stopped
            .filter(|fatal| !matches!(fatal, openraft::errors::Fatal::Stopped))
            .map(ToString::to_string),
    }
}

fn leaving<M: Machine>(metrics: &Metrics<M>) -> BTreeMap<NodeId, SocketAddr> {
    let committed = metrics.committed_membership_config.membership();
    let voters: BTreeSet<NodeId> = committed.voter_ids().collect();
    let stays = |node: &NodeId| {
        metrics.membership_config.membership().voter_ids().any(|voter| voter == *node)
    };
    let nodes = committed.nodes().filter(|(node, _)| voters.contains(*node) && !stays(node));
    nodes.map(|(node, info)| (node.clone(), info.address)).collect()
}

fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

fn peer_progress<M: Machine>(metrics: &Metrics<M>) -> BTreeMap<NodeId, PeerProgress> {
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let end = metrics.last_log_index.map_or(0, |index| index + 1);
    let others = replication.iter().filter(|(node, _)| **node != metrics.id);
    let progress = others.map(|(node, matched)| {
        let contact =
            metrics.heartbeat.as_ref().and_then(|heartbeat| heartbeat.get(node)?.as_deref());
        let status = PeerProgress {
            matched: matched.as_ref().map(|log| Revision(log.index())),
            lag: end.saturating_sub(matched.as_ref().map_or(0, |log| log.index() + 1)),
            last_contact: contact.and_then(|at| instant(at.elapsed())),
        };
        (node.clone(), status)
    });
    progress.collect()
}

/// openraft's instants cannot be converted directly, so use the elapsed time.
fn instant(ago: std::time::Duration) -> Option<Instant> {
    Instant::now().checked_sub(ago)
}

#[cfg(test)]
mod tests {
    use openraft::Membership;

    use super::*;
    use crate::{
        testing::Tally,
        types::{NodeInfo, StoredMembership},
    };

    /// A membership of the nodes a and b, with the given voter sets.
    fn membership(sets: &[&[&str]]) -> Arc<StoredMembership<Tally>> {
        let id = |name: &&str| name.parse::<NodeId>().unwrap();
        let members: BTreeMap<NodeId, NodeInfo> =
            ["a", "b"].iter().map(|name| (id(name), NodeInfo::default())).collect();
        let voters = sets.iter().map(|set| set.iter().map(id).collect()).collect();
        Arc::new(StoredMembership::<Tally>::new(None, Membership::new(voters, members).unwrap()))
    }

    #[test]
    fn voter_is_leaving_until_removal_commits() {
        let mut metrics = Metrics::<Tally>::new_initial("a".parse().unwrap());
        let mut voters_and_leaving = |newest: &[&[&str]], committed: &[&[&str]]| {
            metrics.membership_config = membership(newest);
            metrics.committed_membership_config = membership(committed);
            let RaftStatus { voters, leaving, .. } = status::<Tally>(&metrics);
            [voters, leaving]
                .map(|nodes| nodes.keys().map(ToString::to_string).collect::<Vec<_>>().join(" "))
        };
        let both: &[&[&str]] = &[&["a"], &["b"]];
        let new: &[&[&str]] = &[&["b"]];
        assert_eq!(voters_and_leaving(both, &[&["a"]]), ["a b", ""]);
        assert_eq!(voters_and_leaving(new, both), ["b", "a"], "the removal is not committed");
        assert_eq!(voters_and_leaving(new, new), ["b", ""]);
    }
}
