//! The gRPC API: messages generated from `/proto`, conversions to and from the model, and the typed
//! client.
//!
//! Guarantees: the CLI calls agents through [`Client`], and a client generated from `/proto` can
//! make the same calls. A stream that resumes at another agent neither skips nor repeats items, and
//! reports events that were discarded.
//!
//! Responses use the generated types throughout, so a new field needs no change in this crate.
//!
//! Out of scope: the layout of output. This crate provides only the shared wording, so that all
//! clients agree.

pub mod actions;
pub mod advice;
pub mod application;
pub mod archive;
pub mod brief;
pub mod calls;
mod client;
mod condition;
mod convert;
mod cursor;
mod database;
mod enum_names;
pub mod exit;
mod failure;
#[cfg(any(test, feature = "fake"))]
pub mod fake;
pub mod format;
pub mod jobs;
pub mod limits;
mod logs;
mod operation;
mod overlap;
pub mod refusal;
#[cfg(test)]
mod released;
mod responses;
pub mod sentences;
mod texts;
pub mod view;
pub mod warrant;

pub use calls::Call;
pub use client::{
    AUTHENTICATION_HINT, Address, Attempt, Client, ClientError, DEFAULT_PORT, DataStream, Download,
    Events, InvalidAddress, Logs, Patience, RunOutput, Step, Timeouts, WaitNotice, Watch,
};
pub use condition::{Capacity, Condition};
pub use convert::{
    Invalid, Push, check_secret_values, failure_to_wire, millis, outcome_to_wire, parse_operator,
    provenance_to_wire, reasons, render_advice, rollback_and_quarantine, secret_notices, service,
    service_secrets,
};
pub use cursor::InvalidCursor;
pub use enum_names::{code, enum_label};
pub use exit::Exit;
pub use failure::{Failure, FailureKind, RENEW_HOST_HINT, REPLACE_CA_HINT};
pub use logs::{LogKey, LogPositions};
pub use operation::Operation;
pub use responses::{MaybeStale, Stale};
pub use texts::{Edit, Texts};
pub use warrant::Signing;

/// The messages, clients and servers of `deployinator.v1`, as generated.
#[allow(missing_docs, clippy::all, unreachable_pub)]
pub mod v1 {
    tonic::include_proto!("deployinator.v1");
}

/// The service name that selects the hosts' operating system.
pub use model::SYSTEM;

/// The descriptors of all proto files, for server reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The maximum size of a request, and of a message between agents.
pub const MESSAGE_LIMIT_BYTES: usize = 8 * 1024 * 1024;
/// The size of the chunks of a data archive. Several fit into a stream's flow-control window.
pub const DATA_CHUNK_BYTES: usize = 256 << 10;
/// The maximum size of a response to a client. A status grows with hosts and services.
pub const RESPONSE_LIMIT_BYTES: usize = 1 << 30;
/// The flow-control window of a client's connection. Each stream's own window, at most 2 MiB,
/// limits the memory.
///
/// It is large, so that an unread stream neither blocks the others nor breaks the connection. The
/// `h2` crate charges each unread frame 256 bytes minus its length, and disconnects when the sum
/// exceeds half of this window. So this must be 512 times a stream's window.
pub const CONNECTION_WINDOW_BYTES: u32 = 1 << 30;
/// An HTTP/2 ping timeout that never expires in practice. The timeout cannot be disabled while
/// pings are enabled.
pub const NO_PING_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(365 * 24 * 3600);

/// The maximum size of a Raft message in either direction.
pub const PEER_LIMIT_BYTES: usize = 64 << 20;

/// The maximum size of a backup to write or restore. It is well above the state's own size limits.
pub const BACKUP_LIMIT_BYTES: usize = 256 << 20;

/// Wraps an implementation of the public service, with the message limits that clients expect.
pub fn server<T: v1::deployinator_server::Deployinator>(
    service: T,
) -> v1::deployinator_server::DeployinatorServer<T> {
    v1::deployinator_server::DeployinatorServer::new(service)
        .max_decoding_message_size(MESSAGE_LIMIT_BYTES)
        .max_encoding_message_size(RESPONSE_LIMIT_BYTES)
}
