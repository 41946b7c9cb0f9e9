//! An agent's way to the fleet machine: proposals reach the leader, wherever it is.
//!
//! A command is numbered once and may be offered many times: a duplicate gets the first reply. So whoever is unsure simply asks again.

use std::{
    error::Error as _,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, Instant},
};

use crate::leader::Leadership;
use api::v1::agent_client::AgentClient;
use model::{ClusterId, HostId, fleet::Fleet};
use raft::{Node, Role};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Status, transport::Channel};

use crate::{
    cluster::{
        connections::Connections,
        forming::request::FormingRequest,
        lost_answers::may_be_taken,
        peers::Peers,
        recovery::successor::{MEMBERS_KEY, Successor},
    },
    host_of, node_id,
};

/// Version of the envelope between agents.
pub(crate) const VERSION: u32 = 1;
/// Metadata key with the address of the leader that the answering agent knows.
pub(crate) const LEADER_KEY: &str = "deployinator-leader";
/// Longest wait for one answer of the leader.
const ANSWER: Duration = Duration::from_secs(3);

/// How long a member's word on who the members are counts. It says so every 2 s.
const TOLD: Duration = Duration::from_secs(6);

/// Why a proposal was not answered. It may have been committed all the same.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum LinkError {
    /// There is no leader, or none that could be reached. Nobody has taken it.
    #[error("propose to the fleet: no leader answered within {} s; last: {last}", .within.as_secs_f32())]
    NoLeader {
        /// How long was tried.
        within: Duration,
        /// What was heard last.
        last: String,
    },
    /// A leader may have taken it, and its answer was lost: it may be committed still, or never.
    #[error("propose to the fleet: the leader's answer was lost; last: {last}")]
    AnswerLost {
        /// What was heard last.
        last: String,
    },
}

/// What leads from one agent to the others.
#[derive(Clone)]
pub(crate) struct LinkDeps {
    /// Where this agent listens.
    pub(crate) me: SocketAddr,
    /// Other agents.
    pub(crate) peers: Peers,
    /// Connections to them.
    pub(crate) connections: Connections,
    /// Who is told of a cluster that took the place of this one.
    pub(crate) requests: mpsc::Sender<FormingRequest>,
    /// What this agent knows while it leads.
    pub(crate) leadership: Leadership,
}

/// An agent's way to the fleet machine. Clones share it.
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
    /// Who took the last sighting, or whom it was taken for.
    leader: Mutex<Option<SocketAddr>>,
    /// The member that is followed, while it relays, and after it those that are asked when it does not answer.
    relays: Mutex<Vec<SocketAddr>>,
    /// The fleet is large, as that member said last.
    is_large: AtomicBool,
    /// The hosts of the members, as the one that is followed said last, and when.
    told: Mutex<Option<(Instant, Vec<String>)>>,
    /// Who is next, while this agent leads.
    successors: Mutex<model::planner::Successors>,
    /// Held from the check of a ban to its commit: two bans that each pass could cost the majority together.
    banning: tokio::sync::Mutex<()>,
}

impl Link {
    /// What this run of the agent is called in what it proposes.
    pub(crate) fn proposer(&self) -> &str {
        &self.inner.proposer
    }

