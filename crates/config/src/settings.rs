//! What a host is told about itself, in types that cannot be wrong, and what holds where it is told nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

mod balancer;
mod defaults;

pub use self::{
    balancer::{Balancer, CheckBalancer, TargetGroup},
    defaults::{DEFAULTS, Defaults},
};
use crate::{Access, Alarms, HeaderFile, Metrics, Notify, People, System};
use model::{ClusterId, HostId, ServiceName};
use ports::{
    Listed, ProbeSpec, Secret,
    channel::Address,
    supervisor::{EnvironmentFile, KillMode, Limits, Readiness, StopSignal},
};

/// All that a host's files say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// This host's agent.
    pub agent: Agent,
    /// The cluster it belongs to.
    pub cluster: Cluster,
    /// How agents, and the CLI, talk to each other.
    pub transport: Transport,
    /// Who should be in the fleet.
    pub inventory: Inventory,
    /// Where releases come from and are kept.
    pub store: Store,
    /// How fast things are noticed.
    pub timers: Timers,
    /// People's permissions, by name.
    pub people: People,
    /// The rights of all other callers.
    pub access: Access,
    /// Headers for web servers with archives or channels.
    pub headers: Vec<HeaderFile>,
    /// The services of this host.
    pub services: BTreeMap<ServiceName, Service>,
    /// How it takes system releases, if it does.
    pub system: Option<System>,
    /// The Prometheus endpoint, if it is enabled.
    pub metrics: Option<Metrics>,
    /// Receivers of notifications, by name.
    pub notify: BTreeMap<String, Notify>,
    /// The sources that alarms may use.
    pub alarms: Alarms,
}

/// This host's agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    /// The host.
    pub host: HostId,
    /// Where the agent keeps everything that outlives it. Absolute.
    pub state_dir: PathBuf,
    /// Where it listens.
    pub listen: SocketAddr,
    /// Where the others reach it: never an unspecified address.
    pub advertise: SocketAddr,
    /// Failure domain; the inventory's word for this host where the agent's own section has none.
    pub zone: Option<String>,
    /// What is logged: a filter such as `info` or `info,raft=debug`. Not yet parsed.
    pub log: String,
    /// How it is logged.
    pub log_format: LogFormat,
}

/// How lines are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    Text,
    /// One JSON object a line.
    Json,
}

/// The cluster that this host belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Its name, the same on every host.
    pub name: ClusterId,
    /// Fewest hosts that a new cluster forms from. At least 1.
    pub bootstrap_expect: usize,
    /// With more hosts than this, those that follow reach the leader through a member.
    pub relay_above: usize,
}

/// How agents, and the CLI, talk to each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transport {
    /// What this host shows others, and by what it knows them.
    pub tls: Option<Tls>,
    /// Plaintext on addresses other than loopback is accepted. With TLS: from hosts of the fleet, while it goes over.
    pub insecure: bool,
}

/// What a host shows others, and by what it knows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// A certificate in this folder, with its key and the CA that is trusted.
    pub folder: Option<PathBuf>,
    /// A key of its own, and what STS says of those of others.
    pub aws: bool,
    /// With `aws`: a CA whose people are known without AWS.
    pub ca: Option<PathBuf>,
}

/// Who should be in the fleet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Inventory {
    /// A list in the configuration, in its own order. Every id and address in it is there once; this host is.
    Static {
        /// The hosts.
        hosts: Vec<Listed>,
    },
    /// The instances of EC2 that have these tags.
    Ec2(Ec2),
    /// The hosts that a program prints.
    Program {
        /// The program.
        program: Program,
        /// The time between two runs while nothing changes.
        poll: Duration,
        /// The agents' port, for addresses without one.
        port: u16,
    },
}

/// Which instances of EC2 are hosts of the fleet, and where their agents are reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ec2 {
    /// An instance has all of these tags, each with one of its values. Neither is empty.
    pub tags: BTreeMap<String, Vec<String>>,
    /// Which of an instance's addresses its agent is reached at.
    pub address: AddressKind,
    /// Where every agent listens.
    pub port: u16,
    /// The region that is asked; none: the one that the clients of AWS find, on an instance its own.
    pub region: Option<String>,
    /// Time between two questions while nothing changes.
    pub poll: Duration,
}

/// One of an instance's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressKind {
    /// The primary one inside its network.
    PrivateIpv4,
    /// The one that the world sees.
    PublicIpv4,
    /// Its first of version 6.
    Ipv6,
}

/// Where releases come from and are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Store {
    /// Directories, copied into the state directory.
    Directory {
        /// How many staged releases are kept. At least 2.
        keep_releases: usize,
    },
    /// Nix store paths, fetched from caches.
    Nix(NixStore),
}

