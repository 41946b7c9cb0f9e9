//! Five simulated hosts, with operations to start, crash and slow them down.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::{
    AsyncRuntime as _,
    rt::watch::{Watch as _, WatchReceiver as _, WatchSender as _},
};
use tokio::time::Instant;

use super::{
    history::Call,
    journal::{Journal, record_violation},
    net::{Epoch, Net},
    rng::SharedRng,
    watch::{self, InOrder},
};
use crate::{
    Compaction, Node, NodeId, Options, Role, Timers, options,
    runtime::Runtime,
    store::{Disk, Store},
};

/// The first three hosts are the initial voters.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A shared handle to the simulation's state.
#[derive(Clone)]
pub(super) struct World {
    pub(super) rng: SharedRng,
    pub(super) net: Net,
    hosts: Arc<Mutex<BTreeMap<NodeId, Host>>>,
    record: Arc<Mutex<Record>>,
    started_at: Instant,
}

/// The history, trace and event counts of a run.
#[derive(Default)]
struct Record {
    steps: u64,
    calls: Vec<Call>,
    trace: Vec<String>,
    event_counts: BTreeMap<String, u64>,
}

struct Host {
    disk: Disk,
    /// The minimum and maximum flush latency.
    flush_ms: Arc<Mutex<(u64, u64)>>,
    epoch: Epoch,
    running: Option<RunningNode>,
    stays_off: bool,
}

#[derive(Clone)]
pub(super) struct RunningNode {
    pub(super) name: NodeId,
    pub(super) node: Node<Journal>,
    crashed: watch::Sender<bool>,
}

impl RunningNode {
    /// Awaits a call to this node. Returns `None` if the node crashes first.
    pub(super) async fn unless_crashed<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let mut crashed = self.crashed.subscribe();
        tokio::select! {
            biased;
            _ = crashed.wait_until(|crashed| *crashed) => None,
            answer = call => Some(answer),
        }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.node.status().borrow().role == Role::Leader
    }
}

pub(super) fn names() -> Vec<NodeId> {
    NAMES.iter().map(|name| name.parse().unwrap()).collect()
}

