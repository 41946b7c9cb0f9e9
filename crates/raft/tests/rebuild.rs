//! Rebuilding a group from one surviving node.

use crate::common::{CALL_TIMEOUT, Group, Tally, TallyCommand, WAIT_TIMEOUT, id};
use model::{ClusterId, Revision};
use raft::{Compaction, NodeId, OpenError, Role};

/// Commits to a group of three, and kills all nodes. The former leader is returned as the survivor.
async fn lost_group(compaction: Compaction) -> (Group, NodeId, Revision) {
    let mut group = Group::new();
    group.compaction = compaction;
    group.bootstrap(["a", "b", "c"]).await;
    let mut revision = Revision(0);
    for amount in 1..=60 {
        revision = group.commit(TallyCommand::Add(amount)).await;
    }
    group.wait_for_convergence(revision).await;
    let survivor = group.leader().await;
    let names: Vec<NodeId> = group.hosts.keys().cloned().collect();
    for name in names {
        group.kill(&name).await;
    }
    (group, survivor, revision)
}

/// Opens the group rebuilt from `survivor`, and checks that it works.
async fn assert_rebuild_works(mut group: Group, survivor: NodeId, revision: Revision) {
    let old = group.cluster.clone();
    let dir = group.dir(survivor.as_str());
    let salvaged = raft::salvage::<Tally>(&dir, &survivor, &old).unwrap().unwrap();
    assert_eq!((salvaged.machine.sum, salvaged.machine.applied), (1830, 60));
    assert!(revision <= salvaged.position.revision, "{:?}", salvaged.position);

    group.cluster = "green".parse().unwrap();
    let name = format!("{survivor}-green");
    let fresh = group.dir(&name);
    let first_revision = Revision(1_000_000);
    let address = "127.0.0.1:9".parse().unwrap();
    for _ in 0..2 {
        // Run it twice, as after an interrupted attempt.
        raft::create_group(
            &fresh,
            &survivor,
            address,
            &group.cluster,
            first_revision,
            &salvaged.machine,
        )
        .unwrap();
    }
    let options = raft::Options { dir: fresh, ..group.options(survivor.as_str()) };
    group.start_with(options).await;
    assert_eq!(group.leader().await, survivor, "sole voter should be the leader");
    let revision = group.commit(TallyCommand::Add(1)).await;
    assert!(first_revision < revision, "{revision} should exceed all earlier revisions");
    assert_eq!(group.wait_for_convergence(revision).await.sum, 1831);
    assert_eq!(group.hosts[&survivor].node.log_position().unwrap().revision, revision);

    // A new node joins, and receives the whole state.
    group.start("d").await;
    let node = group.hosts[&survivor].node.clone();
    node.add_learner(survivor.clone(), group.hosts[&survivor].address, CALL_TIMEOUT).await.unwrap();
    node.add_learner(id("d"), group.host("d").address, CALL_TIMEOUT).await.unwrap();
    node.set_voters([survivor.clone(), id("d")].into(), CALL_TIMEOUT).await.unwrap();
    let revision = group.commit(TallyCommand::Add(9)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 1840);

    // The state survives a crash of all nodes.
    for name in [survivor.clone(), id("d")] {
        group.kill(&name).await;
    }
    let options = raft::Options { dir: group.dir(&name), ..group.options(survivor.as_str()) };
    group.start_with(options).await;
    group.start("d").await;
    let revision = group.commit(TallyCommand::Add(60)).await;
    assert_eq!(group.wait_for_convergence(revision).await.sum, 1900);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_rebuilt_from_one_log() {
    let (group, survivor, revision) = lost_group(Compaction::default()).await;
    assert_rebuild_works(group, survivor, revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_is_rebuilt_from_compacted_log() {
    let (group, survivor, revision) = lost_group(Compaction { every: 20, keep: 5 }).await;
    assert_rebuild_works(group, survivor, revision).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn salvage_includes_uncommitted_entries() {
    let mut group = Group::bootstrapped(["a", "b", "c"]).await;
    group.commit(TallyCommand::Add(1)).await;
    let leader = group.leader().await;
    let others: Vec<NodeId> = group.hosts.keys().filter(|name| **name != leader).cloned().collect();
    let killed = others[0].clone();
    let partitioned = others[1].clone();
    group.kill(&killed).await;
    group.network.cut(&partitioned);
    // The entry reaches only the leader's log, so the leader cannot know whether it was replicated.
    let node = group.hosts[&leader].node.clone();
    let before = node.log_position();
    let proposal =
        tokio::spawn(async move { node.propose(TallyCommand::Add(10), WAIT_TIMEOUT).await });
    let node = group.hosts[&leader].node.clone();
    crate::common::wait_for(node.status(), "the entry is written", |status| {
        status.last_log > before.map(|position| position.revision)
    })
    .await;
    proposal.abort();
    group.kill(&leader).await;
    let salvaged = raft::salvage::<Tally>(&group.dir(leader.as_str()), &leader, &group.cluster)
        .unwrap()
        .unwrap();
    assert_eq!(salvaged.machine.sum, 11);
    group.kill(&partitioned).await;
    let behind =
        raft::salvage::<Tally>(&group.dir(partitioned.as_str()), &partitioned, &group.cluster)
            .unwrap()
            .unwrap();
    assert!(behind.position < salvaged.position, "{:?} {:?}", behind.position, salvaged.position);
}

#[tokio::test]
async fn salvage_needs_data_and_matching_cluster() {
    let mut group = Group::new();
    group.start("a").await;
    assert_eq!(group.host("a").node.status().borrow().role, Role::Learner);
    group.kill(&id("a")).await;
    let dir = group.dir("a");
    assert!(raft::salvage::<Tally>(&dir, &id("a"), &group.cluster).unwrap().is_none());
    let other: ClusterId = "red".parse().unwrap();
    let refused = raft::salvage::<Tally>(&dir, &id("a"), &other);
    assert!(matches!(refused, Err(OpenError::OtherCluster { .. })), "{refused:?}");
}
