//! A small HTTP/1.1 balancer for the demo and for tests. Agents reach it with the [`Client`].
//!
//! Guarantees: each request is sent once, to a registered and healthy target. Every failure is
//! returned to the caller and counted. A deregistered target gets no new requests, and is removed
//! when its last request ends or its deregistration delay expires.
//!
//! Out of scope: retries, which would hide rollout errors; connection reuse to targets, which would
//! add its own failures; TLS and the other features of a production load balancer.
//!
//! # How an ALB differs
//!
//! - It sends requests to a target for a moment after the target was deregistered. The policy's
//!   `settle` and a graceful stop of the service cover this.
//! - It sends requests to all targets when none is healthy.
//! - It keeps connections to its targets, so a target that closes idle connections can cause
//!   errors.

mod admin;
mod group;
mod health;
pub mod http;
pub mod proxy;
mod server;
mod shared;

use balancerclient::wire;
pub use balancerclient::{Client, InvalidConfig};
pub use server::{GROUP_HEADER, Options, Server, Tasks};
pub use wire::{Change, Counters, Faults, GroupOptions, TargetState, TargetView};
