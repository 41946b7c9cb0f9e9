//! A replicated state machine: give it a deterministic [`Machine`], get the same state on every [`Node`].
//!
//! Promise: what [`Node::propose`] acknowledged survives the loss of any minority of the voters, and a crash of all of
//! them. Every call ends within the time it was given. No type of openraft or redb is public here.
//!
//! Absent on purpose: deciding *who* should be a member, forwarding to the leader, and TLS. A node whose file is lost
//! or damaged is replaced under a new id, never repaired: the missing part may be a vote or an entry that it has
//! acknowledged.
//!
//! # Why an alpha of openraft
//!
//! Hosts restart one by one all day, and 0.10 handles that where 0.9 does not:
//!
//! - A follower that was cut off comes back without unseating the leader (pre-vote).
//! - A leader that is cut off refuses writes within its lease. With 0.9.25 such a write did not return in 10 s.
//! - A leader hands over on purpose, in some 10 ms instead of an election of 3 s.
//!
//! # Raising openraft
//!
//! The version is pinned, because the interface changes between releases. Never go below 0.10.0-alpha.25, or 0.9.25:
//! earlier versions can commit without a quorum. After a change of version run this crate's tests (openraft's own suite
//! for stores, golden bytes, partitions, kills, and `simulated` with more seeds), and look at these places:
//!
//! - `options.rs` explains each setting that differs from openraft's default.
//! - `silence.rs` replaces openraft's own silence of a leader without a quorum.
//! - `network.rs` implements pre-vote: openraft counts a missing one as granted.
//! - `crates/util/base2histogram` replaces openraft's statistics, and may need more of their interface.
//! - `format/` and `wire/` convert to the bytes that released agents store and send. Their golden files never change.
//!
//! Then run the cluster tests `mixed_raft` and `upgrade`.
//!
//! The store never uses `spawn_blocking`. A runtime that ends cancels such a task, and openraft takes that for a failed
//! disk. [`atomicfile::blocking`] lets the other tasks run while a write waits for the disk.
//!
//! # Sizes
//!
//! A message has at most 64 MiB. A snapshot travels in parts of 4 MiB, and its receiver holds it in memory until it is
//! whole: 1 GiB at most. A machine must keep its state well below that.

mod applier;
mod carry;
mod contact;
mod error;
mod fleet;
mod format;
mod id;
mod machine;
mod members;
mod network;
mod node;
mod options;
mod parts;
mod peers;
mod rebuild;
mod runtime;
mod service;
mod silence;
#[cfg(test)]
mod simulated;
mod status;
mod store;
mod sum;
#[cfg(test)]
mod testing;
mod types;
mod wire;

pub use carry::{Dial, Waits, plaintext};
pub use error::{BootstrapError, ChangeError, ProposeError, TransferError};
pub use id::{InvalidNodeId, NodeId};
pub use machine::Machine;
pub use node::Node;
pub use options::{Compaction, Options, Timers};

pub use rebuild::{Held, Salvaged, found, salvage};
pub use service::PeerService;
pub use status::{PeerStanding, RaftStatus, Role};
pub use store::OpenError;
pub use sum::Checksum;
