//! Checks every request and response against the golden file.

use std::fmt::Debug;

use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, TransferLeaderError, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};

use super::*;
use crate::{
    format::golden::{Golden, candidate_vote, entries, leader_vote, log_id, node, snapshot_meta},
    testing::{Tally, TallyCommand},
    types::Types,
};

type Raft = Types<Tally>;

/// Asserts that `message` serializes to `golden`, and returns the parsed value.
fn assert_serializes<W: Serialize + DeserializeOwned>(golden: &str, message: &W) -> W {
    assert_eq!(serde_json::to_string(message).unwrap(), golden);
    let parsed = serde_json::from_str(golden).unwrap();
    assert_eq!(serde_json::to_string(&parsed).unwrap(), golden);
    parsed
}

/// Asserts that openraft's `value` converts to `golden` and back.
fn assert_converts<W, T>(golden: &str, value: T)
where
    W: Serialize + DeserializeOwned + From<T> + Into<T>,
    T: Clone + Debug + Serialize,
{
    assert_eq!(serde_json::to_string(&value).unwrap(), golden, "openraft's own serialisation");
    // Not all of openraft's messages implement `PartialEq`.
    let expected = format!("{value:?}");
    let received: T = assert_serializes(golden, &W::from(value)).into();
    assert_eq!(format!("{received:?}"), expected);
}

#[test]
fn messages_match_the_golden_file() {
    let mut golden = Golden::wire();
    assert_append_messages(&mut golden);
    assert_vote_messages(&mut golden);
    assert_transfer_messages(&mut golden);
    assert_snapshot_messages(&mut golden);
    golden.assert_all_taken();
}

#[test]
fn message_kind_names_are_stable() {
    assert_eq!(
        [Append::<TallyCommand>::KIND, RequestVote::KIND, PreVote::KIND],
        ["append", "vote", "pre_vote"]
    );
    assert_eq!(
        [TransferLeader::KIND, InstallSnapshot::KIND, SnapshotPart::KIND],
        ["transfer_leader", "snapshot", "snapshot_part"]
    );
}

fn append() -> AppendEntriesRequest<Raft> {
    let prev_log_id = Some(log_id(6));
    let leader_commit = Some(log_id(5));
    AppendEntriesRequest {
        vote: leader_vote(),
        prev_log_id,
        entries: entries().into(),
        leader_commit,
    }
}

fn heartbeat() -> AppendEntriesRequest<Raft> {
    AppendEntriesRequest {
        vote: leader_vote(),
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

fn assert_append_messages(golden: &mut Golden) {
    assert_converts::<Append<TallyCommand>, _>(golden.take("append"), append());
    assert_converts::<Append<TallyCommand>, _>(golden.take("append.heartbeat"), heartbeat());
    for (name, answer) in [
        ("append.success", AppendEntriesResponse::<Raft>::Success),
        ("append.partial", AppendEntriesResponse::PartialSuccess(Some(log_id(8)))),
        ("append.partial_none", AppendEntriesResponse::PartialSuccess(None)),
        ("append.conflict", AppendEntriesResponse::Conflict),
        ("append.higher_vote", AppendEntriesResponse::HigherVote(candidate_vote())),
    ] {
        assert_converts::<AppendAnswer, _>(golden.take(name), answer);
    }
}

fn assert_vote_messages(golden: &mut Golden) {
    let ordinary = VoteRequest::<Raft>::new(candidate_vote(), Some(log_id(9)));
    let transfer = VoteRequest { leadership_transfer: true, ..ordinary.clone() };
    assert_converts::<RequestVote, _>(golden.take("vote"), ordinary);
    assert_converts::<RequestVote, _>(golden.take("vote.transfer"), transfer);
    assert_serializes(
        golden.take("pre_vote"),
        &PreVote(VoteRequest::<Raft>::new(candidate_vote(), None).into()),
    );
    let granted = VoteResponse::<Raft>::new(candidate_vote(), Some(log_id(8)), true);
    assert_converts::<VoteAnswer, _>(golden.take("vote.granted"), granted);
    let refused = VoteResponse::<Raft>::new(leader_vote(), None, false);
    assert_converts::<VoteAnswer, _>(golden.take("vote.refused"), refused);
}

fn assert_transfer_messages(golden: &mut Golden) {
    type Answer = <TransferLeader as Message>::Answer;
    let request = TransferLeaderRequest::<Raft>::new(leader_vote(), node("b"), Some(log_id(9)));
    assert_converts::<TransferLeader, _>(golden.take("transfer_leader"), request);
    let changed =
        TransferLeaderError::VoteChanged { expected: leader_vote(), actual: candidate_vote() };
    let behind =
        TransferLeaderError::<Raft>::LogNotFlushed { expected: Some(log_id(9)), actual: None };
    for (name, response) in [
        ("transfer_leader.accepted", Ok(())),
        ("transfer_leader.vote_changed", Err(changed)),
        ("transfer_leader.log_not_flushed", Err(behind)),
    ] {
        let answer: Answer = response.clone().map_err(Into::into);
        assert_eq!(assert_serializes(golden.take(name), &answer).map_err(Into::into), response);
    }
}

fn assert_snapshot_messages(golden: &mut Golden) {
    let install = InstallSnapshot {
        vote: leader_vote().into(),
        meta: snapshot_meta().into(),
        before_bytes: 4,
        state_bytes: 6,
        state_checksum: "0123456789abcdef".to_owned(),
    };
    assert_serializes(golden.take("snapshot"), &install);
    assert_serializes(
        golden.take("snapshot.answer"),
        &SnapshotAnswer { vote: leader_vote().into() },
    );
    let vote = leader_vote().into();
    let upto = Some(log_id(12).into());
    assert_serializes(
        golden.take("snapshot_part"),
        &SnapshotPart { vote, upto, offset_bytes: 2, state_bytes: 6 },
    );
    assert_serializes(
        golden.take("snapshot_part.taken"),
        &PartAnswer { held_bytes: 4, deposed_by: None },
    );
    let deposed = PartAnswer { held_bytes: 0, deposed_by: Some(candidate_vote().into()) };
    assert_serializes(golden.take("snapshot_part.deposed"), &deposed);
}
