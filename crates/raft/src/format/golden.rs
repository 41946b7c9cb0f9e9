//! Golden files, and the values that they were recorded from.
//!
//! The files were generated with openraft 0.10.0-alpha.37, whose serialisation the releases 3e30d76
//! and bce44f1 send and store. Each line has a name and a JSON value. Never change a line.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, Membership};

use crate::{
    NodeId,
    testing::{Tally, TallyCommand},
    types::{Entry, LogId, NodeInfo, Proposal, SnapshotMeta, StoredMembership, Vote},
};

/// The lines of a golden file that have not been checked yet.
pub(crate) struct Golden(BTreeMap<&'static str, &'static str>);

impl Golden {
    pub(crate) fn disk() -> Self {
        Self::parse(include_str!("golden/disk.txt"))
    }

    pub(crate) fn wire() -> Self {
        Self::parse(include_str!("golden/wire.txt"))
    }

    fn parse(file: &'static str) -> Self {
        Self(file.lines().map(|line| line.split_once(' ').unwrap()).collect())
    }

    pub(crate) fn take(&mut self, name: &str) -> &'static str {
        self.0.remove(name).unwrap_or_else(|| panic!("the golden file has no line {name}"))
    }

    pub(crate) fn assert_all_taken(self) {
        assert!(self.0.is_empty(), "not tested: {:?}", self.0.keys());
    }
}

pub(crate) fn node(name: &str) -> NodeId {
    name.parse().unwrap()
}

pub(crate) fn leader_vote() -> Vote<Tally> {
    Vote::<Tally>::new_committed(3, node("a"))
}

pub(crate) fn candidate_vote() -> Vote<Tally> {
    Vote::<Tally>::new(4, node("b"))
}

pub(crate) fn log_id(index: u64) -> LogId<Tally> {
    LogId::<Tally>::new(leader_vote().leader_id, index)
}

/// A change of voters from a and b to b and c, with d as a learner.
fn joint_membership() -> Membership<NodeId, NodeInfo> {
    let voters = [["a", "b"], ["b", "c"]].map(|set| BTreeSet::from(set.map(node)));
    let nodes =
        [("a", "127.0.0.1:1"), ("b", "127.0.0.2:2"), ("c", "[::1]:3"), ("d", "127.0.0.4:4")];
    let nodes =
        nodes.map(|(name, address)| (node(name), NodeInfo { address: address.parse().unwrap() }));
    Membership::new(voters.into(), BTreeMap::from(nodes)).unwrap()
}

/// One entry of each kind, at the indexes 7 to 9.
pub(crate) fn entries() -> [Entry<Tally>; 3] {
    [
        (7, EntryPayload::Blank),
        (8, EntryPayload::Normal(Proposal(TallyCommand::Add(5)))),
        (9, EntryPayload::Membership(joint_membership())),
    ]
    .map(|(index, payload)| Entry::<Tally> { log_id: log_id(index), payload })
}

pub(crate) fn snapshot_meta() -> SnapshotMeta<Tally> {
    let last_membership = StoredMembership::<Tally>::new(Some(log_id(9)), joint_membership());
    SnapshotMeta::<Tally> { last_log_id: Some(log_id(12)), last_membership }
}
