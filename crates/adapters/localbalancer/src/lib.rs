//! A small HTTP/1.1 balancer for the demo and for tests, and the [`Client`] that admits and drains targets with it.
//!
//! Promise: a request goes to a target that is registered and healthy, once, and every failure is returned to the
//! caller and counted. A target that left gets no new request. It is gone when its last request has ended, or when its
//! deregistration delay is over.
//!
//! Absent on purpose: retries, which would hide what a rollout did wrong; connection reuse to targets, which would add
//! failures of its own; TLS, and everything else that a balancer on the Internet needs.
//!
//! # How an ALB differs
//!
//! - It sends requests to a target for a moment after the target was deregistered. The policy's `settle` and a graceful
//!   stop of the service cover this.
//! - It sends requests to all targets when none is healthy.
//! - It keeps connections to its targets, so a target that closes idle connections can cause errors.

mod admin;
mod client;
mod group;
mod health;
pub mod http;
pub mod proxy;
mod server;
mod shared;
mod wire;

pub use client::{Client, Unusable};
pub use server::{GROUP_HEADER, Options, Server, Tasks};
pub use wire::{Change, Counters, Faults, GroupOptions, TargetState, TargetView};
