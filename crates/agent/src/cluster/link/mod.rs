//! The agent's client for the replicated fleet state. It routes proposals, status reports and
//! queries to the leader.
//!
//! A command keeps its sequence number across retries, and the fleet answers a duplicate with the
//! original reply, so retrying is always safe.
//!
//! A host that is not a Raft member streams its assignment from one that is, called the *followed
//! member* here.

use std::{
    error::Error as _,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, Instant},
};

use crate::{
    cluster::{
        connections::Connections,
        leadership::Leadership,
        lost_answers::may_be_accepted,
        peers::Peers,
        successor::{MEMBERS_KEY, Successor, SuccessorHandler},
    },
    host_of, node_id,
};
use api::v1::agent_client::AgentClient;
use model::{ClusterId, HostId, fleet::Fleet};
use raft::{Node, Role};
use tokio::{sync::watch, time::timeout};
use tonic::{Code, Status, transport::Channel};

/// Version of the protocol between agents.
pub(crate) const VERSION: u32 = 1;
/// Metadata key with the address of the leader that the answering agent knows.
pub(crate) const LEADER_KEY: &str = "deployinator-leader";
/// Timeout of one call to the leader.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long the member list from the followed member stays valid. It is sent every 2 s.
const MEMBER_LIST_TTL: Duration = Duration::from_secs(6);

/// A proposal got no answer.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum LinkError {
    /// No leader could be reached, so the proposal was not accepted.
    #[error("propose to the fleet: no leader answered within {} s; last error: {last}", .within.as_secs_f32())]
    NoLeader {
        within: Duration,
        /// The last error.
        last: String,
    },
    /// A leader may have accepted the proposal, but its answer was lost. It may or may not be
    /// committed.
    #[error("propose to the fleet: the leader's answer was lost; last error: {last}")]
    AnswerLost {
        /// The last error.
        last: String,
    },
}

/// The parts of the agent that a [`Link`] uses.
#[derive(Clone)]
pub(crate) struct LinkDeps {
    /// This agent's advertised address.
    pub(crate) own_address: SocketAddr,
    pub(crate) peers: Peers,
    pub(crate) connections: Connections,
    /// Notifies the task that forms and joins clusters when another cluster has replaced this one.
    pub(crate) on_successor: SuccessorHandler,
    pub(crate) leadership: Leadership,
}

/// The agent's client for the replicated fleet state. Clones share it.
#[derive(Clone)]
pub(crate) struct Link {
    inner: Arc<Inner>,
}

struct Inner {
    host: HostId,
    proposer: String,
    sequence: AtomicU64,
    cluster: ClusterId,
    node: Node<Fleet>,
    deps: LinkDeps,
    /// The leader that received the last status report, directly or through a relay.
    leader: Mutex<Option<SocketAddr>>,
    /// The followed member, if it relays, and then the standby relays.
    relays: Mutex<Vec<SocketAddr>>,
    /// Whether the fleet is large, as last reported by the followed member.
    is_large: AtomicBool,
    /// The member hosts as last reported by the followed member, and when.
    reported_members: Mutex<Option<(Instant, Vec<String>)>>,
    /// The hosts that get the next free rollout slots, while this agent is the leader.
    successors: Mutex<model::planner::Successors>,
    /// Held from the check of a ban until its commit. Otherwise two bans could each pass the
    /// check, and together leave the cluster without a majority of voters.
    ban_lock: tokio::sync::Mutex<()>,
    /// Locked for writing while this node must commit nothing.
    proposal_lock: Arc<tokio::sync::RwLock<()>>,
    behind: watch::Sender<Option<HostId>>,
}

impl Link {
    /// Identifies this run of the agent in its proposals.
    pub(crate) fn proposer(&self) -> &str {
        &self.inner.proposer
    }

    pub(crate) fn new(
        host: HostId,
        proposer: String,
        cluster: ClusterId,
        node: Node<Fleet>,
        deps: LinkDeps,
    ) -> Self {
        let sequence = AtomicU64::new(1);
        Self {
            inner: Arc::new(Inner {
                host,
                proposer,
                sequence,
                cluster,
                node,
                deps,
                leader: Mutex::default(),
                relays: Mutex::default(),
                is_large: AtomicBool::new(false),
                reported_members: Mutex::default(),
                successors: Mutex::default(),
                ban_lock: tokio::sync::Mutex::default(),
                proposal_lock: Arc::default(),
                behind: watch::Sender::default(),
            }),
        }
    }

    pub(crate) fn host(&self) -> &HostId {
        &self.inner.host
    }

    /// Whether `state`, the state directory id in an assignment, is this host's. It differs if
    /// another machine has taken over the host's name.
    pub(crate) fn is_own_state(&self, state: Option<&str>) -> bool {
        let node = self.inner.node.status().borrow().node.clone();
        state.is_none_or(|state| node_id(&self.inner.host, state).is_ok_and(|other| other == node))
    }

    pub(crate) fn cluster(&self) -> &ClusterId {
        &self.inner.cluster
    }

    pub(crate) fn node(&self) -> &Node<Fleet> {
        &self.inner.node
    }

    /// The members' addresses, according to the local Raft node.
    pub(crate) fn member_addresses(&self) -> Vec<SocketAddr> {
        self.inner.node.status().borrow().members().into_values().collect()
    }

