//! A node's detection of whether it is still an active member.

use crate::common::{CALL_TIMEOUT, Group, TallyCommand, WAIT_TIMEOUT, id, ids};
use raft::NodeId;
use tokio::time::{Instant, sleep};

/// Waits until exactly the nodes in `expected` report that they are active members.
async fn wait_for_active(group: &Group, description: &str, expected: &[&NodeId]) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let active: Vec<&NodeId> = group
            .hosts
            .iter()
            .filter(|(_, host)| host.node.is_active_member())
            .map(|(name, _)| name)
            .collect();
        if active == expected {
            return;
        }
        assert!(
            Instant::now() < deadline,
            "deadline has elapsed: not within {WAIT_TIMEOUT:?}: {description}; active: {active:?}"
        );
        sleep(group.timers.heartbeat).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_voter_detects_its_removal() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let leader = group.leader().await;
    let removed = group.hosts.keys().find(|name| **name != leader).unwrap().clone();
    group.start("d").await;
    wait_for_active(&group, "an empty node is inactive", &[&id("a"), &id("b"), &id("c")]).await;

    let node = group.hosts[&leader].node.clone();
    node.add_learner(id("d"), group.host("d").address, CALL_TIMEOUT).await.unwrap();
    let mut voters = ids(["a", "b", "c", "d"]);
    voters.remove(&removed);
    node.set_voters(voters.clone(), CALL_TIMEOUT).await.unwrap();
    let expected: Vec<&NodeId> = voters.iter().collect();
    wait_for_active(&group, "the replaced voter becomes inactive", &expected).await;
    // The removed node was not notified, so its own membership still includes it.
    let status = group.hosts[&removed].node.status().borrow().clone();
    assert!(status.address(&removed).is_some(), "{status:?}");

    // Heartbeats keep the other nodes active while the group is idle, and the removed node can
    // rejoin.
    sleep(group.timers.election_max * 4).await;
    wait_for_active(&group, "the remaining voters stay active", &expected).await;
    node.add_learner(removed.clone(), group.hosts[&removed].address, CALL_TIMEOUT).await.unwrap();
    let all: Vec<NodeId> = ids(["a", "b", "c", "d"]).into_iter().collect();
    wait_for_active(&group, "the removed node is a member again", &all.iter().collect::<Vec<_>>())
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_are_inactive_without_a_majority() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let leader = group.leader().await;
    let others: Vec<NodeId> = group.hosts.keys().filter(|name| **name != leader).cloned().collect();
    group.kill(&others[0]).await;
    group.network.cut(&others[1]);
    wait_for_active(
        &group,
        "a leader without a quorum and a voter without a leader become inactive",
        &[],
    )
    .await;
    group.network.heal(&others[1]);
    let mut survivors = [&leader, &others[1]];
    survivors.sort();
    wait_for_active(&group, "two of three are a majority", &survivors).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_voter_is_active() {
    let group = Group::bootstrapped(["a"]).await;
    group.commit(TallyCommand::Add(1)).await;
    sleep(group.timers.election_max * 4).await;
    wait_for_active(&group, "the only voter is active", &[&id("a")]).await;
}
