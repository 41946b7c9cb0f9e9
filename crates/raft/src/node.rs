//! One node of a replicated machine.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::v1::peer_server::PeerServer;
use model::Backoff;
use model::{ClusterId, Revision};
use openraft::{ReadPolicy, errors::RaftError};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout_at},
};

use crate::{
    BootstrapError, Machine, NodeId, OpenError, Options, PeerService, ProposeError, RaftStatus,
    Role, Timers,
    applier::Applier,
    contact::Contact,
    error::{WriteError, bootstrap, classify_write, reason},
    network::Network,
    options,
    parts::SnapshotBuffer,
    peers::Peers,
    status,
    store::{Restart, Store},
    transport::{Channels, Transport},
    types::{NodeInfo, Proposal, Raft, Vote},
};

/// The backoff for retrying a proposal while the leader has no lease yet.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(2), max: Duration::from_secs(1) };

/// Replaces timeouts that would overflow `Instant`.
const FAR_FUTURE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A handle to one node of a replicated state machine. Cheap to clone.
///
/// Call [`shutdown`](Self::shutdown) and wait for it before the runtime ends.
pub struct Node<M: Machine> {
    pub(crate) inner: Arc<Inner<M>>,
}

pub(crate) struct Inner<M: Machine> {
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    pub(crate) timers: Timers,
    pub(crate) raft: Raft<M>,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) contact: Contact,
    state: watch::Receiver<Arc<M>>,
    pub(crate) store: Store,
    pub(crate) peers: Arc<Peers>,
    pub(crate) has_diverged: AtomicBool,
    restarts: Vec<Restart>,
    stopping: AtomicBool,
    unsupported_reason: Arc<OnceLock<String>>,
    pub(crate) parts: SnapshotBuffer<Vote<M>>,
}

impl<M: Machine> Inner<M> {
    /// Stops the node because a received snapshot requires a newer release.
    pub(crate) fn stop_as_outdated(&self, why: String) {
        let _ = self.unsupported_reason.set(why);
        let raft = self.raft.clone();
        tokio::spawn(async move { raft.shutdown().await });
    }
}

impl<M: Machine> Clone for Node<M> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<M: Machine> Node<M> {
    /// Opens the store, restores the state machine and starts the node. An uninitialized node waits
    /// for [`bootstrap`](Self::bootstrap), or for a leader to add it.
    ///
    /// # Errors
    /// The file is inaccessible or fails validation. It is left unchanged.
    pub async fn open(options: Options) -> Result<Self, OpenError> {
        let config = options::config(&options)
            .map_err(|problem| OpenError::Timers { node: options.node.clone(), problem })?;
        if options.had_file {
            Store::check_exists(&options.dir)?;
        }
        let store = Store::open::<M>(&options.dir, &options.node, &options.cluster)?;
        let channels = Channels::new(options.dial.clone(), options.timers.clone());
        Self::start(options, config, store, Box::new(channels)).await
    }