    /// The members' hosts, according to the local Raft node.
    pub(crate) fn member_hosts(&self) -> Vec<HostId> {
        self.inner
            .node
            .status()
            .borrow()
            .members()
            .keys()
            .filter_map(|node| host_of(node.as_str()))
            .collect()
    }

    /// Records the member hosts that the followed member reported. Older agents report none.
    pub(crate) fn set_reported_members(&self, hosts: Vec<String>) {
        *self.inner.reported_members.lock().unwrap_or_else(PoisonError::into_inner) =
            (!hosts.is_empty()).then(|| (Instant::now(), hosts));
    }

    /// The members' hosts, or `None` if this agent has lost contact with the cluster and the
    /// membership may have changed.
    pub(crate) fn confirmed_members(&self) -> Option<Vec<String>> {
        let reported_members =
            self.inner.reported_members.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut hosts = reported_members
            .filter(|(at, _)| at.elapsed() < MEMBER_LIST_TTL)
            .map(|(_, hosts)| hosts);
        if self.is_member() {
            hosts.get_or_insert_default().extend(self.member_hosts().into_iter().map(String::from));
        }
        hosts
    }

    /// The agents trusted to answer for the fleet: the members, or any agent while this one has no
    /// contact with them.
    pub(crate) fn trusted_peers(&self) -> Vec<SocketAddr> {
        let members = self.peers().members();
        if members.is_empty() || self.confirmed_members().is_none() {
            self.peers().all()
        } else {
            members.into_iter().collect()
        }
    }

    pub(crate) fn connections(&self) -> &Connections {
        &self.inner.deps.connections
    }

    /// A client for the agent at `address`.
    pub(crate) fn client(&self, address: SocketAddr) -> AgentClient<Channel> {
        AgentClient::new(self.connections().get(address))
            .max_encoding_message_size(api::MESSAGE_LIMIT_BYTES)
            .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
    }

    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.deps.peers
    }

    /// This agent's advertised address.
    pub(crate) fn own_address(&self) -> SocketAddr {
        self.inner.deps.own_address
    }

    /// Whether this node is an active Raft member, so that its replica is current.
    pub(crate) fn is_member(&self) -> bool {
        self.inner.node.is_active_member()
    }

    /// Whether this node has a replica, possibly stale: it is a member according to the last
    /// membership it saw.
    pub(crate) fn has_replica(&self) -> bool {
        let status = self.inner.node.status();
        let status = status.borrow();
        status.address(&status.node).is_some()
    }

    /// Handles a failed call to `address` and returns where to try next.
    pub(crate) fn redirect(&self, address: SocketAddr, status: &Status) -> Redirect {
        self.apply_peer_hints(status);
        if status.source().is_some() {
            self.drop_relay(address);
        }
        let hint =
            status.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
        let leader = hint.filter(|_| status.code() == Code::FailedPrecondition);
        Redirect {
            leader,
            why: format!("{address}: {}", status.message()),
            maybe_accepted: may_be_accepted(status),
        }
    }

    /// Adds the members that a non-member names in its refusal to the known peers.
    ///
    /// If the refusal names a cluster that replaced this one, calls `on_successor` so that the
    /// agent switches to it.
    pub(crate) fn apply_peer_hints(&self, refusal: &Status) {
        if let Some(successor) = Successor::from_status(refusal) {
            (self.inner.deps.on_successor)(successor);
        }
        let hint = refusal.metadata().get(MEMBERS_KEY).and_then(|value| value.to_str().ok());
        let addresses = hint.into_iter().flat_map(|hint| hint.split(','));
        self.inner.deps.peers.add_referred(addresses.filter_map(|address| address.parse().ok()));
    }

    /// The host that has entries which this sole voter has lost. If there is one, this agent
    /// neither leads nor commits.
    pub(crate) fn behind(&self) -> watch::Receiver<Option<HostId>> {
        self.inner.behind.subscribe()
    }

    pub(crate) fn set_behind(&self, host: HostId) {
        self.inner.behind.send_replace(Some(host));
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.inner.behind.borrow().is_some()
    }

    /// Whether this node considers itself the leader.
    pub(crate) fn is_leader(&self) -> bool {
        self.inner.node.status().borrow().role == Role::Leader
    }

    /// The leader's address, from the replica or from the answer to the last status report.
    pub(crate) fn leader(&self) -> Option<SocketAddr> {
        if self.is_member() {
            let status = self.inner.node.status();
            let status = status.borrow();
            return status.leader.as_ref().and_then(|leader| status.address(leader));
        }
        let last = *self.inner.leader.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|last| {
            self.confirmed_members().is_none() || self.peers().members().contains(last)
        })
    }
}

/// Runs a call to another agent with a timeout.
pub(crate) async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(limit, call)
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

/// A failed attempt that should be retried at another agent.
#[derive(Debug, Clone)]
pub(crate) struct Redirect {
    /// The leader's address, if the agent named one.
    pub(crate) leader: Option<SocketAddr>,
    /// The reason the attempt failed.
    pub(crate) why: String,
    /// The proposal may have been accepted, with only the answer lost.
    pub(crate) maybe_accepted: bool,
}

impl Redirect {
    /// A redirect for a proposal that was certainly not accepted.
    pub(crate) fn new(leader: Option<SocketAddr>, why: impl Into<String>) -> Self {
        Self { leader, why: why.into(), maybe_accepted: false }
    }
}

mod large_fleet;
mod leader_queries;
mod proposals;
mod report_routing;
#[cfg(test)]
mod tests;
