//! The check responder: a process that answers a load balancer's health checks for one service, and outlives the agent.
//!
//! It answers 200 for a target that is admitted and healthy, and 503 otherwise. It also counts its answers, because they are
//! the only evidence of what the balancer does. [`run`] is the process; [`ResponderClient`] is the agent's end, and implements
//! [`ports::Balancer`].
//!
//! Neither the agent nor a keeper can answer: the agent's restart would take the host out of service (P8), and each instance
//! has its own keeper, while most balancers check one port.
//!
//! The responder receives its listening socket as standard input. So the agent learns at once that the port is taken, and an
//! upgrade is an `exec` during which the kernel queues the checks.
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
mod state;

pub use self::{
    client::{Options, ResponderClient, retire},
    process::run,
    protocol::Settings,
};

/// The control socket, in the responder's directory.
const SOCKET: &str = "responder.sock";
