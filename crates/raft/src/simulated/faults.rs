//! Fault injection.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use openraft::AsyncRuntime as _;
use tokio::time::{Instant, sleep};

use super::world::{FAST_FLUSH_MS, RunningNode, World, address, names};
use crate::{NodeId, runtime::Runtime};

/// The range of flush latencies of a slow disk, in milliseconds.
const SLOW_FLUSH_MS: (u64, u64) = (200, 1500);

/// Injects random faults until the deadline.
pub(super) async fn inject(world: World, until: Instant) {
    while Instant::now() < until {
        sleep(world.rng.millis(50..=1200)).await;
        match world.rng.number(0..=99) {
            0..14 => partition(&world),
            14..22 => partition_one_way(&world),
            22..38 => {
                world.log("network restored");
                world.net.heal();
            }
            38..45 => {
                let percent = world.rng.pick(&[0, 5, 20]);
                world.log(format!("dropping {percent}% of messages"));
                world.net.set_loss(percent);
            }
            45..63 => crash(&world),
            63..66 => names().iter().for_each(|name| crash_one(&world, name, true)),
            66..74 => slow_disk(&world),
            74..84 => crash_leader_during_flush(&world),
            84..95 => change_voters(&world),
            _ => transfer_leadership(&world),
        }
    }
}

/// Partitions the hosts into two groups.
fn partition(world: &World) {
    let all = names();
    let isolated: BTreeSet<NodeId> =
        world.rng.sample(&all, world.rng.pick(&[1, 2, 2])).into_iter().collect();
    world.log(format!("cut off: {isolated:?}"));
    world.count_event("partitions");
    let links =
        all.iter().flat_map(|one| all.iter().map(move |other| (one.clone(), other.clone())));
    world.net.cut(links.filter(|(one, other)| isolated.contains(one) != isolated.contains(other)));
}

/// Cuts either all inbound or all outbound links of one host.
fn partition_one_way(world: &World) {
    let all = names();
    let inbound = world.rng.percent(50);
    let one = pick_target(world);
    world.log(format!("{one} is {}", if inbound { "unable to receive" } else { "unable to send" }));
    let others = all.into_iter().filter(|other| *other != one);
    world
        .net
        .cut(others.map(|other| if inbound { (other, one.clone()) } else { (one.clone(), other) }));
}

/// Picks a random node, with a bias towards the leader.
fn pick_target(world: &World) -> NodeId {
    let leader = world.pick_leader().filter(|_| world.rng.percent(60)).map(|running| running.name);
    leader.unwrap_or_else(|| world.rng.pick(&names()))
}

fn crash(world: &World) {
    crash_one(world, &pick_target(world), world.rng.percent(70));
}

/// Crashes a node, and restarts it either promptly, as a supervisor would, or after a longer delay.
fn crash_one(world: &World, name: &NodeId, loses_power: bool) {
    world.crash(name, loses_power);
    let after = if world.rng.percent(60) { 5..=200 } else { 400..=5000 };
    let world = world.clone();
    let name = name.clone();
    let after = world.rng.millis(after);
    drop(Runtime::spawn(async move {
        sleep(after).await;
        world.start(&name).await;
    }));
}

fn slow_disk(world: &World) {
    let name = pick_target(world);
    let world = world.clone();
    let duration = world.rng.millis(300..=4000);
    world.log(format!("the disk of {name} is slow"));
    world.set_flush_latency(&name, SLOW_FLUSH_MS);
    drop(Runtime::spawn(async move {
        sleep(duration).await;
        world.set_flush_latency(&name, FAST_FLUSH_MS);
    }));
}

/// Cuts the leader's power during a slow flush, so that it loses entries that it may have
/// replicated.
fn crash_leader_during_flush(world: &World) {
    let Some(leader) = world.pick_leader() else { return };
    let name = leader.name;
    let world = world.clone();
    let after = world.rng.millis(50..=600);
    world.log(format!("the disk of {name} is slow, and then it loses its power"));
    world.set_flush_latency(&name, SLOW_FLUSH_MS);
    drop(Runtime::spawn(async move {
        sleep(after).await;
        crash_one(&world, &name, true);
        world.set_flush_latency(&name, FAST_FLUSH_MS);
    }));
}

/// Switches to a random set of three to five voters.
fn change_voters(world: &World) {
    let Some(leader) = world.pick_leader() else { return };
    let voters = world.rng.sample(&names(), world.rng.pick(&[3, 3, 4, 5]));
    let world = world.clone();
    let remove = world.rng.percent(30);
    drop(Runtime::spawn(async move {
        world.log(format!("{} changes the voters to: {voters:?}", leader.name));
        let changed = leader.unless_crashed(set_voters(&leader, &voters, remove)).await;
        world.log(format!("{} on {voters:?}: {}", leader.name, describe(changed)));
        if changed == Some(true) {
            world.count_event("changes of voters");
        }
    }));
}

fn describe(changed: Option<bool>) -> &'static str {
    match changed {
        Some(true) => "succeeded",
        Some(false) => "failed",
        None => "crashed",
    }
}

/// Adds any missing members, and makes `voters` the set of voters.
pub(super) async fn set_voters(leader: &RunningNode, voters: &[NodeId], remove: bool) -> bool {
    let node = &leader.node;
    let within = Duration::from_secs(4);
    let known: BTreeMap<_, _> = node.status().borrow().members();
    for name in voters.iter().filter(|name| !known.contains_key(*name)) {
        if node.add_learner(name.clone(), address(name), within).await.is_err() {
            return false;
        }
    }
    let changed = node.set_voters(voters.iter().cloned().collect(), within).await.is_ok();
    if changed && remove {
        let learners = node.status().borrow().learners.clone();
        for learner in learners.into_keys() {
            // Best effort: a leftover learner is harmless.
            let _ = node.remove_learner(learner, within).await;
        }
    }
    changed
}

fn transfer_leadership(world: &World) {
    let Some(leader) = world.pick_leader() else { return };
    let world = world.clone();
    drop(Runtime::spawn(async move {
        world.log(format!("{} transfers leadership", leader.name));
        let transferred =
            leader.unless_crashed(leader.node.transfer_leadership(Duration::from_secs(2))).await;
        if transferred.is_some_and(|transferred| transferred.is_ok()) {
            world.count_event("handed over");
        }
    }));
}
