//! Releases of a host's whole system.
//!
//! The fleet treats the system as one more service, `@system`. On the host, the [`guard`] switches
//! and reverts autonomously, and the agent's [`machine`] connects it to the fleet, the services and
//! the witnesses.

pub mod guard;
pub mod ledger;
pub mod machine;
mod state;
#[cfg(test)]
mod tests;
pub mod trial;

pub use state::{End, Kind, Reboot, SystemAssignment, SystemReport, SystemState, Verdict};
