//! The messages between peers: JSON in one envelope.
//!
//! Released agents send and read these types, so their bytes must not change: see
//! [`format`](crate::format).

mod convert;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    NodeId,
    format::{Entry, LogId, SnapshotMeta, Vote},
};

/// Version of the envelope.
pub(crate) const VERSION: u32 = 1;

/// The size of each [`SnapshotPart`]. The remainder is sent with [`InstallSnapshot`].
pub(crate) const PART_BYTES: usize = 4 << 20;

/// A request type and its response type.
pub(crate) trait Message: Serialize + DeserializeOwned {
    /// The value of the envelope's `kind`.
    const KIND: &'static str;
    type Answer: Serialize + DeserializeOwned;
}

/// Replicates entries with commands of type `C`. Without entries it is a heartbeat.
#[derive(Serialize, Deserialize)]
pub(crate) struct Append<C> {
    vote: Vote,
    prev_log_id: Option<LogId>,
    entries: Vec<Entry<C>>,
    leader_commit: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendAnswer {
    Success,
    /// The receiver accepted only the entries up to this log id.
    PartialSuccess(Option<LogId>),
    /// The receiver's log does not contain `prev_log_id`.
    Conflict,
    HigherVote(Vote),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RequestVote {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// The leader asked the candidate to take over, so a voter need not wait for that leader's
    /// lease to expire.
    #[serde(default)]
    leadership_transfer: bool,
}

/// Asks whether a vote would be granted. Encoded like a vote request, but with a different kind.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct PreVote(pub(crate) RequestVote);

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteAnswer {
    vote: Vote,
    vote_granted: bool,
    last_log_id: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct TransferLeader {
    from_leader: Vote,
    to_node_id: NodeId,
    /// The successor must have replicated the log up to this entry.
    last_log_id: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum TransferRefused {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotFlushed { expected: Option<LogId>, actual: Option<LogId> },
}

/// The final message of a snapshot. The envelope's `state` holds the remaining data.
#[derive(Serialize, Deserialize)]
pub(crate) struct InstallSnapshot {
    pub(crate) vote: Vote,
    pub(crate) meta: SnapshotMeta,
    /// The number of bytes already sent in parts.
    pub(crate) before_bytes: u64,
    /// The total size of the state.
    pub(crate) state_bytes: u64,
    /// The checksum of the whole state.
    pub(crate) state_checksum: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotAnswer {
    /// The receiver's vote.
    pub(crate) vote: Vote,
}

/// One part of a snapshot. The envelope's `state` holds the data.
#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotPart {
    /// The sender's vote, the same as in [`InstallSnapshot`].
    pub(crate) vote: Vote,
    /// The last entry that the snapshot covers.
    pub(crate) upto: Option<LogId>,
    /// The part's offset in the state. Offset 0 discards any previous transfer.
    pub(crate) offset_bytes: u64,
    /// The total size of the state.
    pub(crate) state_bytes: u64,
}

/// The response to a [`SnapshotPart`].
#[derive(Serialize, Deserialize)]
pub(crate) struct PartAnswer {
    /// The number of bytes that the receiver has buffered. If it differs from the number sent, the
    /// transfer restarts.
    pub(crate) held_bytes: u64,
    /// The receiver's vote, if it is newer than the sender's. The sender must then step down.
    #[serde(default)]
    pub(crate) deposed_by: Option<Vote>,
}

impl<C: Serialize + DeserializeOwned> Message for Append<C> {
    const KIND: &'static str = "append";
    type Answer = AppendAnswer;
}
impl Message for RequestVote {
    const KIND: &'static str = "vote";
    type Answer = VoteAnswer;
}
impl Message for PreVote {
    const KIND: &'static str = "pre_vote";
    type Answer = VoteAnswer;
}
impl Message for TransferLeader {
    const KIND: &'static str = "transfer_leader";
    type Answer = Result<(), TransferRefused>;
}
impl Message for InstallSnapshot {
    const KIND: &'static str = "snapshot";
    type Answer = SnapshotAnswer;
}
impl Message for SnapshotPart {
    const KIND: &'static str = "snapshot_part";
    type Answer = PartAnswer;
}
