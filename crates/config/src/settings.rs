//! The validated settings of a host, and their defaults.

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
    ListedHost, ProbeSpec, Secret,
    channel::Address,
    supervisor::{EnvironmentFile, KillMode, Limits, Readiness, StopSignal},
};

/// A host's complete configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    pub agent: Agent,
    pub cluster: Cluster,
    pub transport: Transport,
    pub inventory: Inventory,
    pub store: Store,
    pub timers: Timers,
    /// People's permissions, by name.
    pub people: People,
    /// Permissions of all other callers.
    pub access: Access,
    /// Headers for web servers with archives or channels.
    pub headers: Vec<HeaderFile>,
    pub services: BTreeMap<ServiceName, Service>,
    /// `None` if the host does not accept system releases.
    pub system: Option<System>,
    /// The Prometheus endpoint, if it is enabled.
    pub metrics: Option<Metrics>,
    /// Receivers of notifications, by name.
    pub notify: BTreeMap<String, Notify>,
    /// The sources that alarms may use.
    pub alarms: Alarms,
}

/// The `[agent]` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agent {
    pub host: HostId,
    /// Absolute path of the agent's persistent state.
    pub state_dir: PathBuf,
    pub listen: SocketAddr,
    /// The address that other agents connect to. Never an unspecified address.
    pub advertise: SocketAddr,
    /// Failure domain. Defaults to this host's zone in the inventory.
    pub zone: Option<String>,
    /// An unparsed log filter, such as `info` or `info,raft=debug`.
    pub log: String,
    pub log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object per line.
    Json,
}

/// The `[cluster]` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// Must be the same on every host.
    pub name: ClusterId,
    /// Minimum number of hosts to form a new cluster. At least 1.
    pub bootstrap_expect: usize,
    /// Above this fleet size, followers report to the leader through a voter.
    pub relay_above: usize,
}

/// The `[transport]` table, which secures connections between agents and from the CLI.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transport {
    pub tls: Option<Tls>,
    /// Allows plaintext outside loopback. With TLS, this applies only to the fleet's hosts, during
    /// a migration to TLS.
    pub insecure: bool,
}

/// The methods by which a host authenticates itself and its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tls {
    /// A directory with a certificate, its key and the trusted CA.
    pub folder: Option<PathBuf>,
    /// Use a self-generated key, and verify peers through AWS STS.
    pub aws: bool,
    /// With `aws`: a CA for personal certificates, which work without AWS.
    pub ca: Option<PathBuf>,
}

/// The source of the fleet's host list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Inventory {
    /// An ordered list in the configuration. Ids and addresses are unique, and this host is
    /// included.
    Static { hosts: Vec<ListedHost> },
    /// EC2 instances selected by tags.
    Ec2(Ec2),
    /// The hosts that a program prints.
    Program {
        program: Program,
        /// The polling interval while nothing changes.
        poll: Duration,
        /// The agents' port, for addresses without one.
        port: u16,
    },
}

/// Selects the fleet's EC2 instances and their agents' addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ec2 {
    /// An instance must have every tag, with one of its values. Neither the map nor any list is
    /// empty.
    pub tags: BTreeMap<String, Vec<String>>,
    /// The instance address to connect to.
    pub address: AddressKind,
    /// The port of all agents.
    pub port: u16,
    /// `None` uses the AWS SDK's default, which on an instance is its own region.
    pub region: Option<String>,
    /// The polling interval while nothing changes.
    pub poll: Duration,
}

/// Selects one of an EC2 instance's addresses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressKind {
    /// The primary private address.
    PrivateIpv4,
    PublicIpv4,
    /// The first IPv6 address.
    Ipv6,
}

/// The backend that fetches and stores releases.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Store {
    /// Directories, copied into the state directory.
    Directory {
        /// Number of staged releases to keep. At least 2.
        keep_releases: usize,
    },
    /// Nix store paths, fetched from caches.
    Nix(NixStore),
}

/// Settings for releases that are Nix store paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NixStore {
    /// Number of staged releases to keep. At least 2.
    pub keep_releases: usize,
    /// Binary caches. `None` uses Nix's own configuration.
    pub substituters: Option<Vec<String>>,
    /// `None` uses Nix's own configuration.
    pub trusted_public_keys: Option<Vec<String>>,
    /// Absolute path of the directory with the Nix programs. `None` searches `PATH`, then the
    /// standard locations.
    pub nix_bin: Option<PathBuf>,
    /// Absolute path of the Nix store.
    pub store_dir: PathBuf,
}

/// Intervals and timeouts for failure detection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timers {
    /// Interval of the leader's heartbeats to the voters.
    pub heartbeat: Duration,
    /// Minimum election timeout. At least twice `heartbeat`.
    pub election_min: Duration,
    /// Maximum election timeout, above `election_min`. Each voter picks a random value in the
    /// range.
    pub election_max: Duration,
    /// Interval of a host's status reports to the leader.
    pub sighting: Duration,
    /// Time without a status report after which a host is silent. More than twice `sighting`.
    pub silent_after: Duration,
}

