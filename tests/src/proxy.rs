//! Proxies that block or delay traffic between agents.
//!
//! Peers reach each agent through its proxy. The source address identifies the caller, because
//! agents connect from their listen address. As with TCP, blocked data is not lost: it arrives when
//! the link reopens, however late. Callers outside the fleet, such as the test, always get through.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result};
use demo::fleet::Fleet;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::{mpsc, watch},
    time::{Instant, sleep_until},
};

/// The number of chunks in flight on one connection, each of at most 64 KiB.
const QUEUE: usize = 64;

/// One direction between two hosts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Link {
    blocked: bool,
    delay: Duration,
}

/// The proxies of a fleet. They run for as long as the runtime.
#[derive(Clone)]
pub struct Network {
    links: Arc<BTreeMap<(usize, usize), watch::Sender<Link>>>,
    /// Incremented to reset all connections.
    resets: watch::Sender<u64>,
}

impl Network {
    /// Starts the proxies of a proxied fleet, which need not be running yet.
    pub async fn between(fleet: &Fleet) -> Result<Self> {
        let hosts = fleet.agents.len();
        let pairs = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
        let links = pairs.map(|pair| (pair, watch::Sender::default())).collect();
        let network = Self { links: Arc::new(links), resets: watch::Sender::default() };
        let numbers: BTreeMap<IpAddr, usize> = fleet
            .agents
            .iter()
            .enumerate()
            .map(|(number, agent)| (agent.address.ip(), number))
            .collect();
        for (to, agent) in fleet.agents.iter().enumerate() {
            let listener = TcpListener::bind(agent.advertised).await;
            let listener =
                listener.with_context(|| format!("start a proxy at {}", agent.advertised))?;
            tokio::spawn(network.clone().accept(listener, agent.address, to, numbers.clone()));
        }
        Ok(network)
    }

    /// Blocks all traffic to and from a host.
    pub fn cut(&self, host: usize) {
        self.block_outgoing(host);
        self.block_incoming(host);
    }

    /// Blocks all traffic from a host.
    pub fn block_outgoing(&self, host: usize) {
        self.change(|from, _| from == host, |link| link.blocked = true);
    }

    /// Blocks all traffic to a host.
    pub fn block_incoming(&self, host: usize) {
        self.change(|_, to| to == host, |link| link.blocked = true);
    }

    /// Blocks the traffic between two hosts.
    pub fn partition(&self, one: usize, other: usize) {
        self.change(
            |from, to| (from, to) == (one, other) || (to, from) == (one, other),
            |link| link.blocked = true,
        );
    }

    /// Unblocks all links, and delivers the queued data.
    pub fn heal(&self) {
        self.change(|_, _| true, |link| link.blocked = false);
    }

    /// Adds this latency in each direction.
    pub fn delay(&self, latency: Duration) {
        self.change(|_, _| true, |link| link.delay = latency);
    }

    /// Closes every connection between hosts. Data in flight is lost.
    pub fn reset_connections(&self) {
        self.resets.send_modify(|resets| *resets += 1);
    }

    fn change(&self, filter: impl Fn(usize, usize) -> bool, change: impl Fn(&mut Link)) {
        for (_, link) in
            self.links.iter().filter(|((from, to), _)| from != to && filter(*from, *to))
        {
            link.send_modify(&change);
        }
    }

    async fn accept(
        self,
        listener: TcpListener,
        agent: SocketAddr,
        to: usize,
        hosts: BTreeMap<IpAddr, usize>,
    ) {
        while let Ok((client, caller)) = listener.accept().await {
            let from = hosts.get(&caller.ip()).copied();
            tokio::spawn(self.clone().connect(client, agent, from, to));
        }
    }

    async fn connect(self, client: TcpStream, agent: SocketAddr, from: Option<usize>, to: usize) {
        let mut resets = self.resets.subscribe();
        resets.mark_unchanged();
        let Ok(server) = TcpStream::connect(agent).await else { return };
        if client.set_nodelay(true).and(server.set_nodelay(true)).is_err() {
            return;
        }
        let link = |from: Option<usize>, to: Option<usize>| {
            from.zip(to).and_then(|pair| self.links.get(&pair)).map(watch::Sender::subscribe)
        };
        let outbound = link(from, Some(to));
        let inbound = link(Some(to), from);
        let (client_read, client_write) = client.into_split();
        let (server_read, server_write) = server.into_split();
        tokio::select! {
            _ = resets.changed() => (),
            _ = async { tokio::join!(forward(client_read, server_write, outbound), forward(server_read, client_write, inbound)) } => (),
        }
    }
}

/// Forwards one direction until EOF or a failed write.
async fn forward(mut from: OwnedReadHalf, to: OwnedWriteHalf, link: Option<watch::Receiver<Link>>) {
    let (queue, queued) = mpsc::channel(QUEUE);
    let delay = {
        let link = link.clone();
        move || link.as_ref().map_or(Duration::ZERO, |link| link.borrow().delay)
    };
    let receive = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            if queue.send((Instant::now() + delay(), buffer[..length].to_vec())).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(receive, deliver(queued, to, link));
}

async fn deliver(
    mut queued: mpsc::Receiver<(Instant, Vec<u8>)>,
    mut to: OwnedWriteHalf,
    mut link: Option<watch::Receiver<Link>>,
) {
    while let Some((due, chunk)) = queued.recv().await {
        sleep_until(due).await;
        wait_until_open(&mut link).await;
        if to.write_all(&chunk).await.is_err() {
            return;
        }
    }
    // A blocked link also delays EOF.
    wait_until_open(&mut link).await;
    let _ = to.shutdown().await;
}

async fn wait_until_open(link: &mut Option<watch::Receiver<Link>>) {
    if let Some(link) = link {
        // The sender is dropped only when the test has ended.
        let _ = link.wait_for(|link| !link.blocked).await;
    }
}