    /// The way of `host`, whose agent is run `proposer`.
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
                told: Mutex::default(),
                successors: Mutex::default(),
                banning: tokio::sync::Mutex::default(),
            }),
        }
    }

    /// This host.
    pub(crate) fn host(&self) -> &HostId {
        &self.inner.host
    }

    /// Whether an assignment made for this state directory is this host's.
    pub(crate) fn is_mine(&self, state: Option<&str>) -> bool {
        let node = self.inner.node.status().borrow().node.clone();
        state.is_none_or(|state| node_id(&self.inner.host, state).is_ok_and(|theirs| theirs == node))
    }

    /// The cluster.
    pub(crate) fn cluster(&self) -> &ClusterId {
        &self.inner.cluster
    }

    /// This agent's Raft node.
    pub(crate) fn node(&self) -> &Node<Fleet> {
        &self.inner.node
    }

    /// The addresses of the group's members that the local node knows.
    pub(crate) fn group(&self) -> Vec<SocketAddr> {
        self.inner.node.status().borrow().members().into_values().collect()
    }

    /// The hosts of the same members.
    pub(crate) fn member_hosts(&self) -> Vec<HostId> {
        self.inner.node.status().borrow().members().keys().filter_map(|node| host_of(node.as_str())).collect()
    }

    /// The member that this host follows has named the members' hosts. Older agents name none.
    pub(crate) fn hear_of_members(&self, hosts: Vec<String>) {
        *self.inner.told.lock().unwrap_or_else(PoisonError::into_inner) =
            (!hosts.is_empty()).then(|| (Instant::now(), hosts));
    }

    /// The hosts of the members, if this agent is in touch with the group. Otherwise the group may have changed.
    pub(crate) fn sure_members(&self) -> Option<Vec<String>> {
        let told = self.inner.told.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let mut hosts = told.filter(|(at, _)| at.elapsed() < TOLD).map(|(_, hosts)| hosts);
        if self.is_member() {
            hosts.get_or_insert_default().extend(self.member_hosts().into_iter().map(String::from));
        }
        hosts
    }

    /// Who may speak for the fleet: the members, and while this agent is out of touch with them any agent.
    pub(crate) fn askable(&self) -> Vec<SocketAddr> {
        let members = self.peers().members();
        if members.is_empty() || self.sure_members().is_none() {
            self.peers().all()
        } else {
            members.into_iter().collect()
        }
    }

    /// Connections to other agents.
    pub(crate) fn connections(&self) -> &Connections {
        &self.inner.deps.connections
    }

    /// A client for the agent at `address`.
    pub(crate) fn client(&self, address: SocketAddr) -> AgentClient<Channel> {
        AgentClient::new(self.connections().to(address))
            .max_encoding_message_size(api::MESSAGE_LIMIT_BYTES)
            .max_decoding_message_size(api::MESSAGE_LIMIT_BYTES)
    }

    /// Other agents.
    pub(crate) fn peers(&self) -> &Peers {
        &self.inner.deps.peers
    }

    /// Where this agent listens.
    pub(crate) fn me(&self) -> SocketAddr {
        self.inner.deps.me
    }

    /// Whether this node has a part in the Raft group now, so that its replica is as good as any other.
    pub(crate) fn is_member(&self) -> bool {
        self.inner.node.takes_part()
    }

    /// Whether this node has a replica, however old: it has a part in the group, or had one when it last heard of it.
    pub(crate) fn has_replica(&self) -> bool {
        let group = self.inner.node.status();
        let group = group.borrow();
        group.address(&group.node).is_some()
    }

    /// What follows from a call of `address` that has failed.
    pub(crate) fn redirect(&self, address: SocketAddr, status: &Status) -> Redirect {
        self.learn(status);
        if status.source().is_some() {
            self.lose_relay(address);
        }
        let named = status.metadata().get(LEADER_KEY).and_then(|value| value.to_str().ok()?.parse().ok());
        let leader = named.filter(|_| status.code() == Code::FailedPrecondition);
        Redirect { leader, why: format!("{address}: {}", status.message()), taken: may_be_taken(status) }
    }

    /// Whoever is no member names those it knows: they are asked from now on as well.
    ///
    /// Whoever is of the cluster that took the place of this one says so: then this agent goes over.
    pub(crate) fn learn(&self, refusal: &Status) {
        if let Some(news) = Successor::of(refusal) {
            // One that is not heard now is heard again.
            let _ = self.inner.deps.requests.try_send(FormingRequest::Succeeded(news, None));
        }
        let named = refusal.metadata().get(MEMBERS_KEY).and_then(|value| value.to_str().ok());
        let addresses = named.into_iter().flat_map(|named| named.split(','));
        self.inner.deps.peers.named(addresses.filter_map(|address| address.parse().ok()));
    }

    /// Whether this node believes that it leads.
    pub(crate) fn leads(&self) -> bool {
        self.inner.node.status().borrow().role == Role::Leader
    }

    /// Where the leader listens, as far as this agent knows: from its replica, or from the answer to the last sighting.
    pub(crate) fn leader(&self) -> Option<SocketAddr> {
        if self.is_member() {
            let group = self.inner.node.status();
            let group = group.borrow();
            return group.leader.as_ref().and_then(|leader| group.address(leader));
        }
        let last = *self.inner.leader.lock().unwrap_or_else(PoisonError::into_inner);
        last.filter(|last| self.sure_members().is_none() || self.peers().members().contains(last))
    }
}

/// A call of another agent, in bounded time.
pub(crate) async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timeout(limit, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer in time")))
}

/// Somebody else has to be asked.
#[derive(Debug, Clone)]
pub(crate) struct Redirect {
    /// Where the leader listens, as far as was said.
    pub(crate) leader: Option<SocketAddr>,
    /// Why not here.
    pub(crate) why: String,
    /// It may have been taken all the same: the answer is what is missing.
    pub(crate) taken: bool,
}

impl Redirect {
    /// Nobody has taken it here.
    pub(crate) fn new(leader: Option<SocketAddr>, why: impl Into<String>) -> Self {
        Self { leader, why: why.into(), taken: false }
    }
}

mod large_fleet;
mod leader_queries;
mod proposals;
mod status_delivery;
#[cfg(test)]
mod tests;
