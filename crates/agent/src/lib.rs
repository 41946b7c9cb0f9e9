//! The agent, `deployinatord`, which runs on every host.
//!
//! It connects the state machines of `model` to the adapters and executes their decisions. The
//! crate `host` applies changes to this host, the planner runs while this agent is the leader,
//! `raft` replicates the fleet state, and any agent serves any client over gRPC.
//!
//! This crate manages the cluster itself, such as its voters and access control. Rollout decisions
//! belong in `model`.
//!
//! The top-level modules form layers, and each imports only those below it. docs/ARCHITECTURE.md
//! lists them in order.
//!
//! # After a lost majority
//!
//! `membership::recovery` builds a new cluster from one voter's log or from a backup. It does not
//! edit the old cluster's membership, as etcd's `--force-new-cluster` does: if the old majority
//! came back, it would be accepted as a peer with a conflicting log.
//!
//! - The new cluster's fences are newer than any that its hosts have accepted. An incarnation
//!   consists of a recovery count and a random part, so two independent recoveries never issue the
//!   same fence. Clocks are not used, because a clock that was set back would produce old fences.
//! - Hosts of the old cluster switch to the new one when they learn of it, even a majority that was
//!   only partitioned. Any other rule could split the fleet. With TLS, such a majority first
//!   requires confirmation from a member or from two hosts
//!   (`membership::recovery::verify_successor`); until then there are two clusters.
//! - An agent that switches restarts itself with `exec`. It keeps its pid, so the service manager
//!   does not notice, and no task of the old cluster keeps running.

mod adapters;
mod cluster;
mod configuration;
mod context;
mod distribution;
mod grpc;
mod leader;
mod log_record;
mod membership;
mod metrics;
mod notifications;
mod secrets;
mod services;
mod startup;
mod state_dir;
mod status;
mod system;
mod tasks;
mod trust;

use model::HostId;
use raft::{InvalidNodeId, NodeId};

pub use self::{
    startup::command_line::main,
    status::offline::{rollout_result, service_statuses},
};

/// The Raft node id of a host. It includes the state directory's UUID, so a host that lost its
/// state is a new node.
///
/// Fails if `state` is not a UUID in simple form.
pub(crate) fn node_id(host: &HostId, state: &str) -> Result<NodeId, InvalidNodeId> {
    format!("{host}.{state}").parse()
}

pub(crate) fn host_of(node: &str) -> Option<HostId> {
    node.rsplit_once('.')?.0.parse().ok()
}
