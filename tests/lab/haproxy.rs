//! A real HAProxy that mirrors the targets of a fakeaws group. It exposes failures that fakeaws'
//! own data plane would get wrong or tolerate.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use demo::fleet::BESIDE_PORT;
use fakeaws::{Control, TargetView};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, UnixStream},
    process::{Child, Command},
    task::AbortHandle,
    time::{Instant, sleep},
};

use crate::net::{LAB_ADDRESS, address};

/// The maximum number of hosts.
const HOSTS: u8 = 16;
/// Each host has two HAProxy servers, one for each of its ports.
const SERVERS: u8 = 2 * HOSTS;
/// The delay until a change reaches HAProxy, as with an ALB.
const LAG: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a server in HAProxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerState {
    /// Receives requests.
    Ready(u16),
    /// Finishes its requests, and receives no new ones.
    Drain(u16),
    /// Is not a target. Its connections are closed.
    Removed,
}

/// HAProxy in front of a target group. It stops on drop.
#[derive(Debug)]
pub(crate) struct Haproxy {
    /// The frontend's address.
    pub(crate) frontend: SocketAddr,
    sync_task: AbortHandle,
    _process: Child,
    _dir: tempfile::TempDir,
}

impl Haproxy {
    /// Starts HAProxy with the group's targets. With `lag`, it emulates an NLB: it forwards TCP,
    /// never closes connections, and sends new ones to a deregistered target for that long,
    /// whatever the API reports.
    pub(crate) async fn start(cloud: Control, group: &str, lag: Option<Duration>) -> Result<Self> {
        let free = TcpListener::bind((LAB_ADDRESS, 0)).await.context("find a port for HAProxy")?;
        let frontend = free.local_addr().context("read the local address")?;
        drop(free);
        let dir = tempfile::tempdir().context("create a directory for HAProxy")?;
        let file = dir.path().join("haproxy.cfg");
        let socket = dir.path().join("socket");
        fs::write(&file, configuration(&socket, frontend, lag.is_some()))
            .context("configure HAProxy")?;
        let mut command = Command::new("haproxy");
        command.args(["-db", "-q", "-f"]).arg(&file).stdin(Stdio::null()).kill_on_drop(true);
        let process = command.spawn().context("start HAProxy")?;
        let group = group.to_owned();
        let applied = BTreeMap::new();
        let deregistered_at = BTreeMap::new();
        let mut targets = TargetSync { cloud, group, socket, applied, lag, deregistered_at };
        let deadline = Instant::now() + START_TIMEOUT;
        while let Err(error) = targets.sync().await {
            ensure!(Instant::now() < deadline, "HAProxy failed to start: {error:#}");
            sleep(LAG).await;
        }
        let sync_task = tokio::spawn(async move {
            loop {
                sleep(LAG).await;
                if let Err(error) = targets.sync().await {
                    eprintln!("update HAProxy: {error:#}");
                }
            }
        });
        Ok(Self { frontend, sync_task: sync_task.abort_handle(), _process: process, _dir: dir })
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        self.sync_task.abort();
    }
}

/// Disables retries and redispatch, so that every failure is visible.
fn configuration(socket: &Path, frontend: SocketAddr, is_nlb: bool) -> String {
    let mode = if is_nlb { "mode tcp" } else { "mode http\n    http-reuse always" };
    format!(
        "global
    stats socket {} level admin
    maxconn 4000
defaults
    {mode}
    timeout connect 2s
    timeout client 60s
    timeout server 60s
    retries 0
    no option redispatch
frontend front
    bind {frontend}
    default_backend group
backend group
    balance roundrobin
    server-template h 1-{SERVERS} 0.0.0.0:0 disabled
",
        socket.display()
    )
}

/// Copies target changes to HAProxy.
struct TargetSync {
    cloud: Control,
    group: String,
    socket: PathBuf,
    applied: BTreeMap<u8, ServerState>,
    lag: Option<Duration>,
    /// When each target that the NLB still uses was deregistered.
    deregistered_at: BTreeMap<u8, Instant>,
}

impl TargetSync {
    async fn sync(&mut self) -> Result<()> {
        let targets = self.cloud.targets(&self.group).await.context("ask for the targets")?;
        for number in 1..=SERVERS {
            let desired = self.apply_lag(number, desired_state(&targets, number));
            if self.applied.get(&number).copied().unwrap_or(ServerState::Removed) != desired {
                self.send(&commands(number, desired)).await?;
                self.applied.insert(number, desired);
            }
        }
        Ok(())
    }

    /// The state to set now, given the eventual state and the NLB's lag.
    fn apply_lag(&mut self, number: u8, desired: ServerState) -> ServerState {
        let Some(lag) = self.lag else { return desired };
        match (self.applied.get(&number), desired) {
            (Some(ServerState::Ready(port)), ServerState::Drain(_) | ServerState::Removed) => {
                let deregistered_at =
                    self.deregistered_at.entry(number).or_insert_with(Instant::now);
                if deregistered_at.elapsed() < lag {
                    ServerState::Ready(*port)
                } else {
                    ServerState::Drain(*port)
                }
            }
            (Some(ServerState::Drain(port)), ServerState::Removed) => ServerState::Drain(*port),
            _ => {
                self.deregistered_at.remove(&number);
                desired
            }
        }
    }

    async fn send(&self, commands: &str) -> Result<()> {
        let mut stream = UnixStream::connect(&self.socket).await.context("connect to HAProxy")?;
        stream.write_all(format!("{commands}\n").as_bytes()).await.context("write to HAProxy")?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.context("read from HAProxy")?;
        let error_markers = ["Unknown", "No such", "Invalid", "Permission", "Can't"];
        ensure!(
            !error_markers.iter().any(|word| response.contains(word)),
            "HAProxy on {commands:?}: {}",
            response.trim()
        );
        Ok(())
    }
}

fn host_of(server: u8) -> u8 {
    (server - 1) % HOSTS + 1
}

/// The state that a server should have.
fn desired_state(targets: &[TargetView], number: u8) -> ServerState {
    let instance = crate::fleet::instance_id(host_of(number));
    let ip = address(host_of(number)).to_string();
    let mut matching = targets.iter().filter(|target| target.id == instance || target.id == ip);
    let Some(target) = matching.find(|target| (target.port == BESIDE_PORT) == (number > HOSTS))
    else {
        return ServerState::Removed;
    };
    match target.state.as_str() {
        "healthy" => ServerState::Ready(target.port),
        "unused" => ServerState::Removed,
        _ => ServerState::Drain(target.port),
    }
}

fn commands(number: u8, desired: ServerState) -> String {
    let server: String = format!("group/h{number}");
    let address: Ipv4Addr = address(host_of(number));
    match desired {
        ServerState::Ready(port) => {
            format!(
                "set server {server} addr {address} port {port}; set server {server} state ready"
            )
        }
        ServerState::Drain(port) => {
            format!(
                "set server {server} addr {address} port {port}; set server {server} state drain"
            )
        }
        ServerState::Removed => {
            format!("set server {server} state maint; shutdown sessions server {server}")
        }
    }
}
