//! Network namespaces on a bridge. The bridge has its own namespace, so the machine's network is
//! not changed.

use std::{ffi::OsStr, fs, net::Ipv4Addr, process::Stdio};

use anyhow::{Context, Result, bail};
use tokio::{
    io::AsyncReadExt as _,
    process::{Child, Command},
};

use super::process::{output, wait_until};

/// The client's address. Those of the hosts follow it.
pub(super) const CLIENT_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 10);

pub(super) struct Network {
    /// Runs the command line and the web server.
    pub(super) client: Namespace,
    pub(super) hosts: Vec<Namespace>,
    bridge: Namespace,
}

/// A namespace without a name, so that the kernel removes it with its last process.
pub(super) struct Namespace {
    pid: u32,
    _holder: Child,
}

/// Bytes on a link, including packet headers.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) sent: u64,
    pub(super) received: u64,
}

/// The address of host `number`, counted from 1. The client is 0.
pub(super) fn address(number: usize) -> Ipv4Addr {
    Ipv4Addr::from_bits(CLIENT_ADDRESS.to_bits() + number as u32)
}

impl Network {
    pub(super) async fn new(hosts: usize) -> Result<Self> {
        let client = Namespace::new().await?;
        let bridge = Namespace::new().await?;
        bridge.run("ip", "link add br0 up type bridge").await?;
        let mut network = Self { client, hosts: Vec::new(), bridge };
        for _ in 0..hosts {
            network.hosts.push(Namespace::new().await?);
        }
        for (number, node) in network.nodes() {
            let link = format!(
                "link add port{number} up master br0 type veth peer eth0 netns {}",
                node.pid
            );
            network.bridge.run("ip", &link).await?;
            node.run("ip", &format!("address add {}/24 dev eth0", address(number))).await?;
            node.run("ip", "link set eth0 up").await?;
            node.run("ip", "link set lo up").await?;
        }
        Ok(network)
    }

    /// Limits every link in both directions.
    pub(super) async fn limit(&self, mbit: u32) -> Result<()> {
        let tbf = format!("root tbf rate {mbit}mbit burst 16kb");
        for (number, node) in self.nodes() {
            // With segmentation offload, the counters would include only one header for many
            // packets.
            node.run("ip", "link set eth0 gso_max_segs 1").await?;
            // The queue holds about 1,000 packets, as on a network card. It must not be much
            // shorter, because Linux aborts a connection whose packets the local queue
            // keeps dropping.
            node.run("tc", &format!("qdisc add dev eth0 {tbf} limit 1500kb")).await?;
            self.bridge
                .run("tc", &format!("qdisc add dev port{number} {tbf} latency 30ms"))
                .await?;
        }
        Ok(())
    }

    /// The bytes sent so far by the client, then by each host.
    pub(super) fn sent(&self) -> Result<Vec<u64>> {
        self.nodes().map(|(_, node)| Ok(node.traffic()?.sent)).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = (usize, &Namespace)> {
        [&self.client].into_iter().chain(&self.hosts).enumerate()
    }
}

impl Namespace {
    async fn new() -> Result<Self> {
        let mut command = Command::new("unshare");
        // This process keeps the namespace alive. Wait for its `echo`: until then, it may still be
        // in the machine's own network namespace.
        command.args(["--net", "sh", "-c", "echo; exec cat"]).kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = command.spawn().context("start unshare")?;
        if holder.stdout.as_mut().context("read from unshare")?.read_u8().await.is_err() {
            let errors = holder.wait_with_output().await?.stderr;
            bail!("create a network namespace: {}", String::from_utf8_lossy(&errors).trim());
        }
        Ok(Self { pid: holder.id().context("unshare has exited")?, _holder: holder })
    }

    /// The command prefix that enters this namespace.
    pub(super) fn prefix(&self) -> [String; 2] {
        ["nsenter".into(), format!("--net=/proc/{}/ns/net", self.pid)]
    }

    pub(super) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let [nsenter, namespace] = self.prefix();
        let mut command = Command::new(nsenter);
        command.arg(namespace).arg(program).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    async fn run(&self, program: &str, arguments: &str) -> Result<()> {
        output(self.command(program).args(arguments.split(' '))).await.map(drop)
    }

    pub(super) async fn wait_for_listener(&self, port: u16) -> Result<()> {
        let listener = format!(":{port:04X} 00000000:0000 0A");
        wait_until(&format!("port {port} is open"), async || {
            Ok(self.read("tcp")?.contains(&listener))
        })
        .await
    }

    pub(super) fn traffic(&self) -> Result<Traffic> {
        let devices = self.read("dev")?;
        let (_, counters) = devices.split_once("eth0:").context("find eth0")?;
        let column = |number| {
            counters
                .split_whitespace()
                .nth(number)
                .and_then(|it| it.parse().ok())
                .context("read a counter")
        };
        Ok(Traffic { received: column(0)?, sent: column(8)? })
    }

    pub(super) fn traffic_since(&self, before: Traffic) -> Result<Traffic> {
        let current = self.traffic()?;
        Ok(Traffic {
            sent: current.sent - before.sent,
            received: current.received - before.received,
        })
    }

    fn read(&self, table: &str) -> Result<String> {
        let path = format!("/proc/{}/net/{table}", self.pid);
        fs::read_to_string(&path).with_context(|| format!("read {path}"))
    }
}
