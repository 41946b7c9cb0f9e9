//! Compatibility with earlier releases.

mod mixed_raft;
mod released;
mod upgrade;
