//! Tests the demo's components with real sockets and processes.

mod load;
mod service;
mod show;
mod support;
