//! The check responder: a process that answers a load balancer's health checks for one service, and
//! outlives the agent.
//!
//! It returns 200 for a target that is admitted and healthy, and 503 otherwise. It also counts its
//! responses, which are the only way to infer where the balancer sends traffic. [`run`] is the
//! process's entry point. The agent uses [`ResponderClient`], which implements [`ports::Balancer`].
//!
//! The agent cannot answer the checks itself, because restarting it would take the host out of
//! service. Nor can a keeper, because each instance has its own keeper while most balancers check a
//! single port.
//!
//! The agent binds the listening socket and passes it as standard input, so it detects a port
//! conflict immediately. The responder upgrades itself with `exec`, during which the kernel queues
//! incoming checks.
//!
//! # Changing the protocol
//!
//! An agent must be able to send `Replace` to any older responder, so new fields need defaults.

mod balancer;
mod checkers;
mod client;
mod connections;
mod http;
mod probes;
mod process;
mod protocol;
mod proxy_header;
mod rejections;
mod silent_sources;
mod state;

pub use self::{
    client::{Options, ResponderClient, retire},
    process::run,
    protocol::{OUTAGE_TTL, Settings},
};

/// The control socket, in the responder's directory.
const SOCKET: &str = "responder.sock";
