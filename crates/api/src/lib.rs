//! The gRPC edge: messages built from `/proto`, conversions to and from the model, and the typed client.
//!
//! Promise: the command line does everything through [`Client`], and a client generated from `/proto` can do the same.
//! A stream that continues at another agent misses nothing and repeats nothing, and reports events that are lost.
//!
//! Answers are the types that are generated from the protocol, here and at whoever reads them: a new field needs no other place in this crate.
//!
//! Absent on purpose: how an answer is laid out. That is for the caller; the words in it are from here, so that all say the same.

mod answers;
pub mod calls;
mod client;
mod condition;
mod convert;
mod cursor;
pub mod exit;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
pub mod format;
pub mod limits;
mod logs;
mod operation;
pub mod refusal;
#[cfg(test)]
mod released;
mod texts;
pub mod view;
pub mod warrant;
mod words;

pub use answers::{Dated, Stale};
pub use calls::Call;
pub use client::{
    Address, Attempt, Client, ClientError, DEFAULT_PORT, Events, InvalidAddress, Logs, Patience, RunOutput,
    SHOW_WHO_YOU_ARE, Step, Waits, Watch,
};
pub use condition::{Capacity, Condition};
pub use convert::{
    Invalid, Push, advised, asker, failed, millis, reasons, rollback_and_quarantine, service, write_outcome,
    write_provenance,
};
pub use cursor::InvalidCursor;
pub use exit::Exit;
pub use logs::{LogPlaces, LogSpot};
pub use operation::Operation;
pub use texts::{Edit, Texts};
pub use warrant::Signing;
pub use words::{code, word};

/// The messages, clients and servers of `deployinator.v1`, as generated.
#[allow(missing_docs, clippy::all, unreachable_pub)]
pub mod v1 {
    tonic::include_proto!("deployinator.v1");
}

/// The name under which calls take the hosts' system.
pub use model::SYSTEM;

/// The descriptors of all proto files, for server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Largest message that a client or server takes or gives. A picture of a large fleet with the tails of its failures fits.
pub const MESSAGE_LIMIT_BYTES: usize = 8 * 1024 * 1024;

/// Largest Raft message, both ways.
pub const PEER_LIMIT_BYTES: usize = 64 << 20;

/// Largest backup that is written, and that is taken. Far above what the bounds of the state allow.
pub const BACKUP_LIMIT_BYTES: usize = 256 << 20;

/// The public service around its implementation, with the message limits that clients expect.
pub fn server<T: v1::deployinator_server::Deployinator>(
    service: T,
) -> v1::deployinator_server::DeployinatorServer<T> {
    v1::deployinator_server::DeployinatorServer::new(service)
        .max_decoding_message_size(MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(MESSAGE_LIMIT_BYTES)
}
