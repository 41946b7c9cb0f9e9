//! The errors of node operations, and their conversion from openraft's errors.

use std::{collections::BTreeSet, net::SocketAddr, time::Duration};

use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, ForwardReason, ForwardToLeader,
    InitializeError, RaftError,
};

use crate::{Machine, NodeId, types::Types};

/// Why a proposal was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Rejected, because this node is not the leader. Retry on the leader.
    #[error("propose: this node is not the leader; {}", describe_leader(leader.as_ref()))]
    NotLeader {
        /// The leader, if this node knows it.
        leader: Option<(NodeId, SocketAddr)>,
    },
    /// Rejected, because this leader has had no recent contact with a quorum.
    #[error("propose: this leader cannot reach a majority of the voters")]
    NoQuorum,
    /// The command was submitted, and may or may not commit. To be sure, the caller must retry with
    /// a command that the state machine deduplicates.
    #[error("propose: not confirmed within {within:?}, but it may still commit")]
    Unknown { within: Duration },
    /// Rejected, because this node had already stopped.
    #[error("propose: this node has stopped ({reason})")]
    Stopped { reason: String },
    /// This node stopped during the call. The command may have been replicated, and may still
    /// commit.
    #[error("propose: this node stopped during the proposal ({reason}), but it may still commit")]
    StoppedMeanwhile { reason: String },
}

impl ProposeError {
    /// Whether the command may still commit.
    #[must_use]
    pub fn may_still_commit(&self) -> bool {
        match self {
            Self::Unknown { .. } | Self::StoppedMeanwhile { .. } => true,
            Self::NotLeader { .. } | Self::NoQuorum | Self::Stopped { .. } => false,
        }
    }
}

fn describe_leader(leader: Option<&(NodeId, SocketAddr)>) -> String {
    leader.map_or("no leader is known".to_owned(), |(node, address)| {
        format!("the leader is {node} at {address}")
    })
}

/// Why a membership change failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The change was not committed, for one of the reasons that a proposal can fail.
    #[error("change members")]
    Propose(#[from] ProposeError),
    #[error("change members: another change is in progress")]
    InProgress,
    /// The group must keep a voter.
    #[error("change members: no voter would be left")]
    NoVoters,
    /// Only members can be made voters. Add them as learners first.
    #[error("change members: not a member yet: {}", list(nodes))]
    NotMembers { nodes: BTreeSet<NodeId> },
    /// Voters must be removed with `set_voters`, which preserves the quorum.
    #[error("remove learner {node}: it is a voter")]
    IsVoter { node: NodeId },
    /// A new voter did not catch up in time. The membership is unchanged.
    #[error("make {node} a voter: it was still {lag} entries behind after {within:?}")]
    NotCaughtUp {
        node: NodeId,
        /// The number of entries that the node was behind.
        lag: u64,
        within: Duration,
    },
}

fn list(nodes: &BTreeSet<NodeId>) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

/// Why bootstrapping failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This node is in a group already.
    #[error("bootstrap: this node is already in a cluster")]
    Initialised,
    #[error("bootstrap: the list of members does not include this node, {node}")]
    NotAMember { node: NodeId },
    #[error("bootstrap: this node has stopped ({reason})")]
    Stopped { reason: String },
}

/// Why a leadership transfer failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    #[error("hand over leadership: this node is not the leader")]
    NotLeader,
    /// No other voter has responded recently.
    #[error("hand over leadership: no other voter is reachable")]
    NoSuccessor,
    /// The successor did not take over in time.
    #[error("hand over leadership: {to} did not take over within {within:?}")]
    NotTaken {
        /// The chosen successor.
        to: NodeId,
        within: Duration,
    },
    #[error("hand over leadership: this node has stopped ({reason})")]
    Stopped { reason: String },
}

/// The classification of a failed openraft write.
pub(crate) enum WriteError {
    /// Retryable: the leader has no current lease from a quorum.
    NoLease,
    /// Not retryable on this node.
    Propose(ProposeError),
    /// An invalid membership change.
    Change(ChangeError),
}

pub(crate) fn classify_write<M: Machine>(
    me: &NodeId,
    within: Duration,
    error: RaftError<Types<M>, ClientWriteError<Types<M>>>,
) -> WriteError {
    match error {
        RaftError::Fatal(fatal) => {
            WriteError::Propose(ProposeError::StoppedMeanwhile { reason: reason(&fatal) })
        }
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => forwarded(me, forward),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            WriteError::Propose(ProposeError::Unknown { within })
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            WriteError::Change(match error {
                ChangeMembershipError::EmptyMembership(_) => ChangeError::NoVoters,
                ChangeMembershipError::LearnerNotFound(error) => {
                    ChangeError::NotMembers { nodes: BTreeSet::from([error.node_id]) }
                }
                ChangeMembershipError::InProgress(_)
                | ChangeMembershipError::UncommittedLeaderLog(_)
                | ChangeMembershipError::UnsupportedMembershipTransition(_)
                | ChangeMembershipError::NodeMetadataChanged(_) => ChangeError::InProgress,
            })
        }
        // The membership changed concurrently, either before this change or between its two steps.
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => {
            WriteError::Change(ChangeError::InProgress)
        }
    }
}

fn forwarded<M: Machine>(me: &NodeId, forward: ForwardToLeader<Types<M>>) -> WriteError {
    let leader = forward.leader_id.zip(forward.leader_node.map(|info| info.address));
    match forward.reason {
        ForwardReason::LeaseExpired => WriteError::NoLease,
        ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => match leader {
            Some((node, _)) if node == *me => WriteError::NoLease,
            leader => WriteError::Propose(ProposeError::NotLeader { leader }),
        },
    }
}

pub(crate) fn bootstrap<M: Machine>(
    me: &NodeId,
    error: RaftError<Types<M>, InitializeError<Types<M>>>,
) -> BootstrapError {
    match error {
        RaftError::APIError(InitializeError::NotAllowed(_)) => BootstrapError::Initialised,
        RaftError::APIError(InitializeError::NotInMembers(_)) => {
            BootstrapError::NotAMember { node: me.clone() }
        }
        RaftError::Fatal(fatal) => BootstrapError::Stopped { reason: reason(&fatal) },
    }
}

/// Formats a fatal error. openraft's message already includes its sources.
pub(crate) fn reason<M: Machine>(fatal: &Fatal<Types<M>>) -> String {
    fatal.to_string()
}
