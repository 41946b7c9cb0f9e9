//! A two-node cluster for unit tests, in which the follower can be made unreachable.

use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use api::v1::{
    PeerRequest, PeerResponse,
    peer_server::{Peer, PeerServer},
};
use model::fleet::Fleet;
use raft::{Node, NodeId, Options, PeerService, Role, Timers};
use tokio::time::timeout;
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};

use crate::cluster::{
    connections::Connections,
    leadership::Leadership,
    link::{Link, LinkDeps},
    peers::Peers,
};

/// Timeout for every wait; long enough for a busy machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Rejects Raft messages while `offline` is set.
struct Gate {
    node: PeerService<Fleet>,
    offline: Arc<AtomicBool>,
}

impl Peer for Gate {
    async fn exchange(
        &self,
        request: Request<PeerRequest>,
    ) -> Result<Response<PeerResponse>, Status> {
        if self.offline.load(Ordering::Acquire) {
            return Err(Status::unavailable("this node is offline"));
        }
        self.node.exchange(request).await
    }
}

/// Starts a node that is reachable unless `offline` is set.
async fn node(
    dir: &Path,
    name: &str,
    timers: Timers,
    offline: &Arc<AtomicBool>,
) -> (Node<Fleet>, SocketAddr) {
    let id: NodeId = name.parse().unwrap();
    let options = Options { timers, ..Options::new(id, "blue".parse().unwrap(), dir.join(name)) };
    let node = Node::<Fleet>::open(options).await.unwrap();
    let incoming =
        TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap().with_nodelay(Some(true));
    let address = incoming.local_addr().unwrap();
    let service = PeerServer::new(Gate { node: node.peer(), offline: offline.clone() });
    tokio::spawn(async move {
        Server::builder().add_service(service).serve_with_incoming(incoming).await
    });
    (node, address)
}

/// Returns the leader's link and a flag that takes the follower offline. The follower never starts
/// an election.
pub(crate) async fn two_nodes(dir: &Path) -> (Link, Arc<AtomicBool>) {
    let (never_offline, offline) = <(Arc<AtomicBool>, Arc<AtomicBool>)>::default();
    let timers = Timers {
        heartbeat: Duration::from_millis(50),
        election_min: Duration::from_millis(200),
        election_max: Duration::from_millis(400),
        ..Timers::default()
    };
    let follower_timers =
        Timers { election_min: TEST_TIMEOUT * 2, election_max: TEST_TIMEOUT * 3, ..timers.clone() };
    let (first, first_address) = node(dir, "h1.1", timers, &never_offline).await;
    let (second, second_address) = node(dir, "h2.2", follower_timers, &offline).await;
    let names: Vec<NodeId> =
        [&first, &second].map(|node| node.status().borrow().node.clone()).into_iter().collect();
    first
        .bootstrap(names.into_iter().zip([first_address, second_address]).collect())
        .await
        .unwrap();
    // Until the follower has answered, the leader does not know whether it is an active member.
    let has_quorum =
        |status: &raft::RaftStatus| status.role == Role::Leader && status.quorum_contact.is_some();
    let elected = async { first.status().wait_for(has_quorum).await.map(drop) };
    timeout(TEST_TIMEOUT, elected).await.expect("the first node did not become leader").unwrap();
    // Keeps the follower alive while the link is in use.
    tokio::spawn(async move {
        second.status().wait_for(|status| status.role == Role::Stopped).await.map(drop)
    });
    let host = "h1".parse().unwrap();
    let cluster = "blue".parse().unwrap();
    let peers = Peers::open(dir.join("peers.json"));
    let deps = LinkDeps {
        own_address: first_address,
        peers,
        connections: Connections::default(),
        on_successor: Arc::new(drop),
        leadership: Leadership::default(),
    };
    (Link::new(host, "h1.run".to_owned(), cluster, first, deps), offline)
}
