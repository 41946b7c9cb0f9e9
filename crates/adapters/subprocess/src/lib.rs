//! Runs a user's program with a time limit, and implements [`ports::Balancer`], [`ports::Inventory`] and alarms with one.
//!
//! Promise: a program that hangs, fails or prints nonsense yields an error with cause and fix, never a result.
//! Absent on purpose: a shell, and retries of balancer calls.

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
