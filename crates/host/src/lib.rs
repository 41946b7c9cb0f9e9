//! Stages, verifies, starts, probes and stops the services of one host, and manages their secrets,
//! images and data.
//!
//! [`driver`] runs the host machine of `model`, and performs its effects through the ports that
//! [`wiring`] assembles.
//!
//! `model` chooses each step. This crate determines how it runs: `resolved` merges the host's
//! settings with the release's definition, image and secrets.
//!
//! Out of scope: networking between agents. Assignments arrive through a channel, and reports leave
//! through [`driver::Reporter`].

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
pub mod sites;
pub mod start_order;
pub mod state_file;
pub mod store;
pub mod system;
pub mod transfer;
pub mod wiring;
mod writable;

pub use environment::variables_digest;
