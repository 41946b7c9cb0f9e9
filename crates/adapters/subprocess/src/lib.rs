//! Implements [`ports::Balancer`], [`ports::Inventory`] and alarms by running a user's program with
//! a timeout.
//!
//! Guarantees: a program that hangs, fails or prints invalid output always yields an error with the
//! cause and the fix. Out of scope: a shell, and retries of balancer calls.

mod alarm;
mod balancer;
mod call;
mod inventory;
pub mod process;
#[cfg(test)]
mod script;

pub use alarm::read_alarm;
pub use balancer::{CallQueue, ProgramBalancer};
pub use call::Program;
pub use inventory::{InventoryOptions, ProgramInventory};