    /// Starts a node on an open store.
    pub(crate) async fn start(
        options: Options,
        config: openraft::Config,
        store: Store,
        transport: Box<dyn Transport>,
    ) -> Result<Self, OpenError> {
        let Options { node, cluster, timers, restarted_at, .. } = options;
        let restarts = match restarted_at {
            Some(now) => store
                .record_restart::<M>(&node, now)
                .map_err(|source| OpenError::Unusable { path: store.path().to_owned(), source })?,
            None => Vec::new(),
        };

        let (sender, state) = watch::channel(Arc::new(M::default()));
        let unsupported_reason = Arc::new(OnceLock::new());
        let applier = Applier::new(store.clone(), sender, unsupported_reason.clone());
        let peers = Arc::new(Peers::new(node.clone(), cluster.clone(), transport, timers.clone()));
        if !restarts.is_empty() {
            peers.require_comparison();
        }
        let network = Network(Arc::clone(&peers));

        let started =
            Raft::<M>::new(node.clone(), Arc::new(config), network, store.clone(), applier).await;
        let raft = started.map_err(|fatal| {
            let node = node.clone();
            let path = store.path().to_owned();
            match unsupported_reason.get().cloned() {
                Some(why) => OpenError::NewerState { path, why },
                None => OpenError::Start { node, path, problem: reason(&fatal) },
            }
        })?;

        // The status shows an empty log until openraft's task has run. It also shows any failure.
        let _ = raft.is_initialized().await;
        let status = status::publish(&raft, peers.clone());
        tokio::spawn(send_heartbeats(raft.clone(), status.clone(), timers.heartbeat));
        tokio::spawn(tick(raft.clone(), status.clone()));
        let contact = Contact::new();
        let stopping = AtomicBool::new(false);
        let parts = SnapshotBuffer::new(timers.snapshot);
        let inner = Inner {
            node,
            cluster,
            timers,
            raft,
            status,
            contact,
            state,
            store,
            peers,
            has_diverged: AtomicBool::new(false),
            restarts,
            stopping,
            unsupported_reason,
            parts,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Forms a group of `members`, which must include this node. Call it on one node, or on several
    /// with the same list; different lists create separate groups.
    ///
    /// # Errors
    /// This node is in a group already, is not in the list, or has stopped.
    pub async fn bootstrap(
        &self,
        members: BTreeMap<NodeId, SocketAddr>,
    ) -> Result<(), BootstrapError> {
        let members: BTreeMap<NodeId, NodeInfo> =
            members.into_iter().map(|(node, address)| (node, NodeInfo { address })).collect();
        self.inner
            .raft
            .initialize(members)
            .await
            .map_err(|error| bootstrap(&self.inner.node, error))
    }

    /// Whether this node is, or ever was, in a group.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn is_initialised(&self) -> Result<bool, BootstrapError> {
        let answer = self.inner.raft.is_initialized().await;
        answer.map_err(|fatal| BootstrapError::Stopped { reason: reason(&fatal) })
    }

    /// Commits and applies `command`, and returns its revision and reply. On return, this node's
    /// [`state`](Self::state) reflects the command.
    ///
    /// # Errors
    /// See [`ProposeError`]. [`ProposeError::may_still_commit`] tells whether the command may still
    /// take effect.
    pub async fn propose(
        &self,
        command: M::Command,
        within: Duration,
    ) -> Result<(Revision, M::Reply), ProposeError> {
        let Inner { raft, node, .. } = &*self.inner;
        let deadline = deadline_after(within);
        let mut retry = LeaseRetry::new(deadline, self.inner.timers.heartbeat);
        self.check_running()?;
        loop {
            let attempt = raft.client_write(Proposal(command.clone()));
            let Ok(answer) = timeout_at(deadline, attempt).await else {
                return Err(ProposeError::Unknown { within });
            };
            match answer.map_err(|error| classify_write(node, within, error)) {
                Ok(done) => {
                    let revision = Revision(done.log_id.index());
                    // Only entries without a command have no reply, and this one has a command.
                    return done
                        .data
                        .map(|reply| (revision, reply))
                        .ok_or(ProposeError::Unknown { within });
                }
                Err(WriteError::NoLease) if retry.wait().await => {}
                Err(WriteError::NoLease) => return Err(ProposeError::NoQuorum),
                Err(WriteError::Propose(error)) => return Err(error),
                Err(WriteError::Change(_)) => return Err(ProposeError::Unknown { within }),
            }
        }
    }

    /// Whether this node sends `peer` nothing until [`compare_log`](Self::compare_log) accepts it.
    #[must_use]
    pub fn awaits_comparison(&self, peer: &NodeId) -> bool {
        self.inner.peers.awaits_comparison(peer)
    }

    /// Returns whether this sole voter has every entry that `peer` has `applied`, and if so, allows
    /// replication to it. `term` is that of the peer's last entry.
    ///
    /// Unapplied entries do not count: a leader can crash between sending and storing an entry.
    #[must_use]
    pub fn compare_log(&self, peer: &NodeId, term: u64, applied: Revision) -> bool {
        let Inner { restarts, status, peers, .. } = &*self.inner;
        let has_lost_entries =
            restarts.iter().any(|restart| applied > restart.last && term <= restart.term);
        // If the clock was set back, the lost entries have a term that this node has not reached.
        if has_lost_entries || term > status.borrow().term {
            return false;
        }
        peers.mark_compared(peer);
        true
    }

    /// Fails if the node has stopped.
    pub(crate) fn check_running(&self) -> Result<(), ProposeError> {
        let status = self.inner.status.borrow();
        match status.role {
            Role::Stopped => Err(ProposeError::Stopped { reason: status.stop_reason() }),
            _ => Ok(()),
        }
    }

    /// Watches the state machine. Holding on to a state forces the next change to clone it.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<Arc<M>> {
        self.inner.state.clone()
    }

