//! The client of the demo's balancer, which implements [`ports::Balancer`].
//!
//! Out of scope: the server, which is in the crate `localbalancer`.

mod client;
pub mod wire;

pub use client::{Client, InvalidConfig};
