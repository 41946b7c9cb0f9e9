//! A replicated state machine: runs a deterministic [`Machine`] with the same state on every
//! [`Node`].
//!
//! Guarantees: a command that [`Node::propose`] acknowledged survives the loss of any minority of
//! the voters, and a crash of all of them. Every call returns within its timeout. The public API
//! exposes no openraft or redb types.
//!
//! Out of scope: choosing the members, forwarding to the leader, and TLS. A node with a lost or
//! corrupt file is replaced under a new id, never repaired, because it may have lost a vote or an
//! acknowledged entry. For a node that returns with an earlier copy of its file, see `old_disks.rs`.
//!
//! # Why an alpha of openraft
//!
//! Rolling restarts are routine here, and 0.10 handles them better than 0.9:
//!
//! - A partitioned follower rejoins without disrupting the leader (pre-vote).
//! - A partitioned leader rejects writes once its lease expires. With 0.9.25, such a write hangs
//!   for more than 10 s.
//! - A leadership transfer takes about 10 ms, compared with 3 s for an election.
//!
//! # Upgrading openraft
//!
//! The version is pinned, because the interface changes between releases. Never go below
//! 0.10.0-alpha.25, or 0.9.25: earlier versions can commit without a quorum. After an upgrade, run
//! this crate's tests (openraft's storage suite, golden files, partitions, kills, and `simulated`
//! with more seeds), and review these files:
//!
//! - `options.rs` explains each setting that differs from openraft's default.
//! - `silence.rs` replaces openraft's heartbeat suppression for a leader without a quorum.
//! - `network.rs` implements pre-vote: openraft counts a missing one as granted.
//! - `crates/util/base2histogram` replaces openraft's statistics, and may need more of their
//!   interface.
//! - `format/` and `wire/` convert to the bytes that released agents store and send. Their golden
//!   files never change.
//!
//! Then run the cluster tests `mixed_raft` and `upgrade`.
//!
//! The store never uses `spawn_blocking`: a runtime shutdown cancels such tasks, which openraft
//! treats as a disk failure. [`atomicfile::blocking`] lets other tasks run while a write waits for
//! the disk.
//!
//! # Sizes
//!
//! Messages are limited to 64 MiB. Snapshots are sent in 4 MiB parts and reassembled in memory, up
//! to 1 GiB. A state machine must stay well below that size.

mod applier;
mod checksum;
mod contact;
mod error;
mod fleet;
mod format;
mod id;
mod machine;
mod members;
mod network;
mod node;
mod old_disks;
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
#[cfg(test)]
mod testing;
mod transport;
mod types;
mod wire;

pub use error::{BootstrapError, ChangeError, ProposeError, TransferError};
pub use id::{InvalidNodeId, NodeId};
pub use machine::Machine;
pub use node::Node;
pub use options::{Compaction, Options, Timers};
pub use transport::{ConfigureEndpoint, Dial, plaintext};

pub use checksum::Checksum;
pub use rebuild::{LogPosition, Salvaged, create_group, salvage, verify};
pub use service::PeerService;
pub use status::{PeerProgress, RaftStatus, Role};
pub use store::OpenError;
