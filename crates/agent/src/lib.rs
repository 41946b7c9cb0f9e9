//! The agent, `deployinatord`: one on every host.
//!
//! It connects the machines of `model` with the adapters, and carries out what they decide. The host machines change
//! this host, the planner runs while this agent leads, `raft` replicates the fleet machine, and gRPC lets any client
//! ask any agent.
//!
//! Absent on purpose: decisions. An `if` that chooses what happens to a service belongs into `model`.
//!
//! # After a lost majority
//!
//! `recovery` makes a new cluster from one voter's log, or from a backup. It does not edit the members of the old
//! group, as etcd's `--force-new-cluster` does: if the old majority came back, it would count as a peer, with a log
//! that contradicts.
//!
//! - The new cluster's fences are newer than all that its hosts have obeyed. An incarnation contains a count of
//!   recoveries and a random part, so two recoveries that do not know of each other never give the same fence. Clocks
//!   are not used: one that was set back would give old fences.
//! - Hosts of the old cluster move to the new one when they hear of it, also a majority that was only cut off. There is
//!   no other rule that cannot split the fleet. With TLS such a majority first wants the word of a member or of two
//!   hosts (`cluster::recovery::doubt`), and until then there are two clusters.
//! - An agent that moves restarts itself with `exec`. It keeps its pid, so a service manager does not notice, and no
//!   task goes on for the old cluster.

mod adapters;
mod cluster;
mod configuration;
mod context;
mod grpc;
mod leader;
mod services;
mod startup;
mod tasks;
mod trust;

use model::{HostId, fleet::Declaration};
use raft::{InvalidNodeId, NodeId};

pub use self::startup::command_line::main;

/// The name of a host's node: of the host *and* of its state directory, so that a host that comes back empty is another node.
///
/// # Errors
/// The state is no UUID in its simple form.
pub(crate) fn node_id(host: &HostId, state: &str) -> Result<NodeId, InvalidNodeId> {
    format!("{host}.{state}").parse()
}

/// The host of a node.
pub(crate) fn host_of(node: &str) -> Option<HostId> {
    node.rsplit_once('.')?.0.parse().ok()
}

/// A service's declaration to the fleet.
fn declaration(service: &config::Service) -> Declaration {
    Declaration {
        port: service.address.port(),
        probe: service.probe.as_ref().map(ToString::to_string),
        balancer: service.balancer.as_ref().map(adapters::declared),
        channel: service.channel.as_ref().map(|channel| channel.url.to_string()),
    }
}
