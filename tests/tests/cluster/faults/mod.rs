//! Rollouts under injected faults.

mod clients;
mod clocks;
mod crashes;
mod disk;
mod freezes;
mod harness;
mod network;
mod seeded;
