//! The configuration of a node.

use std::{fmt, path::PathBuf, time::Duration};

use model::{ClusterId, time::WallTime};
use openraft::{Config, SnapshotPolicy};

use crate::{Dial, NodeId, plaintext};

#[derive(Clone)]
pub struct Options {
    /// The node's id. Must match the id stored in `dir`.
    pub node: NodeId,
    /// Messages from other clusters are rejected.
    pub cluster: ClusterId,
    /// The directory of `raft.redb`. Created if missing.
    pub dir: PathBuf,
    /// Requires the file to exist. A node that lost its file must not start, because it has lost
    /// its vote and its log.
    pub had_file: bool,
    /// The time of this start, if it is a restart. A sole voter then sends a peer nothing until
    /// [`Node::compare_log`](crate::Node::compare_log) has accepted it.
    pub restarted_at: Option<WallTime>,
    pub timers: Timers,
    pub compaction: Compaction,
    /// Creates the channels to peers.
    pub dial: Dial,
}

impl Options {
    /// Options with default timers and no TLS.
    #[must_use]
    pub fn new(node: NodeId, cluster: ClusterId, dir: PathBuf) -> Self {
        Self {
            node,
            cluster,
            dir,
            had_file: false,
            restarted_at: None,
            timers: Timers::default(),
            compaction: Compaction::default(),
            dial: plaintext(),
        }
    }
}

impl fmt::Debug for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, cluster, dir, had_file, restarted_at, timers, compaction, dial: _ } = self;
        f.debug_struct("Options")
            .field("node", node)
            .field("cluster", cluster)
            .field("dir", dir)
            .field("had_file", had_file)
            .field("restarted_at", restarted_at)
            .field("timers", timers)
            .field("compaction", compaction)
            .finish_non_exhaustive()
    }
}

/// Intervals and timeouts. Must be the same on all nodes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Timers {
    /// The heartbeat interval. Must be shorter than `election_min`.
    pub heartbeat: Duration,
    /// The lower bound of the randomized election timeout.
    pub election_min: Duration,
    /// The upper bound of the election timeout. Also the lease after which a leader without a
    /// quorum rejects proposals.
    pub election_max: Duration,
    /// The connect timeout.
    pub connect: Duration,
    /// Both the interval and the timeout of HTTP/2 keepalive pings.
    pub keepalive: Duration,
    /// The timeout for sending and installing a snapshot.
    pub snapshot: Duration,
}

impl Default for Timers {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(500),
            election_min: Duration::from_millis(1000),
            election_max: Duration::from_millis(2000),
            connect: Duration::from_secs(1),
            keepalive: Duration::from_secs(1),
            snapshot: Duration::from_secs(30),
        }
    }
}

/// Log compaction thresholds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compaction {
    /// The number of entries between snapshots. A large state gets a multiple of it.
    pub every: u64,
    /// The number of entries to keep before a snapshot, for followers that are only slightly
    /// behind.
    pub keep: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self { every: 1000, keep: 500 }
    }
}

/// Builds openraft's configuration. Fails if the timers are inconsistent.
pub(crate) fn config(options: &Options) -> Result<Config, String> {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let Timers { heartbeat, election_min, election_max, snapshot, .. } = options.timers;
    // openraft also uses the heartbeat interval as the response timeout, so a leader with distant
    // peers would never reach a quorum. Give it a longer interval, and let `send_heartbeats`
    // send them at the configured rate.
    let response_timeout = heartbeat.max(election_min * 3 / 4);
    let config = Config {
        cluster_name: options.cluster.as_str().to_owned(),
        heartbeat_interval: millis(response_timeout),
        enable_heartbeat: false,
        election_timeout_min: millis(election_min),
        election_timeout_max: millis(election_max),
        // openraft gives each snapshot message three quarters of this timeout.
        install_snapshot_timeout: millis(snapshot),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.compaction.every),
        max_in_snapshot_log_to_keep: options.compaction.keep,
        // Only a blocking `add_learner` uses this, and the default of 5000 would treat an empty
        // node as caught up. `Node::set_voters` checks replication itself.
        replication_lag_threshold: 10,
        // Without pre-vote, a partitioned node rejoins with a higher term and forces a healthy
        // leader to step down.
        enable_pre_vote: Some(true),
        // Disabled because it suppresses only heartbeats. The `silence` module replaces it.
        quorum_loss_probe_interval: None,
        // A leader replicates entries before its own flush completes, so a crash can lose entries
        // that followers committed. If it resumed in the same term, it would silently reuse
        // their log ids for different entries.
        enable_leader_restore: Some(false),
        // A member may return with an older disk. It votes whether or not this is set, but without
        // it, the leader never sends the lost entries again. See `old_disks`.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map_err(|error| error.to_string())
}
