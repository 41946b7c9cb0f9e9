//! Stages, verifies, starts, probes and stops the services of one host.
//!
//! [`driver`] runs the host machine of `model`, and performs its effects through the ports that [`wiring`] assembles.
//!
//! This crate has no networking between agents and makes no decisions. Assignments arrive through a channel, reports
//! leave through [`driver::Reporter`], and `model` chooses each step.

pub mod checks;
pub mod clock;
mod current_link;
pub mod data;
pub mod driver;
mod environment;
pub mod images;
pub mod instances;
pub mod isolation;
pub mod ledger;
pub mod masking;
mod metadata_firewall;
pub mod orphans;
pub mod own_program;
pub mod removal;
pub mod rescue;
mod resolved;
pub mod responder;
pub mod runs;
pub mod secrets;
pub mod sharing;
pub mod shutdown;
pub mod signatures;
pub mod start_order;
pub mod state_file;
pub mod store;
pub mod system;
pub mod wiring;
mod writable;

pub use environment::variables_digest;
