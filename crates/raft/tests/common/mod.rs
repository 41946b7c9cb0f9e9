//! A group of nodes in one process, over real connections that a test can cut.
#![allow(dead_code, unreachable_pub, missing_docs, reason = "each test binary uses a part")]

mod network;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use model::{ClusterId, Revision};
use raft::{Compaction, Machine, Node, NodeId, Options, ProposeError, RaftStatus, Role, Timers};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::{sync::watch, task::JoinHandle, time::Instant};
use tonic::transport::{Server, server::TcpIncoming};

pub use network::Network;

/// The timeout for conditions, long enough for a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A machine that adds up numbers and keeps notes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub sum: u64,
    pub applied: u64,
    pub newest: Revision,
    pub notes: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum TallyCommand {
    Add(u64),
    AddNote(String),
}

impl Machine for Tally {
    type Command = TallyCommand;
    type Reply = u64;
    fn apply(&mut self, revision: Revision, command: &TallyCommand) -> u64 {
        assert!(self.newest < revision, "{revision} was applied after {}", self.newest);
        self.newest = revision;
        self.applied += 1;
        match command {
            TallyCommand::Add(amount) => self.sum += amount,
            TallyCommand::AddNote(note) => self.notes.push(note.clone()),
        }
        self.sum
    }
}

pub fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

pub fn ids<const N: usize>(names: [&str; N]) -> BTreeSet<NodeId> {
    names.into_iter().map(id).collect()
}

/// Waits until the watched value satisfies `predicate`.
pub async fn wait_for<T: Clone>(
    mut watched: watch::Receiver<T>,
    description: &str,
    predicate: impl Fn(&T) -> bool,
) -> T {
    match tokio::time::timeout(WAIT_TIMEOUT, watched.wait_for(predicate)).await {
        Ok(Ok(value)) => value.clone(),
        Ok(Err(_)) => panic!("the node ended before {description}"),
        Err(_) => panic!("deadline has elapsed: not within {WAIT_TIMEOUT:?}: {description}"),
    }
}

/// A node with its server.
pub struct Host {
    pub node: Node<Tally>,
    pub address: SocketAddr,
    server: JoinHandle<()>,
}

pub struct Group {
    pub cluster: ClusterId,
    pub network: Network,
    pub timers: Timers,
    pub compaction: Compaction,
    pub hosts: BTreeMap<NodeId, Host>,
    dir: TempDir,
}

impl Group {
    /// Creates an empty group.
    pub fn new() -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Fails harmlessly if another test has already installed the subscriber.
        drop(
            tracing_subscriber::fmt()
                .with_env_filter(filter)
                .with_writer(std::io::stderr)
                .try_init(),
        );
        let timers = Timers {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(500),
            election_max: Duration::from_millis(1000),
            ..Timers::default()
        };
        Self {
            cluster: "blue".parse().unwrap(),
            network: Network::default(),
            timers,
            compaction: Compaction::default(),
            hosts: BTreeMap::new(),
            dir: TempDir::new().unwrap(),
        }
    }

    /// Starts the named nodes, and bootstraps them as a group.
    pub async fn bootstrapped<const N: usize>(names: [&str; N]) -> Self {
        let mut group = Self::new();
        group.bootstrap(names).await;
        group
    }

    pub async fn bootstrap<const N: usize>(&mut self, names: [&str; N]) {
        for name in names {
            self.start(name).await;
        }
        let members = self.hosts.iter().map(|(node, host)| (node.clone(), host.address)).collect();
        self.host(names[0]).node.bootstrap(members).await.unwrap();
    }

    pub fn host(&self, name: &str) -> &Host {
        &self.hosts[&id(name)]
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn options(&self, name: &str) -> Options {
        let mut options = Options::new(id(name), self.cluster.clone(), self.dir(name));
        options.timers = self.timers.clone();
        options.compaction = self.compaction.clone();
        options.dial = self.network.dial(id(name));
        options
    }

    /// Starts or restarts a node on a new port.
    pub async fn start(&mut self, name: &str) {
        let options = self.options(name);
        self.start_with(options).await;
    }

    pub async fn start_with(&mut self, options: Options) {
        let name = options.node.clone();
        let incoming =
            TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap().with_nodelay(Some(true));
        let address = incoming.local_addr().unwrap();
        let node = Node::open(options).await.unwrap();
        let service = node.peer_service();
        let server = tokio::spawn(async move {
            Server::builder().add_service(service).serve_with_incoming(incoming).await.unwrap();
        });
        self.network.register(&name, address);
        self.hosts.insert(name, Host { node, address, server });
    }

    /// Stops a node without notifying its peers, as a crash would.
    pub async fn kill(&mut self, name: &NodeId) {
        let host = self.hosts.remove(name).unwrap();
        self.network.remove(name);
        host.server.abort();
        host.node.halt().await;
    }

    /// Waits for a leader that is not partitioned and is confirmed by a quorum.
    pub async fn leader(&self) -> NodeId {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        while Instant::now() < deadline {
            ticks.tick().await;
            for (name, host) in &self.hosts {
                let is_leader = host.node.status().borrow().role == Role::Leader;
                if is_leader
                    && !self.network.is_cut(name)
                    && host.node.confirm_leader(CALL_TIMEOUT).await
                {
                    return name.clone();
                }
            }
        }
        panic!("no leader within {WAIT_TIMEOUT:?}");
    }

    /// Commits a command through the current leader.
    pub async fn commit(&self, command: TallyCommand) -> Revision {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let leader = self.leader().await;
            match self.hosts[&leader].node.propose(command.clone(), CALL_TIMEOUT).await {
                Ok((revision, _)) => return revision,
                Err(ProposeError::NotLeader { .. } | ProposeError::NoQuorum) => {}
                Err(error) => panic!("{error}"),
            }
        }
        panic!("not committed within {WAIT_TIMEOUT:?}");
    }

    /// Waits until every node has applied `revision`, and all agree.
    pub async fn wait_for_convergence(&self, revision: Revision) -> Tally {
        let mut states = Vec::new();
        for (name, host) in &self.hosts {
            let description = format!("{name} applies {revision}");
            states.push(
                wait_for(host.node.state(), &description, |state| state.newest >= revision).await,
            );
        }
        assert!(states.windows(2).all(|pair| pair[0] == pair[1]), "the nodes differ");
        states[0].as_ref().clone()
    }

    pub async fn wait_for_status(
        &self,
        name: &NodeId,
        description: &str,
        predicate: impl Fn(&RaftStatus) -> bool,
    ) -> RaftStatus {
        wait_for(self.hosts[name].node.status(), &format!("{name}: {description}"), predicate).await
    }
}
