//! Rollouts under injected faults.

mod clients;
mod clocks;
mod crashes;
mod disk;
mod harness;
mod network;
mod seeded;
mod stalls;