/// A `[service.NAME]` table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The address for balancer traffic and probes. The service receives the port as `PORT`.
    pub address: SocketAddr,
    /// The second port for blue-green updates, where a new release starts beside the old one.
    /// Further instances use the following ports. Requires a balancer.
    pub beside: Option<u16>,
    /// Stop the old release first if the service cannot run twice.
    pub beside_fallback: bool,
    /// A policy file for a service that has no policy and no release.
    pub first_policy: Option<PathBuf>,
    /// Number of processes on this host, on consecutive ports. At least 1.
    pub instances: u16,
    /// Number of instances to update at a time. `None` means all.
    pub instances_at_once: Option<u16>,
    /// Services on this host that must be healthy before this one starts after a boot. Has no
    /// cycles.
    pub after: BTreeSet<ServiceName>,
    /// Maximum wait for `after`. The service then starts anyway.
    pub after_limit: Duration,
    /// The health check. Without one, a ready service counts as healthy.
    pub probe: Option<ProbeSpec>,
    /// The readiness condition. A service is never healthy before it is ready.
    pub readiness: Readiness,
    /// `None` for a headless service.
    pub balancer: Option<Balancer>,
    /// Without a channel, releases are deployed only by `push`.
    pub channel: Option<Channel>,
    pub signatures: Option<Signatures>,
    /// Allowed directory and URL prefixes of releases. Empty allows any source.
    pub sources: Vec<String>,
    /// The services of other applications whose accounts may read this one's releases and folders.
    pub readable_by: Vec<ServiceName>,
    pub programs: Programs,
    /// Additional environment variables. Never includes `PORT` or `DEPLOYINATOR_*`.
    pub environment: BTreeMap<String, String>,
    /// Environment variables that are fetched from AWS before each start. Never includes `PORT` or
    /// `DEPLOYINATOR_*`.
    pub secrets: BTreeMap<String, Secret>,
    /// Amount of output to keep per attempt.
    pub log_limit_bytes: u64,
    /// The keys that the host's files set, which override the release's definition. Each entry of
    /// `limits` counts as a separate key.
    pub host_keys: BTreeSet<String>,
}

impl Service {
    /// Whether operators may run one-off commands. Defaults to false if `signatures` is set,
    /// because commands are unsigned.
    #[must_use]
    pub fn allows_run(&self) -> bool {
        self.programs.run.unwrap_or(self.signatures.is_none())
    }

    /// Whether this host runs the service's scheduled jobs. Independent of the `run` key, because
    /// jobs are part of the release, and so are covered by its signatures.
    #[must_use]
    pub fn allows_jobs(&self) -> bool {
        self.programs.jobs.unwrap_or(true)
    }

    /// The first instance's port, or `None` if `address` has port 0: for a worker, or until a
    /// release sets it.
    #[must_use]
    pub fn port(&self) -> Option<u16> {
        Some(self.address.port()).filter(|port| *port != 0)
    }
}

/// The location at which CI publishes the release to deploy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Channel {
    pub url: Address,
    /// The leader's polling interval.
    pub poll: Duration,
}

/// The signatures that a release needs before this host runs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Signatures {
    /// Number of distinct signers. At least 1.
    pub people: usize,
    /// An OpenSSH allowed-signers file.
    pub signers: PathBuf,
}

/// Process settings for a service's programs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Programs {
    /// Replaces `bin/serve`: a path relative to the release's root, and its arguments. Not empty.
    pub command: Option<Vec<String>>,
    /// Runs before a migration: an absolute path, and its arguments. Not empty.
    pub before_migrate: Option<Vec<String>>,
    /// Whether operators may run commands. See [`Service::allows_run`].
    pub run: Option<bool>,
    /// See [`Service::allows_jobs`].
    pub jobs: Option<bool>,
    /// A user name or id. Defaults to the agent's user.
    pub user: Option<String>,
    /// A group name or id. Defaults to the user's primary group.
    pub group: Option<String>,
    /// Defaults to the release's root.
    pub working_directory: Option<PathBuf>,
    /// Files of environment variables. Later files override earlier ones.
    pub environment_files: Vec<EnvironmentFile>,
    /// The signal that stops `bin/serve`.
    pub stop_signal: StopSignal,
    /// Selects the processes that receive `stop_signal`.
    pub kill_mode: KillMode,
    /// Whether the keeper opens the listening socket and passes it to `bin/serve`.
    pub holds_socket: bool,
    /// Whether the programs may reach the instance metadata service. `None` allows it.
    pub metadata: Option<bool>,
    /// The host's files that an image can see.
    pub mounts: Vec<ports::supervisor::Mount>,
    /// Resource limits for each program.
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