/// A placeholder address. The simulated network routes by node id.
pub(super) fn address(name: &NodeId) -> SocketAddr {
    let number = NAMES.iter().position(|known| *known == name.as_str()).unwrap();
    SocketAddr::from(([127, 0, 0, 1], 1 + u16::try_from(number).unwrap()))
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let rng = SharedRng::new(seed);
        let host = || Host {
            disk: Disk::default(),
            flush_ms: Arc::new(Mutex::new(FAST_FLUSH_MS)),
            epoch: 0,
            running: None,
            stays_off: false,
        };
        let hosts = names().into_iter().map(|name| (name, host())).collect();
        let net = Net::new(rng.clone());
        let hosts = Arc::new(Mutex::new(hosts));
        let record = Arc::default();
        Self { rng, net, hosts, record, started_at: Instant::now() }
    }

    /// Starts a host's node from its disk, unless it is already running.
    pub(super) async fn start(&self, name: &NodeId) {
        let (disk, flush_ms, epoch) = {
            let mut hosts = self.hosts.lock().unwrap();
            let host = hosts.get_mut(name).unwrap();
            if host.running.is_some() || host.stays_off {
                return;
            }
            host.epoch += 1;
            (host.disk.clone(), Arc::clone(&host.flush_ms), host.epoch)
        };
        let rng = self.rng.clone();
        let pause = move || {
            let (least, most) = *flush_ms.lock().unwrap();
            rng.millis(least..=most)
        };
        let options = options(name);
        let config = options::config(&options).unwrap();
        let opened = async {
            let store = Store::simulated::<Journal>(&disk, pause)?;
            Node::start(options, config, store, Box::new(self.net.transport(name.clone(), epoch)))
                .await
        };
        match opened.await {
            Ok(node) => {
                self.net.open(name, epoch, node.peer());
                let running =
                    RunningNode { name: name.clone(), node, crashed: InOrder::channel(false).0 };
                self.hosts.lock().unwrap().get_mut(name).unwrap().running = Some(running);
                self.log(format!("{name} started"));
            }
            Err(error) => record_violation(format!("{name} does not start again: {error}")),
        }
    }

    /// Crashes a node. A power loss discards unflushed writes; a kill keeps them.
    pub(super) fn crash(&self, name: &NodeId, loses_power: bool) {
        let running = {
            let mut hosts = self.hosts.lock().unwrap();
            let host = hosts.get_mut(name).unwrap();
            let Some(running) = host.running.take() else { return };
            host.disk.turn_off();
            host.disk =
                if loses_power { host.disk.after_power_loss() } else { host.disk.after_kill() };
            running
        };
        self.check_running(&running);
        self.net.disconnect(name);
        running.crashed.send_if_different(true);
        self.log(format!("{name} {}", if loses_power { "loses its power" } else { "is killed" }));
        self.count_event(if loses_power { "power losses" } else { "kills" });
        drop(Runtime::spawn(async move { running.node.halt().await }));
    }

    /// Cuts a host's power and ignores its restarts, or allows them again.
    pub(super) fn keep_off(&self, name: &NodeId, stays_off: bool) {
        self.hosts.lock().unwrap().get_mut(name).unwrap().stays_off = stays_off;
        if stays_off {
            self.crash(name, true);
        }
    }

    pub(super) fn copy_disk(&self, name: &NodeId) -> Disk {
        self.log(format!("the disk of {name} is copied"));
        self.hosts.lock().unwrap()[name].disk.after_power_loss()
    }

    pub(super) fn replace_disk(&self, name: &NodeId, disk: Disk) {
        self.log(format!("{name} gets the copy of its disk"));
        self.hosts.lock().unwrap().get_mut(name).unwrap().disk = disk;
    }

    /// Sets the range of a disk's flush latency.
    pub(super) fn set_flush_latency(&self, name: &NodeId, millis: (u64, u64)) {
        *self.hosts.lock().unwrap()[name].flush_ms.lock().unwrap() = millis;
    }

    /// The running nodes.
    pub(super) fn running_nodes(&self) -> Vec<RunningNode> {
        self.hosts.lock().unwrap().values().filter_map(|host| host.running.clone()).collect()
    }

    /// A random node that claims to be the leader, or any running node if there is none.
    pub(super) fn pick_leader(&self) -> Option<RunningNode> {
        let running = self.running_nodes();
        let leaders: Vec<RunningNode> =
            running.iter().filter(|running| running.is_leader()).cloned().collect();
        let candidates = if leaders.is_empty() { running } else { leaders };
        (!candidates.is_empty()).then(|| self.rng.pick(&candidates))
    }

    /// Records a violation if the node has stopped unexpectedly.
    pub(super) fn check_running(&self, running: &RunningNode) {
        if running.node.has_diverged() {
            record_violation(format!("{} has refused a leader's log", running.name));
        }
        let status = running.node.status().borrow().clone();
        if status.role == Role::Stopped {
            record_violation(format!(
                "{} stopped by itself: {}",
                running.name,
                status.stop_reason()
            ));
        }
    }

    /// Advances the logical clock, and returns its value.
    pub(super) fn step(&self) -> u64 {
        let mut record = self.record.lock().unwrap();
        record.steps += 1;
        record.steps
    }

    pub(super) fn record_call(&self, call: Call) {
        self.record.lock().unwrap().calls.push(call);
    }

    pub(super) fn calls(&self) -> Vec<Call> {
        self.record.lock().unwrap().calls.clone()
    }

    /// Adds a line to the trace that is printed on failure.
    pub(super) fn log(&self, message: impl AsRef<str>) {
        let line = format!("{:>6} ms  {}", self.started_at.elapsed().as_millis(), message.as_ref());
        self.record.lock().unwrap().trace.push(line);
    }

    pub(super) fn trace(&self) -> Vec<String> {
        self.record.lock().unwrap().trace.clone()
    }

    /// Counts an event for the coverage check.
    pub(super) fn count_event(&self, event: &str) {
        *self.record.lock().unwrap().event_counts.entry(event.to_owned()).or_default() += 1;
    }

    pub(super) fn event_counts(&self) -> BTreeMap<String, u64> {
        self.record.lock().unwrap().event_counts.clone()
    }
}

/// The range of flush latencies of a healthy disk, in milliseconds.
pub(super) const FAST_FLUSH_MS: (u64, u64) = (0, 6);

fn options(name: &NodeId) -> Options {
    let mut options = Options::new(name.clone(), "blue".parse().unwrap(), "/nowhere".into());
    options.timers = Timers {
        heartbeat: Duration::from_millis(100),
        election_min: Duration::from_millis(500),
        election_max: Duration::from_millis(1000),
        snapshot: Duration::from_secs(5),
        ..Timers::default()
    };
    // Compact often, so that many runs include a snapshot transfer.
    options.compaction = Compaction { every: 25, keep: 5 };
    options
}
