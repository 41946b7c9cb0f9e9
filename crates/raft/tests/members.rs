//! Membership changes, leadership transfer and address changes.

use std::time::Duration;

use crate::common::{CALL_TIMEOUT, Group, TallyCommand, WAIT_TIMEOUT, id, ids};
use raft::{ChangeError, Compaction, OpenError, Options, ProposeError, Role, TransferError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_may_exceed_default_message_size() {
    let mut group = Group::new();
    group.compaction = Compaction { every: 40, keep: 5 };
    group.bootstrap(["a"]).await;
    let leader = group.leader().await;
    for _ in 0..6 {
        group.commit(TallyCommand::AddNote("x".repeat(1 << 20))).await;
    }
    for _ in 0..60 {
        group.commit(TallyCommand::Add(1)).await;
    }
    let status = group
        .wait_for_status(&leader, "has purged its log", |status| {
            status.purged > Some(model::Revision(20))
        })
        .await;
    assert!(status.snapshot >= status.purged);

    group.start("b").await;
    let address = group.host("b").address;
    group.host("a").node.add_learner(id("b"), address, CALL_TIMEOUT).await.unwrap();
    let revision = group.commit(TallyCommand::Add(40)).await;
    let state = group.wait_for_convergence(revision).await;
    assert_eq!((state.sum, state.notes.len()), (100, 6));
    let status = group
        .wait_for_status(&id("b"), "is a learner", |status| status.learners.contains_key(&id("b")))
        .await;
    assert_eq!(status.role, Role::Learner);
    assert!(status.purged.is_some(), "learner should receive a snapshot");

    group.kill(&id("b")).await;
    group.start("b").await;
    let revision = group.commit(TallyCommand::Add(900)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_may_exceed_maximum_message_size() {
    let mut group = Group::new();
    group.compaction = Compaction { every: 75, keep: 2 };
    // A debug build parses a snapshot of this size slowly.
    group.timers.snapshot = WAIT_TIMEOUT * 4;
    group.bootstrap(["a"]).await;
    let leader = group.leader().await;
    for _ in 0..66 {
        group.commit(TallyCommand::AddNote("x".repeat(1 << 20))).await;
    }
    for _ in 0..24 {
        group.commit(TallyCommand::Add(1)).await;
    }
    let purged = |status: &raft::RaftStatus| status.purged > Some(model::Revision(60));
    group.wait_for_status(&leader, "has purged its log", purged).await;
    group.start("b").await;
    let address = group.host("b").address;
    group.host("a").node.add_learner(id("b"), address, CALL_TIMEOUT).await.unwrap();
    let revision = group.commit(TallyCommand::Add(80)).await;
    let state = group.wait_for_convergence(revision).await;
    assert_eq!((state.sum, state.notes.len()), (104, 66));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_state_gets_fewer_snapshots() {
    let mut group = Group::new();
    group.compaction = Compaction { every: 10, keep: 0 };
    group.bootstrap(["a"]).await;
    let leader = group.leader().await;
    group.commit(TallyCommand::AddNote("x".repeat(100 * 4096))).await;

    let mut purge_marks = std::collections::BTreeSet::new();
    for _ in 0..150 {
        group.commit(TallyCommand::Add(1)).await;
        purge_marks.extend(group.host("a").node.status().borrow().purged);
    }
    assert!(purge_marks.len() <= 2, "{purge_marks:?}");
    let purged = |status: &raft::RaftStatus| status.purged > Some(model::Revision(100));
    group.wait_for_status(&leader, "has taken its second snapshot", purged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_keeps_working_after_voter_replacement() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let leader = group.leader().await;
    let removed = group.hosts.keys().find(|name| **name != leader).unwrap().clone();
    let mut voters = ids(["a", "b", "c", "d"]);
    voters.remove(&removed);

    let node = group.hosts[&leader].node.clone();
    let refused = node.set_voters(voters.clone(), CALL_TIMEOUT).await.unwrap_err();
    assert_eq!(refused, ChangeError::NotMembers { nodes: ids(["d"]) });
    assert_eq!(node.set_voters(ids([]), CALL_TIMEOUT).await, Err(ChangeError::NoVoters));
    assert_eq!(
        node.remove_learner(removed.clone(), CALL_TIMEOUT).await,
        Err(ChangeError::IsVoter { node: removed.clone() })
    );

    group.start("d").await;
    node.add_learner(id("d"), group.host("d").address, CALL_TIMEOUT).await.unwrap();
    node.set_voters(voters.clone(), CALL_TIMEOUT).await.unwrap();
    let settled =
        |status: &raft::RaftStatus| !status.changing && status.voters.keys().eq(voters.iter());
    group.wait_for_status(&leader, "has the new voters", settled).await;

    group.kill(&removed).await;
    let revision = group.commit(TallyCommand::Add(10)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 11);
    let status = group
        .wait_for_status(&id("d"), "votes", |status| status.voters.contains_key(&id("d")))
        .await;
    assert_eq!(status.address(&removed), None);

    // Cut off an old voter, so that the quorum depends on the new one.
    let leader = group.leader().await;
    let other = voters.iter().find(|name| **name != leader && **name != id("d")).unwrap();
    group.network.cut(other);
    group.commit(TallyCommand::Add(100)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_learner_is_removable_but_not_promoted() {
    let group = Group::bootstrapped(["a"]).await;
    let leader = group.leader().await;
    let node = &group.hosts[&leader].node;
    node.add_learner(id("ghost"), "127.0.0.1:9".parse().unwrap(), CALL_TIMEOUT).await.unwrap();
    let within = Duration::from_millis(300);
    let refused = node.set_voters(ids(["a", "ghost"]), within).await.unwrap_err();
    assert!(
        matches!(refused, ChangeError::NotCaughtUp { node, lag: 1.., .. } if node == id("ghost"))
    );
    assert_eq!(node.status().borrow().voters.len(), 1);
    node.remove_learner(id("ghost"), CALL_TIMEOUT).await.unwrap();
    group
        .wait_for_status(&leader, "has forgotten the learner", |status| {
            status.learners.is_empty() && !status.changing
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_handed_over_on_request() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let old = group.leader().await;
    let has_contact =
        |status: &raft::RaftStatus| status.peers.values().all(|peer| peer.last_contact.is_some());
    group.wait_for_status(&old, "has contact with all peers", has_contact).await;
    let new = group.hosts[&old].node.transfer_leadership(CALL_TIMEOUT).await.unwrap();
    assert_ne!(new, old);
    assert_eq!(group.leader().await, new);

    let refused =
        group.hosts[&old].node.propose(TallyCommand::Add(1), CALL_TIMEOUT).await.unwrap_err();
    assert!(
        matches!(refused, ProposeError::NotLeader { leader: Some((leader, _)) } if leader == new)
    );
    let refused = group.hosts[&old]
        .node
        .add_learner(id("d"), "127.0.0.1:9".parse().unwrap(), CALL_TIMEOUT)
        .await;
    assert!(matches!(refused, Err(ChangeError::Propose(ProposeError::NotLeader { .. }))));
    assert_eq!(
        group.hosts[&old].node.transfer_leadership(CALL_TIMEOUT).await,
        Err(TransferError::NotLeader)
    );
    let revision = group.commit(TallyCommand::Add(10)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_cannot_transfer_leadership() {
    let group = Group::bootstrapped(["a"]).await;
    let leader = group.leader().await;
    assert_eq!(
        group.hosts[&leader].node.transfer_leadership(CALL_TIMEOUT).await,
        Err(TransferError::NoSuccessor)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_transfers_leadership_and_unlocks_file() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    let revision = group.commit(TallyCommand::Add(1)).await;
    group.wait_for_convergence(revision).await;
    let old = group.leader().await;
    let has_contact =
        |status: &raft::RaftStatus| status.peers.values().all(|peer| peer.last_contact.is_some());
    group.wait_for_status(&old, "has contact with all peers", has_contact).await;

    let node = group.hosts[&old].node.clone();
    node.shutdown().await;
    let successor = node.status().borrow().leader.clone();
    assert!(
        successor.is_some_and(|successor| successor != old),
        "shutdown should transfer leadership"
    );
    group
        .wait_for_status(&old, "has stopped", |status| {
            status.role == Role::Stopped && status.failure.is_none()
        })
        .await;
    let refused = node.propose(TallyCommand::Add(1), CALL_TIMEOUT).await.unwrap_err();
    assert!(matches!(refused, ProposeError::Stopped { .. }));
    node.shutdown().await;

    // The file lock is released even though a handle to the stopped node still exists.
    group.kill(&old).await;
    group.start(old.as_str()).await;
    let revision = group.commit(TallyCommand::Add(10)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 11);
    drop(node);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn add_learner_updates_existing_member_address() {
    let mut group = Group::new();
    let direct_options = |group: &Group, name: &str| {
        let options = group.options(name);
        Options { dial: raft::plaintext(), ..options }
    };
    for name in ["a", "b", "c"] {
        let options = direct_options(&group, name);
        group.start_with(options).await;
    }
    let members = group.hosts.iter().map(|(node, host)| (node.clone(), host.address)).collect();
    group.host("a").node.bootstrap(members).await.unwrap();
    group.commit(TallyCommand::Add(1)).await;
    let leader = group.leader().await;
    let moved = group.hosts.keys().find(|name| **name != leader).unwrap().clone();

    let before = group.hosts[&moved].address;
    group.kill(&moved).await;
    let options = direct_options(&group, moved.as_str());
    group.start_with(options).await;
    let after = group.hosts[&moved].address;
    assert_ne!(before, after);
    group.hosts[&leader].node.add_learner(moved.clone(), after, CALL_TIMEOUT).await.unwrap();
    let revision = group.commit(TallyCommand::Add(10)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 11);
    let status = group
        .wait_for_status(&moved, "knows its address", |status| {
            status.address(&moved) == Some(after)
        })
        .await;
    assert!(status.voters.contains_key(&moved), "moved node should remain a voter");
}

#[tokio::test]
async fn contradicting_timers_are_refused() {
    let group = Group::new();
    let mut options = group.options("a");
    options.timers.heartbeat = options.timers.election_min * 2;
    let refused = raft::Node::<crate::common::Tally>::open(options).await;
    assert!(matches!(refused, Err(OpenError::Timers { node, .. }) if node == id("a")));
}
