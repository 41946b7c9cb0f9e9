//! The etcd baseline: a three-member cluster whose clients pass a lock around.

mod call;

use std::{
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use tokio::time::{Instant, sleep};

use self::call::Client;
use crate::stats::Samples;

const MEMBERS: u8 = 3;
/// Timeout for the cluster to form.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Delay before each unlock, so that the next client's watch is active. etcd picks up new watches
/// every 100 ms.
const UNLOCK_DELAY: Duration = Duration::from_millis(150);

/// An etcd cluster with one lock and one client per member. Dropping it kills the members.
pub(crate) struct Etcd {
    members: Vec<Child>,
    clients: Vec<Client>,
    holder: usize,
    /// The holder's key, needed to unlock.
    key: Vec<u8>,
}

/// Finds `etcd` in `PATH`.
pub(crate) fn program() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join("etcd")).find(|program| program.is_file())
}

/// The program's name and version.
pub(crate) fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    text.lines().next().unwrap_or_default().replace("etcd Version: ", "etcd ")
}

impl Etcd {
    /// Starts a cluster with its files in `dir`. The first client holds the lock.
    pub(crate) async fn start(program: &Path, dir: &Path) -> Result<Self> {
        let net = [crate::bare_raft::rand_octet(), crate::bare_raft::rand_octet()];
        let ip = |number: u8| IpAddr::V4(Ipv4Addr::new(127, net[0], net[1], number));
        let initial_cluster: Vec<String> =
            (1..=MEMBERS).map(|number| format!("m{number}=http://{}:2380", ip(number))).collect();
        let mut etcd =
            Self { members: Vec::new(), clients: Vec::new(), holder: 0, key: Vec::new() };
        for number in 1..=MEMBERS {
            let peer_url = format!("http://{}:2380", ip(number));
            let client_url = format!("http://{}:2379", ip(number));
            let mut command = Command::new(program);
            command.args(["--name", &format!("m{number}"), "--initial-cluster-state", "new"]);
            command.args([
                "--initial-cluster",
                &initial_cluster.join(","),
                "--log-level",
                "error",
                "--data-dir",
            ]);
            command.arg(dir.join(format!("etcd-{number}")));
            command.args([
                "--listen-peer-urls",
                &peer_url,
                "--initial-advertise-peer-urls",
                &peer_url,
            ]);
            command.args([
                "--listen-client-urls",
                &client_url,
                "--advertise-client-urls",
                &client_url,
            ]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            etcd.members
                .push(command.spawn().with_context(|| format!("start {}", program.display()))?);
        }
        for number in 1..=MEMBERS {
            etcd.clients.push(connect(&format!("http://{}:2379", ip(number))).await?);
        }
        etcd.key = etcd.clients[0].lock().await?;
        Ok(etcd)
    }

    /// Measures the time from an unlock until the next member's client has the lock.
    pub(crate) async fn handoffs(&mut self, times: usize) -> Result<Samples> {
        let mut samples = Samples::default();
        for _ in 0..times {
            let next = (self.holder + 1) % self.clients.len();
            let mut waiting = self.clients[next].clone();
            let waiting =
                tokio::spawn(async move { waiting.lock().await.map(|key| (key, Instant::now())) });
            sleep(UNLOCK_DELAY).await;
            let began = Instant::now();
            self.clients[self.holder].unlock(&self.key).await?;
            let (key, granted) = waiting.await.context("wait for the lock")??;
            samples.push(granted.saturating_duration_since(began));
            self.holder = next;
            self.key = key;
        }
        Ok(samples)
    }
}

/// Retries until the member grants a lease, which requires a leader.
async fn connect(url: &str) -> Result<Client> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match Client::connect(url).await {
            Ok(client) => return Ok(client),
            Err(error) => {
                ensure!(
                    Instant::now() < deadline,
                    "waited {TIMEOUT:?} for etcd at {url}: {error:#}"
                );
            }
        }
        sleep(Duration::from_millis(200)).await;
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The member may have exited already.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}