    /// Watches the node's Raft status.
    #[must_use]
    pub fn status(&self) -> watch::Receiver<RaftStatus> {
        self.inner.status.clone()
    }

    /// Confirms leadership with a quorum. If this returns true, [`state`](Self::state) includes
    /// every command that was acknowledged before the call. A stale leader returns false.
    pub async fn confirm_leader(&self, within: Duration) -> bool {
        let confirmation = self.inner.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match timeout_at(deadline_after(within), confirmation).await {
            Ok(Ok(_)) => true,
            Ok(Err(RaftError::APIError(_) | RaftError::Fatal(_))) | Err(_) => false,
        }
    }

    /// The reason, if the node stopped because the state requires a newer release.
    #[must_use]
    pub fn unsupported_reason(&self) -> Option<&str> {
        self.inner.unsupported_reason.get().map(String::as_str)
    }

    /// The gRPC service for peers. It does not keep the node alive. The listener must set
    /// `TCP_NODELAY`, or each response can take 40 ms. Use `TcpIncoming::with_nodelay`;
    /// `Server::tcp_nodelay` has no effect on a custom listener.
    #[must_use]
    pub fn peer_service(&self) -> PeerServer<PeerService<M>> {
        PeerService::server(Arc::downgrade(&self.inner))
    }

    /// The bare peer service, for a wrapper that controls when the node is reachable.
    #[must_use]
    pub fn peer(&self) -> PeerService<M> {
        PeerService::new(Arc::downgrade(&self.inner))
    }

    /// Transfers leadership if this node is the leader, then stops the node and closes its store.
    pub async fn shutdown(&self) {
        let leads = self.inner.status.borrow().role == Role::Leader;
        if leads && !self.inner.stopping.swap(true, Ordering::AcqRel) {
            // Best effort: the transfer only saves the other nodes an election timeout.
            if let Err(error) = self.transfer_leadership(self.inner.timers.election_max).await {
                tracing::info!(node = %self.inner.node, %error, "stopping without handing over leadership");
            }
        }
        self.halt().await;
    }

    /// Stops the node immediately and closes its store. To its peers, this looks like a crash.
    pub async fn halt(&self) {
        self.inner.stopping.store(true, Ordering::Release);
        if let Err(error) = self.inner.raft.shutdown().await {
            tracing::warn!(node = %self.inner.node, %error, "stop");
        }
        self.inner.store.close();
    }
}

/// Sends heartbeats whenever this node is the leader, until it stops.
async fn send_heartbeats<M: Machine>(
    raft: Raft<M>,
    mut status: watch::Receiver<RaftStatus>,
    interval: Duration,
) {
    while status.wait_for(|current| current.role == Role::Leader).await.is_ok() {
        // This fails only if the node has stopped, which also ends the loop.
        let _ = raft.trigger().heartbeat().await;
        sleep(interval).await;
    }
}

/// Enables openraft's tick only while this node could start an election. The tick fires several
/// times a second, which is wasted on the many hosts that never vote.
async fn tick<M: Machine>(raft: Raft<M>, mut status: watch::Receiver<RaftStatus>) {
    let may_elect = |current: &RaftStatus| {
        current.role != Role::Leader
            && (current.voters.contains_key(&current.node)
                || current.leaving.contains_key(&current.node))
    };
    let mut ticks = true;
    while status.wait_for(|current| may_elect(current) != ticks).await.is_ok() {
        ticks = !ticks;
        raft.runtime_config().tick(ticks);
    }
}

/// Converts a timeout to a deadline without overflowing.
pub(crate) fn deadline_after(within: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(within).unwrap_or(now + FAR_FUTURE)
}

/// Retries with backoff for one heartbeat interval, or until the deadline if that is earlier.
///
/// A new leader rejects proposals for a few milliseconds, until a quorum first responds. A
/// partitioned leader returns the same error indefinitely, so retries must be bounded.
pub(crate) struct LeaseRetry {
    until: Instant,
    retries: u32,
}

