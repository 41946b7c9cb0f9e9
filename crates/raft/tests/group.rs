//! A group of three: elections, proposals, crashes and partitions.

use std::{collections::BTreeMap, time::Duration};

use crate::common::{CALL_TIMEOUT, Group, TallyCommand, WAIT_TIMEOUT, id, wait_for};
use raft::{BootstrapError, ProposeError, Role, Timers};
use tokio::time::Instant;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_know_the_elected_leader() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    let leader = group.leader().await;
    let revision = group.commit(TallyCommand::Add(2)).await;
    let later = group.commit(TallyCommand::Add(3)).await;
    assert!(revision < later);
    assert_eq!(group.wait_for_convergence(later).await.sum, 5);

    for name in group.hosts.keys().filter(|name| **name != leader) {
        let status = group
            .wait_for_status(name, "knows its leader", |status| {
                status.leader.as_ref() == Some(&leader)
            })
            .await;
        assert_eq!(status.role, Role::Follower);
        assert_eq!(status.voters.len(), 3);
        assert!(status.peers.is_empty());
        let follower = &group.hosts[name].node;
        assert!(!follower.confirm_leader(CALL_TIMEOUT).await);
        let error = follower.propose(TallyCommand::Add(1), CALL_TIMEOUT).await.unwrap_err();
        let expected = Some((leader.clone(), group.hosts[&leader].address));
        assert_eq!(error, ProposeError::NotLeader { leader: expected });
    }
    let caught_up = |status: &raft::RaftStatus| {
        status.peers.len() == 2 && status.peers.values().all(|peer| peer.lag == 0)
    };
    let status = group.wait_for_status(&leader, "sees both others caught up", caught_up).await;
    assert!(status.peers.values().all(|peer| peer.last_contact.is_some()));
    assert!(status.quorum_contact.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bootstrap_works_once_and_requires_membership() {
    let mut group = Group::new();
    group.start("a").await;
    let host = group.host("a");
    assert!(!host.node.is_initialised().await.unwrap());
    assert_eq!(host.node.status().borrow().role, Role::Learner);
    let error = host.node.propose(TallyCommand::Add(1), CALL_TIMEOUT).await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader { leader: None });

    let others = BTreeMap::from([(id("b"), host.address)]);
    assert_eq!(
        host.node.bootstrap(others).await,
        Err(BootstrapError::NotAMember { node: id("a") })
    );
    let alone = BTreeMap::from([(id("a"), host.address)]);
    host.node.bootstrap(alone.clone()).await.unwrap();
    assert_eq!(host.node.bootstrap(alone).await, Err(BootstrapError::Initialised));
    assert!(host.node.is_initialised().await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_keeps_state_across_restarts() {
    let mut group = Group::bootstrapped(["a"]).await;
    for round in 1..=3 {
        let revision = group.commit(TallyCommand::Add(1)).await;
        assert_eq!(group.wait_for_convergence(revision).await.sum, round);
        group.kill(&id("a")).await;
        group.start("a").await;
        assert!(group.host("a").node.is_initialised().await.unwrap());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_survives_leader_crash_and_restart() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let old = group.leader().await;
    let term = group.hosts[&old].node.status().borrow().term;
    group.kill(&old).await;

    let new = group.leader().await;
    assert_ne!(new, old);
    assert!(group.hosts[&new].node.status().borrow().term > term);
    let revision = group.commit(TallyCommand::Add(10)).await;
    group.start(old.as_str()).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 11);
    let revision = group.commit(TallyCommand::Add(100)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 111);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commits_survive_crash_of_all_nodes() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    for _ in 0..20 {
        group.commit(TallyCommand::Add(1)).await;
    }
    for name in ["a", "b", "c"] {
        group.kill(&id(name)).await;
    }
    for name in ["a", "b", "c"] {
        group.start(name).await;
    }
    let revision = group.commit(TallyCommand::Add(1)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 21);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_leader_reports_no_quorum() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let old = group.leader().await;
    group.network.cut(&old);

    let within = Duration::from_millis(300);
    let slack = Duration::from_secs(2);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: {old} did not notice that it was cut off"
        );
        let started = Instant::now();
        let error =
            group.hosts[&old].node.propose(TallyCommand::Add(1000), within).await.unwrap_err();
        assert!(
            started.elapsed() < within + slack,
            "deadline has elapsed: an answer took {:?}",
            started.elapsed()
        );
        match error {
            ProposeError::NoQuorum => break,
            ProposeError::Unknown { .. } => {}
            other => panic!("{other}"),
        }
    }
    let started = Instant::now();
    assert!(!group.hosts[&old].node.confirm_leader(within).await);
    assert!(started.elapsed() < within + slack, "deadline has elapsed");

    let new = group.leader().await;
    assert_ne!(new, old);
    let revision = group.commit(TallyCommand::Add(10)).await;
    group.network.heal(&old);
    group
        .wait_for_status(&old, "follows the new leader", |status| {
            status.leader.as_ref() == Some(&new)
        })
        .await;
    assert_eq!(
        group.wait_for_convergence(revision).await.sum,
        11,
        "uncommitted entries are discarded"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_blocked_inbound_is_replaced() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let old = group.leader().await;
    group.network.block_inbound(&old);
    // The leader accepts these proposals and keeps resending them, because it receives no
    // acknowledgements.
    let node = &group.hosts[&old].node;
    for _ in 0..20 {
        let error =
            node.propose(TallyCommand::Add(10), Duration::from_millis(1)).await.unwrap_err();
        assert_eq!(error, ProposeError::Unknown { within: Duration::from_millis(1) });
    }
    let new = group.leader().await;
    assert_ne!(new, old);
    let revision = group.commit(TallyCommand::Add(1000)).await;
    group.network.unblock_inbound(&old);
    group
        .wait_for_status(&old, "follows the new leader", |status| {
            status.leader.as_ref() == Some(&new)
        })
        .await;
    let sum = group.wait_for_convergence(revision).await.sum;
    assert!((1001..=1201).contains(&sum), "{sum}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn halt_leaves_pending_proposal_undecided() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    let newest = group.commit(TallyCommand::Add(1)).await;
    let old = group.leader().await;
    group.network.block_inbound(&old);
    let node = group.hosts[&old].node.clone();
    let proposal =
        tokio::spawn(async move { node.propose(TallyCommand::Add(10), WAIT_TIMEOUT).await });
    group
        .wait_for_status(&old, "has appended the entry", |status| status.last_log > Some(newest))
        .await;
    group.hosts[&old].node.halt().await;
    let error = proposal.await.unwrap().unwrap_err();
    assert!(
        matches!(error, ProposeError::StoppedMeanwhile { .. }) && error.may_still_commit(),
        "{error}"
    );
    // The followers may still commit the first proposal, but a new one is definitely rejected.
    let late =
        group.hosts[&old].node.propose(TallyCommand::Add(100), WAIT_TIMEOUT).await.unwrap_err();
    assert!(matches!(late, ProposeError::Stopped { .. }) && !late.may_still_commit(), "{late}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_follower_does_not_unseat_leader() {
    let mut group = Group::new();
    group.timers = Timers::default();
    group.bootstrap(["a", "b", "c"]).await;
    let leader = group.leader().await;
    let isolated = group.hosts.keys().find(|name| **name != leader).unwrap().clone();
    let term = group.hosts[&leader].node.status().borrow().term;
    // Wait for the first contact, from which the follower's silence is measured.
    let has_contact = |status: &raft::RaftStatus| status.peers[&isolated].last_contact.is_some();
    group.wait_for_status(&leader, "has contact with the follower", has_contact).await;

    group.network.cut(&isolated);
    // Long enough for the follower to attempt several elections, each of which pre-vote must stop.
    let partition_duration = group.timers.election_max * 3;
    let silent = |status: &raft::RaftStatus| {
        status.peers[&isolated].last_contact.is_some_and(|at| at.elapsed() > partition_duration)
    };
    group.wait_for_status(&leader, "has lost contact with the follower", silent).await;
    let revision = group.commit(TallyCommand::Add(1)).await;
    group.network.heal(&isolated);
    group.wait_for_convergence(revision).await;

    assert_eq!(group.leader().await, leader);
    assert_eq!(group.hosts[&isolated].node.status().borrow().term, term);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_apply_in_one_order() {
    let group = Group::bootstrapped(["a", "b", "c"]).await;
    let leader = group.leader().await;
    let proposals: Vec<_> = (0..200)
        .map(|_| {
            let node = group.hosts[&leader].node.clone();
            tokio::spawn(
                async move { node.propose(TallyCommand::Add(1), WAIT_TIMEOUT).await.unwrap() },
            )
        })
        .collect();
    let mut answers = Vec::new();
    for proposal in proposals {
        answers.push(proposal.await.unwrap());
    }
    answers.sort();
    assert_eq!(
        answers.iter().map(|(_, sum)| *sum).collect::<Vec<_>>(),
        (1..=200).collect::<Vec<_>>()
    );
    let last = answers.last().unwrap().0;
    assert_eq!(group.wait_for_convergence(last).await.applied, 200);
    wait_for(group.hosts[&leader].node.status(), "the status catches up", |status| {
        status.last_applied >= Some(last)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_losing_unflushed_entries_loses_no_commit() {
    let mut group = Group::new();
    // Use long election timeouts, so that the leader restarts before another is elected.
    group.timers.election_min = Duration::from_secs(3);
    group.timers.election_max = Duration::from_secs(6);
    group.bootstrap(["a", "b", "c"]).await;
    let revision = group.commit(TallyCommand::Add(1)).await;
    group.wait_for_convergence(revision).await;
    let leader = group.leader().await;
    let file = group.dir(leader.as_str()).join("raft.redb");
    let flushed = std::fs::read(&file).unwrap();
    for amount in [10, 100, 1000] {
        let revision = group.commit(TallyCommand::Add(amount)).await;
        group.wait_for_convergence(revision).await;
    }
    // Roll back the leader's file, as if only the followers had flushed the last three entries.
    group.kill(&leader).await;
    std::fs::write(&file, flushed).unwrap();
    group.start(leader.as_str()).await;
    for _ in 0..4 {
        group.commit(TallyCommand::Add(10000)).await;
    }
    let revision = group.commit(TallyCommand::Add(10000)).await;
    assert_eq!(
        group.wait_for_convergence(revision).await.sum,
        51111,
        "every node has all acknowledged entries"
    );
}
