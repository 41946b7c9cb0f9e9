//! Shared by the demo and the cluster tests: a sample service, a fleet of real agent processes, and
//! a load generator.
//!
//! Guarantees: the load generator counts every request without a complete, successful response, and
//! never retries one.
//!
//! Out of scope: anything that a fleet needs in production.

pub mod cloud;
pub mod failure;
pub mod fleet;
pub mod load;
mod narration;
pub mod page;
pub mod programs;
pub mod reaper;
pub mod releases;
pub mod run;
pub mod scratch;
pub mod service;
pub mod show;
mod slow_body;
pub mod timeline;
pub mod trust;