impl LeaseRetry {
    pub(crate) fn new(deadline: Instant, heartbeat: Duration) -> Self {
        Self { until: deadline.min(Instant::now() + heartbeat), retries: 0 }
    }

    /// Sleeps until the next attempt. Returns false if no time is left.
    pub(crate) async fn wait(&mut self) -> bool {
        let next = Instant::now() + BACKOFF.next(&mut self.retries);
        if next >= self.until {
            return false;
        }
        sleep_until(next).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        runtime::Runtime,
        testing::{Tally, TallyCommand},
    };

    #[tokio::test]
    async fn store_failure_stops_node_with_reason() {
        Runtime::scope(1, fail()).await;
    }

    #[tokio::test]
    async fn sole_voter_recognises_entries_that_it_has_lost() {
        Runtime::scope(1, restore()).await;
    }

    async fn restore() {
        let dir = tempfile::TempDir::new().unwrap();
        let file = dir.path().join("raft.redb");
        let id: NodeId = "a".parse().unwrap();
        let peer: NodeId = "b".parse().unwrap();
        let run = async |now, entries| {
            let options = Options {
                restarted_at: Some(model::time::WallTime(now)),
                compaction: crate::Compaction { every: 2, keep: 0 },
                ..Options::new(id.clone(), "blue".parse().unwrap(), dir.path().to_owned())
            };
            let node = Node::<Tally>::open(options).await.unwrap();
            if !node.is_initialised().await.unwrap() {
                node.bootstrap([(id.clone(), "127.0.0.1:9".parse().unwrap())].into())
                    .await
                    .unwrap();
            }
            node.status().wait_for(|status| status.role == Role::Leader).await.unwrap();
            for _ in 0..entries {
                node.propose(TallyCommand::Add(1), Duration::MAX).await.unwrap();
            }
            let end = node.log_position().unwrap();
            node.halt().await;
            (node, end)
        };

        let (_, kept) = run(100, 2).await;
        let copy = std::fs::read(&file).unwrap();
        let (_, lost) = run(200, 2).await;
        std::fs::write(&file, copy).unwrap();
        let (_, reused) = run(300, 10).await;
        let (node, _) = run(400, 1).await;

        assert!(!node.compare_log(&peer, lost.term, lost.revision));
        assert!(!node.compare_log(&peer, 900, lost.revision), "the clock was set back");
        assert!(node.awaits_comparison(&peer));

        assert!(node.compare_log(&peer, kept.term, Revision(1)), "a slow peer");
        assert!(node.compare_log(&peer, lost.term, kept.revision), "sent, but never committed");
        assert!(node.compare_log(&peer, reused.term, reused.revision));
        assert!(!node.awaits_comparison(&peer));
    }

    async fn fail() {
        let dir = tempfile::TempDir::new().unwrap();
        let id: NodeId = "a".parse().unwrap();
        let options = Options::new(id.clone(), "blue".parse().unwrap(), dir.path().to_owned());
        let node = Node::<Tally>::open(options).await.unwrap();
        node.bootstrap(BTreeMap::from([(id, "127.0.0.1:9".parse().unwrap())])).await.unwrap();
        node.propose(TallyCommand::Add(1), Duration::MAX).await.unwrap();

        node.inner.store.close();
        let within = Duration::from_secs(30);
        let refused = node.propose(TallyCommand::Add(1), within).await.unwrap_err();
        // The entry may have been replicated before the disk failed, so the next leader may commit
        // it.
        assert!(
            matches!(&refused, ProposeError::StoppedMeanwhile { reason } if reason.contains("closed")),
            "{refused}"
        );
        assert!(refused.may_still_commit());
        let mut status = node.status();
        let stopped =
            tokio::time::timeout(within, status.wait_for(|current| current.role == Role::Stopped))
                .await;
        let failure = stopped.expect("node should stop").unwrap().failure.clone();
        assert!(failure.is_some_and(|failure| failure.contains("the store is closed")));
        let refused = node.propose(TallyCommand::Add(1), within).await.unwrap_err();
        assert!(matches!(refused, ProposeError::Stopped { .. }), "{refused}");
        assert!(!refused.may_still_commit(), "nothing was sent anywhere this time");
        assert!(!node.confirm_leader(within).await);
        node.shutdown().await;
    }
}
