//! Runs a user's program with a time limit, and implements [`ports::Balancer`] and [`ports::Inventory`] with one.
//!
//! Promise: a program that hangs, fails or prints nonsense yields an error with cause and fix, never a result.
//! Absent on purpose: a shell, and retries of balancer calls.

mod balancer;
mod call;
mod inventory;
pub mod process;
#[cfg(test)]
mod script;

pub use balancer::{CallQueue, ProgramBalancer};
pub use call::Program;
pub use inventory::{InventoryOptions, ProgramInventory};
