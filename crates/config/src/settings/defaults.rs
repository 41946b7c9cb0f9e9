//! The default of each key.

use std::time::Duration;

use ports::supervisor::{Readiness, StopSignal};

use super::{AddressKind, LogFormat, Timers};
use crate::SystemDeadlines;

/// Values for keys that the files do not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Defaults {
    /// `agent.state_dir`.
    pub state_dir: &'static str,
    /// `agent.log`.
    pub log: &'static str,
    /// `agent.log_format`.
    pub log_format: LogFormat,
    /// `cluster.bootstrap_expect`.
    pub bootstrap_expect: usize,
    /// `cluster.relay_above`.
    pub relay_above: usize,
    /// `transport.insecure`.
    pub insecure: bool,
    /// `store.keep_releases`.
    pub keep_releases: usize,
    /// `store.store_dir`.
    pub store_dir: &'static str,
    /// `timers`.
    pub timers: Timers,
    /// `service.NAME.stop_signal`.
    pub stop_signal: StopSignal,
    /// `service.NAME.ready`.
    pub readiness: Readiness,
    /// `service.NAME.instances`.
    pub instances: u16,
    /// `service.NAME.after_limit`.
    pub after_limit: Duration,
    /// `service.NAME.probe.path`.
    pub probe_path: &'static str,
    /// `service.NAME.probe.status`.
    pub probe_status: u16,
    /// `service.NAME.probe.timeout`.
    pub probe_timeout: Duration,
    /// `service.NAME.log_limit_bytes`.
    pub log_limit_bytes: u64,
    /// `inventory.address`.
    pub address: AddressKind,
    /// `inventory.poll`.
    pub poll: Duration,
    /// `service.NAME.channel.poll`.
    pub channel_poll: Duration,
    /// `inventory.timeout` and `service.NAME.balancer.timeout`.
    pub program_timeout: Duration,
    /// `service.NAME.balancer.drain`.
    pub drain: Duration,
    /// `system.deadlines`.
    pub system_deadlines: SystemDeadlines,
    /// `system.ssh_port`.
    pub ssh_port: u16,
    /// `notify.NAME.after`.
    pub notify_after: Duration,
    /// `alarms.cloudwatch`.
    pub alarm_cloudwatch: bool,
    /// `alarms.poll`.
    pub alarm_poll: Duration,
    /// `alarms.timeout`.
    pub alarm_timeout: Duration,
}

/// The single source of default values.
pub const DEFAULTS: Defaults = Defaults {
    state_dir: "/var/lib/deployinator",
    log: "info",
    log_format: LogFormat::Text,
    bootstrap_expect: 1,
    relay_above: 100,
    insecure: false,
    keep_releases: 5,
    store_dir: "/nix/store",
    timers: Timers {
        heartbeat: Duration::from_millis(500),
        election_min: Duration::from_millis(1000),
        election_max: Duration::from_millis(2000),
        sighting: Duration::from_secs(1),
        silent_after: Duration::from_secs(5),
    },
    stop_signal: StopSignal::Term,
    readiness: Readiness::Up,
    instances: 1,
    after_limit: Duration::from_secs(60),
    probe_path: "/healthz",
    probe_status: 200,
    probe_timeout: Duration::from_secs(2),
    log_limit_bytes: 16 * 1024 * 1024,
    address: AddressKind::PrivateIpv4,
    poll: Duration::from_secs(30),
    channel_poll: Duration::from_secs(10),
    program_timeout: Duration::from_secs(10),
    drain: Duration::from_secs(30),
    system_deadlines: SystemDeadlines {
        activate: Duration::from_secs(300),
        confirm: Duration::from_secs(60),
        boot: Duration::from_secs(300),
    },
    ssh_port: 22,
    notify_after: Duration::from_secs(60),
    alarm_cloudwatch: false,
    alarm_poll: Duration::from_secs(10),
    alarm_timeout: Duration::from_secs(10),
};
