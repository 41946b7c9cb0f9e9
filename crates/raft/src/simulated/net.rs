//! A simulated network that delays, reorders and drops messages. A cut link may hold a message, and
//! deliver it after the sender has timed out.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use api::v1::{PeerRequest, PeerResponse, peer_server::Peer as _};
use openraft::{
    AsyncRuntime as _,
    rt::watch::{Watch as _, WatchReceiver as _, WatchSender as _},
};
use tokio::{sync::oneshot, time::sleep};
use tonic::{Request, Status};

use super::{
    journal::Journal,
    rng::SharedRng,
    watch::{self, InOrder},
};
use crate::{
    NodeId, PeerService,
    runtime::Runtime,
    transport::{Transport, TransportError},
};

/// Incremented each time a node starts.
pub(super) type Epoch = u64;

/// A running node's epoch and peer service.
type Endpoint = (Epoch, Arc<PeerService<Journal>>);

/// A sender and a receiver.
type Link = (NodeId, NodeId);

/// A shared handle to the network.
#[derive(Clone)]
pub(super) struct Net {
    rng: SharedRng,
    endpoints: Arc<Mutex<BTreeMap<NodeId, Endpoint>>>,
    cut: watch::Sender<BTreeSet<Link>>,
    /// The percentage of messages to drop.
    loss: Arc<Mutex<u64>>,
    answered: Arc<Mutex<BTreeMap<String, u64>>>,
}

impl Net {
    pub(super) fn new(rng: SharedRng) -> Self {
        let (cut, _) = InOrder::channel(BTreeSet::new());
        Self { rng, endpoints: Arc::default(), cut, loss: Arc::default(), answered: Arc::default() }
    }

    /// The number of handled messages, by kind.
    pub(super) fn answered(&self) -> BTreeMap<String, u64> {
        self.answered.lock().unwrap().clone()
    }

    /// Makes a started node reachable.
    pub(super) fn open(&self, node: &NodeId, epoch: Epoch, peer: PeerService<Journal>) {
        self.endpoints.lock().unwrap().insert(node.clone(), (epoch, Arc::new(peer)));
    }

    /// Disconnects a crashed node. Its later messages are dropped.
    pub(super) fn disconnect(&self, node: &NodeId) {
        self.endpoints.lock().unwrap().remove(node);
    }

    pub(super) fn cut(&self, links: impl IntoIterator<Item = Link>) {
        self.cut.send_if_modified(|cut| {
            cut.extend(links);
            true
        });
    }

    pub(super) fn heal(&self) {
        self.cut.send_if_different(BTreeSet::new());
        self.set_loss(0);
    }

    pub(super) fn set_loss(&self, percent: u64) {
        *self.loss.lock().unwrap() = percent;
    }

    /// The transport for `node` in the given epoch.
    pub(super) fn transport(&self, node: NodeId, epoch: Epoch) -> SimTransport {
        SimTransport { net: self.clone(), from: node, epoch }
    }

    fn endpoint(&self, node: &NodeId) -> Option<Endpoint> {
        self.endpoints.lock().unwrap().get(node).cloned()
    }

    fn is_alive(&self, node: &NodeId, epoch: Epoch) -> bool {
        self.endpoint(node).is_some_and(|(current, _)| current == epoch)
    }

    /// Simulates one-way delivery. Never returns if the message is dropped.
    async fn deliver(&self, link: Link) {
        let latency_ms = if self.rng.percent(3) { 50..=400 } else { 1..=8 };
        let delay = self.rng.millis(latency_ms);
        let is_lost = self.rng.percent(*self.loss.lock().unwrap());
        if is_lost || (self.cut.borrow_watched().contains(&link) && self.rng.percent(50)) {
            pending::<()>().await;
        }
        sleep(delay).await;
        // Hold the message until the link is restored.
        let mut cut = self.cut.subscribe();
        let opened = cut.wait_until(|cut| !cut.contains(&link)).await;
        assert!(opened.is_ok(), "the network outlives its messages");
    }

    /// Delivers a request and its response, even if the caller has timed out.
    async fn exchange(
        self,
        from: NodeId,
        to: NodeId,
        request: PeerRequest,
    ) -> Result<PeerResponse, Status> {
        let gone = || Status::unavailable("node is down");
        let (epoch, peer) = self.endpoint(&to).ok_or_else(gone)?;
        self.deliver((from.clone(), to.clone())).await;
        if !self.is_alive(&to, epoch) {
            return Err(gone());
        }
        let kind = request.kind.clone();
        let answer = peer.exchange(Request::new(request)).await;
        // Discard a response that was produced after the node crashed.
        if !self.is_alive(&to, epoch) {
            return Err(gone());
        }
        *self.answered.lock().unwrap().entry(kind).or_default() += 1;
        self.deliver((to, from)).await;
        answer.map(tonic::Response::into_inner)
    }
}

/// One node's transport on the simulated network.
pub(super) struct SimTransport {
    net: Net,
    from: NodeId,
    epoch: Epoch,
}

#[tonic::async_trait]
impl Transport for SimTransport {
    async fn send(
        &self,
        to: &NodeId,
        _: SocketAddr,
        request: PeerRequest,
    ) -> Result<PeerResponse, TransportError> {
        if !self.net.is_alive(&self.from, self.epoch) {
            pending::<()>().await;
        }
        let net = self.net.clone();
        let from = self.from.clone();
        let to = to.clone();
        let (sender, answer) = oneshot::channel();
        drop(Runtime::spawn(async move {
            // The caller may have timed out.
            let _ = sender.send(net.exchange(from, to, request).await);
        }));
        let refused = match answer.await {
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(status)) => status,
            Err(_) => Status::unavailable("the run has ended"),
        };
        // Simulate the latency of a refused connection.
        sleep(Duration::from_millis(1)).await;
        Err(TransportError::Failed(Box::new(refused)))
    }

    fn set_members(&self, _: &BTreeMap<NodeId, SocketAddr>) {}
}
