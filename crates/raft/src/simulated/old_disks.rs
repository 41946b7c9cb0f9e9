//! Hosts that return with an earlier copy of their disk.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{
    clients, journal,
    world::{RunningNode, World, address, names},
};
use crate::{RaftStatus, Role, runtime::Runtime};

const MAX_TIME_OFF: Duration = Duration::from_secs(5);

/// Restores one member after another, until the deadline.
pub(super) async fn inject(world: World, until: Instant) {
    while Instant::now() < until {
        sleep(world.rng.millis(500..=3000)).await;
        let Some(leader) = world.pick_leader() else { continue };
        let name = world.rng.pick(&names());
        if leader.node.status().borrow().address(&name).is_none() {
            let adding = leader.node.add_learner(name.clone(), address(&name), MAX_TIME_OFF);
            leader.unless_crashed(adding).await;
        }
        if let Some(member) = world.running_nodes().into_iter().find(|it| it.name == name) {
            restore(&world, &member).await;
        }
    }
}

async fn restore(world: &World, member: &RunningNode) {
    let copy = world.copy_disk(&member.name);
    let copied = member.node.status().borrow().clone();
    sleep(world.rng.millis(100..=2000)).await;

    let role = member.node.status().borrow().role;
    world.keep_off(&member.name, true);
    if commits_without(world, &copied).await {
        world.replace_disk(&member.name, copy);
        world.count_event(match role {
            Role::Leader => "restored leaders",
            Role::Learner => "restored learners",
            _ => "restored voters",
        });
    }
    world.keep_off(&member.name, false);
    world.start(&member.name).await;
}

/// Whether the same voters commit while the member is off. Only then does the group no longer
/// depend on the entries and votes that the member will forget.
async fn commits_without(world: &World, member: &RaftStatus) -> bool {
    let deadline = Instant::now() + MAX_TIME_OFF;
    while Instant::now() < deadline {
        if let Some(leader) = world.pick_leader().filter(RunningNode::is_leader)
            && clients::append(world, &leader).await
        {
            return leader.node.status().borrow().quorums == member.quorums;
        }
        sleep(Duration::from_millis(200)).await;
    }
    false
}

#[tokio::test(start_paused = true)]
async fn member_refuses_the_log_of_a_restored_majority() {
    journal::begin();
    let run = Runtime::scope(1, restore_majority());
    timeout(Duration::from_secs(120), run).await.expect("the member should notice");
}

async fn restore_majority() {
    let world = World::new(1);
    let voters = &names()[..3];
    for name in voters {
        world.start(name).await;
    }
    let members = voters.iter().map(|name| (name.clone(), address(name))).collect();
    world.running_nodes()[0].node.bootstrap(members).await.unwrap();
    let commit = async |entries| {
        for _ in 0..entries {
            while !clients::append(&world, &world.pick_leader().unwrap()).await {
                sleep(Duration::from_millis(100)).await;
            }
        }
        sleep(Duration::from_secs(1)).await;
    };

    commit(1).await;
    let copies = [0, 1].map(|index| world.copy_disk(&voters[index]));
    commit(3).await;
    voters.iter().for_each(|name| world.crash(name, false));
    for (name, copy) in voters.iter().zip(copies) {
        world.replace_disk(name, copy);
        world.start(name).await;
    }
    commit(6).await;

    world.start(&voters[2]).await;
    let intact = world.running_nodes().remove(2).node;
    let state = intact.state().borrow().clone();
    while !intact.has_diverged() {
        sleep(Duration::from_millis(100)).await;
    }
    commit(1).await;
    assert_eq!(*intact.state().borrow(), state);
    assert_ne!(intact.status().borrow().role, Role::Stopped);
}
