//! Tests the balancer over real sockets.

mod contract;
mod support;
mod traffic;
