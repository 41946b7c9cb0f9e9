//! The baseline for consensus latency: three processes that run only our Raft library, with logs on
//! disk and a no-op state machine. The module's name means "lower bound", and is unrelated to a
//! database's schema floor.

pub(crate) mod node;

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::Path,
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::{Instant, sleep},
};

use crate::stats::Samples;

const NAMES: [&str; 3] = ["a", "b", "c"];
/// All nodes use the same port, on different addresses.
const PORT: u16 = 7300;
/// Timeout for a leader election.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A bare Raft cluster. Dropping it kills its processes.
pub(crate) struct BareCluster {
    nodes: Vec<NodeProcess>,
}

struct NodeProcess {
    _child: Child,
    requests: ChildStdin,
    responses: Lines<BufReader<ChildStdout>>,
}

impl BareCluster {
    /// Starts three nodes with their files in `dir`, and waits for a leader.
    pub(crate) async fn start(dir: &Path) -> Result<Self> {
        let net: [u8; 2] = [rand_octet(), rand_octet()];
        let address = |number: u8| {
            SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, net[0], net[1], number)), PORT)
        };
        let members: Vec<String> = NAMES
            .iter()
            .zip(1..)
            .map(|(name, number)| format!("{name}={}", address(number)))
            .collect();
        let executable = std::env::current_exe().context("find this program")?;
        let mut nodes = Vec::new();
        for name in NAMES {
            let mut command = Command::new(&executable);
            command.arg("node").args(["--name", name, "--members", &members.join(","), "--dir"]);
            command.arg(dir.join(format!("floor-{name}"))).kill_on_drop(true);
            let mut child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .context("start a node")?;
            let requests = child.stdin.take();
            let responses = child.stdout.take();
            let responses = BufReader::new(responses.context("capture the node's stdout")?).lines();
            nodes.push(NodeProcess {
                _child: child,
                requests: requests.context("capture the node's stdin")?,
                responses,
            });
        }
        let mut cluster = Self { nodes };
        cluster.commits(1, 1).await?;
        Ok(cluster)
    }

    /// Takes `times` samples on the leader. Each sample is the duration of `commits` consecutive
    /// commits.
    pub(crate) async fn commits(&mut self, times: usize, commits: usize) -> Result<Samples> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            for node in &mut self.nodes {
                if let Some(samples) = node.commits(times, commits).await? {
                    return Ok(samples);
                }
            }
            ensure!(Instant::now() < deadline, "waited {TIMEOUT:?} until a bare node leads");
            sleep(Duration::from_millis(100)).await;
        }
    }
}

impl NodeProcess {
    async fn commits(&mut self, times: usize, commits: usize) -> Result<Option<Samples>> {
        self.requests
            .write_all(format!("{times} {commits}\n").as_bytes())
            .await
            .context("write to a bare node")?;
        let response = self.responses.next_line().await.context("read from a bare node")?;
        let Some(response) = response else { bail!("a bare node exited") };
        if response == node::NOT_LEADER {
            return Ok(None);
        }
        let micros: Vec<u64> = serde_json::from_str(&response)
            .with_context(|| format!("parse a bare node's response: {response}"))?;
        Ok(Some(micros.into_iter().map(Duration::from_micros).collect()))
    }
}

/// A random octet for loopback addresses, to keep concurrent runs apart.
pub(crate) fn rand_octet() -> u8 {
    let random = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0);
    u8::try_from(random % 250 + 1).unwrap_or(1)
}
