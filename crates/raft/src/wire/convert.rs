//! Conversions between openraft's messages and ours.
//!
//! The patterns name every public field, so that a field which openraft adds is a compile error.

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};

use super::{Append, AppendAnswer, RequestVote, TransferLeader, TransferRefused, VoteAnswer};
use crate::{Machine, types::Types};

impl<M: Machine> From<AppendEntriesRequest<Types<M>>> for Append<M::Command> {
    fn from(request: AppendEntriesRequest<Types<M>>) -> Self {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self {
            vote: vote.into(),
            prev_log_id: prev_log_id.map(Into::into),
            entries: entries.into_iter().map(Into::into).collect(),
            leader_commit: leader_commit.map(Into::into),
        }
    }
}

impl<M: Machine> From<Append<M::Command>> for AppendEntriesRequest<Types<M>> {
    fn from(Append { vote, prev_log_id, entries, leader_commit }: Append<M::Command>) -> Self {
        Self {
            vote: vote.into(),
            prev_log_id: prev_log_id.map(Into::into),
            entries: entries.into_iter().map(Into::into).collect(),
            leader_commit: leader_commit.map(Into::into),
        }
    }
}

impl<M: Machine> From<AppendEntriesResponse<Types<M>>> for AppendAnswer {
    fn from(response: AppendEntriesResponse<Types<M>>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::Success,
            AppendEntriesResponse::PartialSuccess(upto) => {
                Self::PartialSuccess(upto.map(Into::into))
            }
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

impl<M: Machine> From<AppendAnswer> for AppendEntriesResponse<Types<M>> {
    fn from(answer: AppendAnswer) -> Self {
        match answer {
            AppendAnswer::Success => Self::Success,
            AppendAnswer::PartialSuccess(upto) => Self::PartialSuccess(upto.map(Into::into)),
            AppendAnswer::Conflict => Self::Conflict,
            AppendAnswer::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

impl<M: Machine> From<VoteRequest<Types<M>>> for RequestVote {
    fn from(VoteRequest { vote, last_log_id, leadership_transfer }: VoteRequest<Types<M>>) -> Self {
        Self { vote: vote.into(), last_log_id: last_log_id.map(Into::into), leadership_transfer }
    }
}

impl<M: Machine> From<RequestVote> for VoteRequest<Types<M>> {
    fn from(RequestVote { vote, last_log_id, leadership_transfer }: RequestVote) -> Self {
        Self { vote: vote.into(), last_log_id: last_log_id.map(Into::into), leadership_transfer }
    }
}

impl<M: Machine> From<VoteResponse<Types<M>>> for VoteAnswer {
    fn from(VoteResponse { vote, vote_granted, last_log_id }: VoteResponse<Types<M>>) -> Self {
        Self { vote: vote.into(), vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl<M: Machine> From<VoteAnswer> for VoteResponse<Types<M>> {
    fn from(VoteAnswer { vote, vote_granted, last_log_id }: VoteAnswer) -> Self {
        Self { vote: vote.into(), vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl<M: Machine> From<TransferLeaderRequest<Types<M>>> for TransferLeader {
    fn from(request: TransferLeaderRequest<Types<M>>) -> Self {
        Self {
            from_leader: request.from_leader().clone().into(),
            to_node_id: request.to_node_id().clone(),
            last_log_id: request.last_log_id().cloned().map(Into::into),
        }
    }
}

impl<M: Machine> From<TransferLeader> for TransferLeaderRequest<Types<M>> {
    fn from(TransferLeader { from_leader, to_node_id, last_log_id }: TransferLeader) -> Self {
        Self::new(from_leader.into(), to_node_id, last_log_id.map(Into::into))
    }
}

impl<M: Machine> From<TransferLeaderError<Types<M>>> for TransferRefused {
    fn from(error: TransferLeaderError<Types<M>>) -> Self {
        match error {
            TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferLeaderError::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }
    }
}

impl<M: Machine> From<TransferRefused> for TransferLeaderError<Types<M>> {
    fn from(refused: TransferRefused) -> Self {
        match refused {
            TransferRefused::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferRefused::LogNotFlushed { expected, actual } => Self::LogNotFlushed {
                expected: expected.map(Into::into),
                actual: actual.map(Into::into),
            },
        }
    }
}
