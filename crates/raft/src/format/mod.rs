//! The JSON format of votes, log entries and snapshot metadata, on disk and between peers.
//!
//! Guarantees: these bytes do not depend on the version of openraft. Released agents send and store
//! them, so the names and the order of fields must not change. `golden/` has a sample of each.

#[cfg(test)]
pub(crate) mod golden;

use std::collections::{BTreeMap, BTreeSet};

use openraft::{AppData, EntryPayload, impls::leader_id_adv};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    NodeId,
    types::{NodeInfo, Proposal},
};

// The aliases in `types` are associated types that depend on the machine, so an `impl` header
// cannot use them.
type RaftLeaderId = leader_id_adv::LeaderId<u64, NodeId>;
type RaftVote = openraft::impls::Vote<RaftLeaderId>;
type RaftLogId = openraft::LogId<RaftLeaderId>;
type RaftMembership = openraft::Membership<NodeId, NodeInfo>;
type RaftEntry<C> = openraft::Entry<RaftLeaderId, EntryPayload<Proposal<C>, NodeId, NodeInfo>>;
type RaftSnapshotMeta = openraft::SnapshotMeta<RaftLeaderId, NodeId, NodeInfo>;

/// An openraft type that the store writes to disk.
pub(crate) trait Stored: Sized {
    type Format: Serialize + DeserializeOwned + From<Self> + Into<Self>;
}

impl Stored for RaftVote {
    type Format = Vote;
}
impl Stored for RaftLogId {
    type Format = LogId;
}
impl Stored for RaftSnapshotMeta {
    type Format = SnapshotMeta;
}
impl<C: Serialize + DeserializeOwned> Stored for RaftEntry<C>
where
    Proposal<C>: AppData,
{
    type Format = Entry<C>;
}

#[derive(Serialize, Deserialize)]
struct LeaderId {
    term: u64,
    node_id: NodeId,
}

impl From<RaftLeaderId> for LeaderId {
    fn from(RaftLeaderId { term, node_id }: RaftLeaderId) -> Self {
        Self { term, node_id }
    }
}

impl From<LeaderId> for RaftLeaderId {
    fn from(LeaderId { term, node_id }: LeaderId) -> Self {
        Self { term, node_id }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Vote {
    leader_id: LeaderId,
    /// A quorum has granted the vote.
    committed: bool,
}

impl From<RaftVote> for Vote {
    fn from(RaftVote { leader_id, committed }: RaftVote) -> Self {
        Self { leader_id: leader_id.into(), committed }
    }
}

impl From<Vote> for RaftVote {
    fn from(Vote { leader_id, committed }: Vote) -> Self {
        Self { leader_id: leader_id.into(), committed }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogId {
    leader_id: LeaderId,
    index: u64,
}

impl From<RaftLogId> for LogId {
    fn from(id: RaftLogId) -> Self {
        Self { leader_id: id.committed_leader_id().clone().into(), index: id.index() }
    }
}

impl From<LogId> for RaftLogId {
    fn from(LogId { leader_id, index }: LogId) -> Self {
        Self::new(leader_id.into(), index)
    }
}

/// A log entry with commands of type `C`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry<C> {
    log_id: LogId,
    payload: Payload<C>,
}

#[derive(Serialize, Deserialize)]
enum Payload<C> {
    Blank,
    Normal(C),
    Membership(Membership),
}

impl<C> From<RaftEntry<C>> for Entry<C>
where
    Proposal<C>: AppData,
{
    fn from(RaftEntry { log_id, payload }: RaftEntry<C>) -> Self {
        let payload = match payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(Proposal(command)) => Payload::Normal(command),
            EntryPayload::Membership(membership) => Payload::Membership(Membership(membership)),
        };
        Self { log_id: log_id.into(), payload }
    }
}

impl<C> From<Entry<C>> for RaftEntry<C>
where
    Proposal<C>: AppData,
{
    fn from(Entry { log_id, payload }: Entry<C>) -> Self {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(command) => EntryPayload::Normal(Proposal(command)),
            Payload::Membership(Membership(membership)) => EntryPayload::Membership(membership),
        };
        Self { log_id: log_id.into(), payload }
    }
}

/// A membership that is converted during deserialization, so that an invalid one is a parse error.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "MembershipFields", into = "MembershipFields")]
struct Membership(RaftMembership);

#[derive(Serialize, Deserialize)]
struct MembershipFields {
    /// The voter sets. There are two during joint consensus.
    configs: Vec<BTreeSet<NodeId>>,
    /// Voters and learners.
    nodes: BTreeMap<NodeId, NodeInfo>,
}

impl From<Membership> for MembershipFields {
    fn from(Membership(membership): Membership) -> Self {
        let nodes = membership.nodes().map(|(node, info)| (node.clone(), info.clone())).collect();
        Self { configs: membership.get_joint_config().clone(), nodes }
    }
}

impl TryFrom<MembershipFields> for Membership {
    type Error = String;

    fn try_from(MembershipFields { configs, nodes }: MembershipFields) -> Result<Self, String> {
        RaftMembership::new(configs, nodes)
            .map(Self)
            .map_err(|error| format!("invalid membership: {error}"))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    last_log_id: Option<LogId>,
    last_membership: StoredMembership,
    /// Always empty. Kept for compatibility with released agents, which write this field.
    #[serde(default)]
    snapshot_id: String,
}

#[derive(Serialize, Deserialize)]
struct StoredMembership {
    log_id: Option<LogId>,
    membership: Membership,
}

impl From<RaftSnapshotMeta> for SnapshotMeta {
    fn from(RaftSnapshotMeta { last_log_id, last_membership }: RaftSnapshotMeta) -> Self {
        let last_membership = StoredMembership {
            log_id: last_membership.log_id().clone().map(Into::into),
            membership: Membership(last_membership.membership().clone()),
        };
        Self {
            last_log_id: last_log_id.map(Into::into),
            last_membership,
            snapshot_id: String::new(),
        }
    }
}

impl From<SnapshotMeta> for RaftSnapshotMeta {
    fn from(meta: SnapshotMeta) -> Self {
        let StoredMembership { log_id, membership: Membership(membership) } = meta.last_membership;
        Self {
            last_log_id: meta.last_log_id.map(Into::into),
            last_membership: openraft::StoredMembership::new(log_id.map(Into::into), membership),
        }
    }
}
