//! Replicated security state: trusted keys, bans, replay protection and release signatures.

pub(super) mod bans;
mod callers;
pub(super) mod keyring;
pub(super) mod tickets;