/// Releases that are Nix store paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NixStore {
    /// How many staged releases are kept. At least 2.
    pub keep_releases: usize,
    /// The caches that are asked, in this order; none: what Nix itself is configured for.
    pub substituters: Option<Vec<String>>,
    /// The keys that are trusted; none: what Nix itself is configured for.
    pub trusted_public_keys: Option<Vec<String>>,
    /// The directory with Nix's programs. Absolute; none: `PATH`, then the usual places.
    pub nix_bin: Option<PathBuf>,
    /// The store's directory. Absolute.
    pub store_dir: PathBuf,
}

/// How fast things are noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timers {
    /// Time between two signs of life of the leader to the voters.
    pub heartbeat: Duration,
    /// Shortest silence of the leader after which an election starts. At least twice the heartbeat.
    pub election_min: Duration,
    /// Longest one; each voter draws its own between the two. Above `election_min`.
    pub election_max: Duration,
    /// Time between two sightings that a host sends to the leader.
    pub sighting: Duration,
    /// Silence after which a host counts as silent. More than twice `sighting`.
    pub silent_after: Duration,
}

/// One service of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// Where it listens: the balancer sends requests there, and it is probed there. Its port is given to it.
    pub address: SocketAddr,
    /// The first port of its second side, where a new release starts beside the old one. Only with a balancer.
    pub beside: Option<u16>,
    /// How many of it run on this host, on consecutive ports from that one on. At least 1.
    pub instances: u16,
    /// How many instances change at a time. `None`: all together.
    pub instances_at_once: Option<u16>,
    /// Services of this host that are to be healthy before it is started after a boot. Never itself, nor in a circle.
    pub after: BTreeSet<ServiceName>,
    /// How long it waits for them; then it is started all the same.
    pub after_limit: Duration,
    /// What tells whether it is healthy; without one it is healthy while it is ready.
    pub probe: Option<ProbeSpec>,
    /// When it counts as ready; before that it is not healthy.
    pub readiness: Readiness,
    /// What sends requests to it; without one the service is headless.
    pub balancer: Option<Balancer>,
    /// Where CI leaves word of what it has released; without one the service is pushed to only.
    pub channel: Option<Channel>,
    /// Who must sign a release before this host runs it.
    pub signatures: Option<Signatures>,
    /// The directories and addresses below which its releases must lie; any if empty.
    pub sources: Vec<String>,
    /// How its programs are run.
    pub programs: Programs,
    /// What is added to its environment. Neither `PORT` nor anything that starts with `DEPLOYINATOR_`.
    pub environment: BTreeMap<String, String>,
    /// What is added to it from AWS, before each start. The same names are left out.
    pub secrets: BTreeMap<String, Secret>,
    /// How much of its output is kept for each attempt, in bytes.
    pub log_limit_bytes: u64,
}

impl Service {
    /// Whether operators may run commands. A command is unsigned code, so `signatures` changes the default.
    #[must_use]
    pub fn allows_run(&self) -> bool {
        self.programs.run.unwrap_or(self.signatures.is_none())
    }

    /// Its first port; none for a worker, whose `address` has port 0.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        Some(self.address.port()).filter(|port| *port != 0)
    }
}

/// Where CI leaves word of what it has released.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Channel {
    /// Where it is read.
    pub url: Address,
    /// Time between two looks of the leader.
    pub poll: Duration,
}

/// Who must sign a release before this host runs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signatures {
    /// How many different people. At least 1.
    pub people: usize,
    /// OpenSSH's file of allowed signers.
    pub signers: PathBuf,
}

/// How the programs of a service are run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Programs {
    /// Replaces `bin/serve`: a path relative to the release's root, and its arguments. Not empty.
    pub command: Option<Vec<String>>,
    /// Runs before a migration: an absolute path, and its arguments. Not empty.
    pub before_migrate: Option<Vec<String>>,
    /// Whether operators may run commands. See [`Service::allows_run`].
    pub run: Option<bool>,
    /// The user, by name or number; none: the agent's own.
    pub user: Option<String>,
    /// The group, by name or number; none: the user's own.
    pub group: Option<String>,
    /// Where they run; none: in the release.
    pub working_directory: Option<PathBuf>,
    /// Files that add to their environment, a later one over an earlier one.
    pub environment_files: Vec<EnvironmentFile>,
    /// What tells `bin/serve` to stop.
    pub stop_signal: StopSignal,
    /// Which processes of `bin/serve` it goes to.
    pub kill_mode: KillMode,
    /// The keeper listens, and hands the socket to `bin/serve`.
    pub holds_socket: bool,
    /// Whether they may reach the cloud's metadata service. They may unless this is false.
    pub metadata: Option<bool>,
    /// What each of them may use at most.
    pub limits: Limits,
}

/// A user's program that the agent runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Program {
    /// The program and its first arguments. Not empty.
    pub command: Vec<String>,
    /// The time limit of one run.
    pub timeout: Duration,
}

/// The entry of `service.NAME.sources` that allows uploads.
pub const UPLOAD_SOURCE: &str = "upload";
