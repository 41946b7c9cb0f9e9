//! TCP proxies that simulate partitions: connections stay open, but no data passes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::Arc,
};

use raft::{Dial, NodeId};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
};
use tonic::transport::Endpoint;

/// One proxy for each pair of nodes, in each direction.
#[derive(Clone, Default)]
pub struct Network {
    servers: watch::Sender<BTreeMap<NodeId, SocketAddr>>,
    cut: watch::Sender<BTreeSet<NodeId>>,
    inbound_blocked: watch::Sender<BTreeSet<NodeId>>,
}

impl Network {
    /// Sets the address of `node`'s server.
    pub fn register(&self, node: &NodeId, address: SocketAddr) {
        self.servers.send_modify(|servers| {
            servers.insert(node.clone(), address);
        });
    }

    /// Unregisters `node`'s server, which closes the connections to it.
    pub fn remove(&self, node: &NodeId) {
        self.servers.send_modify(|servers| {
            servers.remove(node);
        });
    }

    /// Cuts a node off from all others, both ways.
    pub fn cut(&self, node: &NodeId) {
        self.cut.send_modify(|cut| assert!(cut.insert(node.clone()), "{node} was cut off already"));
    }

    pub fn heal(&self, node: &NodeId) {
        self.cut.send_modify(|cut| assert!(cut.remove(node), "{node} was not cut off"));
    }

    pub fn is_cut(&self, node: &NodeId) -> bool {
        self.cut.borrow().contains(node)
    }

    /// Blocks traffic to a node, but not from it.
    pub fn block_inbound(&self, node: &NodeId) {
        self.inbound_blocked.send_modify(|inbound_blocked| {
            assert!(inbound_blocked.insert(node.clone()), "{node} was already blocked");
        });
    }

    pub fn unblock_inbound(&self, node: &NodeId) {
        self.inbound_blocked.send_modify(|inbound_blocked| {
            assert!(inbound_blocked.remove(node), "{node} was not blocked");
        });
    }

    /// A dialer that routes the connections of `from` through proxies.
    pub fn dial(&self, from: NodeId) -> Dial {
        let network = self.clone();
        Arc::new(move |to, _, configure| {
            let proxy = network.proxy(&from, to).expect("bind a loopback port");
            Ok(configure(Endpoint::from_shared(format!("http://{proxy}"))?).connect_lazy())
        })
    }

    fn proxy(&self, from: &NodeId, to: &NodeId) -> io::Result<SocketAddr> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let listener = TcpListener::from_std(listener)?;
        let network = self.clone();
        let ends = [from.clone(), to.clone()];
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(network.clone().connect(client, ends.clone()));
            }
        });
        Ok(address)
    }

    async fn connect(self, client: TcpStream, ends: [NodeId; 2]) {
        self.wait_for_link(&ends).await;
        let address = self.servers.borrow().get(&ends[1]).copied();
        let Some(address) = address else { return };
        let Ok(server) = TcpStream::connect(address).await else { return };
        if client.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
            return;
        }
        let (client_read, client_write) = client.into_split();
        let (server_read, server_write) = server.into_split();
        // Close both directions when either ends, so that clients detect a dead server.
        let mut servers = self.servers.subscribe();
        tokio::select! {
            _ = servers.wait_for(|servers| servers.get(&ends[1]) != Some(&address)) => {}
            () = self.forward(client_read, server_write, &ends, &ends[1]) => {}
            () = self.forward(server_read, client_write, &ends, &ends[0]) => {}
        }
    }

    async fn forward(
        &self,
        mut from: tokio::net::tcp::OwnedReadHalf,
        mut to: tokio::net::tcp::OwnedWriteHalf,
        ends: &[NodeId; 2],
        receiver: &NodeId,
    ) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            self.wait_for_link(ends).await;
            self.wait_for_inbound(receiver).await;
            if to.write_all(&buffer[..length]).await.is_err() {
                return;
            }
        }
    }

    /// Waits until neither end is cut off.
    async fn wait_for_link(&self, ends: &[NodeId; 2]) {
        let mut cut = self.cut.subscribe();
        let waited = cut.wait_for(|cut| ends.iter().all(|end| !cut.contains(end))).await;
        assert!(waited.is_ok(), "the network outlives its proxies");
    }

    /// Waits until traffic to `end` is unblocked.
    async fn wait_for_inbound(&self, end: &NodeId) {
        let mut inbound_blocked = self.inbound_blocked.subscribe();
        let waited =
            inbound_blocked.wait_for(|inbound_blocked| !inbound_blocked.contains(end)).await;
        assert!(waited.is_ok(), "the network outlives its proxies");
    }
}
