//! Runs the production consensus code on a simulated network, disk and clock. This covers openraft,
//! the log store, voter changes and peer messages. A run uses one thread and tokio's paused clock.
//!
//! Guarantees: a run is determined by its seed. A failing run prints the seed, a trace and the
//! command to reproduce it.
//!
//! Only the transport (`net`) and the disk (`store::disk`) are replaced. gRPC, real files and the
//! flush thread are covered by `tests/` instead, and TLS is not used. A crash is instantaneous, and
//! a power loss discards unflushed writes.
//!
//! Each run checks that:
//!
//! - all nodes apply the same command at each log index;
//! - an acknowledged command is applied exactly once, and a rejected one never;
//! - the clients' history is linearizable;
//! - once the faults stop, every node restarts, the group makes progress, and every member's log
//!   reaches the leader's.
//!
//! During a run, this crate must use only tokio's clock and must not start threads; otherwise
//! `same_seed_produces_same_run` fails.
//!
//! The state machine is a list, because the fleet machine is idempotent and would hide duplicate
//! commands.

mod clients;
mod faults;
mod history;
mod journal;
mod net;
mod old_disks;
mod rng;
mod seeded;
mod watch;
mod world;

use std::{collections::BTreeMap, env, sync::mpsc, thread, time::Duration};

use openraft::AsyncRuntime as _;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::seeded::Seeded;
use self::{
    history::Call,
    world::{FAST_FLUSH_MS, RunningNode, World, address, names},
};
use crate::{Role, runtime::Runtime};

/// The default number of seeds.
const SEEDS: u64 = 30;
/// The duration of the fault injection phase.
const FAULT_DURATION: Duration = Duration::from_secs(25);
/// The time that the group has to recover after the faults stop.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
const CLIENTS: usize = 3;

#[derive(Debug, PartialEq, Eq)]
struct RunResult {
    calls: Vec<Call>,
    trace: Vec<String>,
    event_counts: BTreeMap<String, u64>,
    outcome: Result<(), String>,
}

/// Runs the simulation with one seed.
fn run_seed(seed: u64) -> RunResult {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    journal::begin();
    runtime.block_on(Runtime::scope(seed, async {
        let world = World::new(seed);
        let outcome = timeout(10 * (FAULT_DURATION + RECOVERY_TIMEOUT), run(&world)).await;
        let outcome = outcome.unwrap_or_else(|_| Err("the run did not finish".to_owned()));
        let mut event_counts = world.event_counts();
        event_counts.extend(world.net.answered());
        RunResult { calls: world.calls(), trace: world.trace(), event_counts, outcome }
    }))
}

async fn run(world: &World) -> Result<(), String> {
    for name in names() {
        world.start(&name).await;
    }
    let first = names().into_iter().take(3).map(|name| (name.clone(), address(&name))).collect();
    world.running_nodes()[0].node.bootstrap(first).await.map_err(|error| error.to_string())?;
    let until = Instant::now() + FAULT_DURATION;
    let mut tasks: Vec<_> =
        (0..CLIENTS).map(|_| Runtime::spawn(clients::client(world.clone(), until))).collect();
    tasks.push(Runtime::spawn(faults::inject(world.clone(), until)));
    tasks.push(Runtime::spawn(old_disks::inject(world.clone(), until)));
    for task in tasks {
        task.await.map_err(|error| error.to_string())?;
    }
    let list = settle(world).await?;
    match journal::violation() {
        Some(violation) => Err(violation),
        None => history::check(&world.calls(), &list),
    }
}

/// Clears all faults, waits until the group commits again and its members converge, and returns the
/// final list.
async fn settle(world: &World) -> Result<Vec<u64>, String> {
    // Let pending restarts and disk slowdowns finish.
    sleep(Duration::from_secs(6)).await;
    world.log("all faults cleared");
    world.net.heal();
    for name in names() {
        world.set_flush_latency(&name, FAST_FLUSH_MS);
        world.start(&name).await;
    }
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    let leader = loop {
        if let Some(violation) = journal::violation() {
            return Err(violation);
        }
        if Instant::now() > deadline {
            return Err(format!(
                "no leader {RECOVERY_TIMEOUT:?} after the faults stopped: {}",
                describe_nodes(world)
            ));
        }
        sleep(Duration::from_millis(50)).await;
        let leaders: Vec<RunningNode> =
            world.running_nodes().into_iter().filter(RunningNode::is_leader).collect();
        let Some(leader) =
            leaders.into_iter().max_by_key(|running| running.node.status().borrow().term)
        else {
            continue;
        };
        // Complete a voter change that a leader failure interrupted.
        let status = leader.node.status().borrow().clone();
        let voters: Vec<_> = status.quorums.last().into_iter().flatten().cloned().collect();
        if status.changing && !faults::set_voters(&leader, &voters, false).await {
            continue;
        }
        if clients::append(world, &leader).await {
            break leader;
        }
    };
    wait_for_convergence(world, &leader, deadline).await
}

/// Waits until all members have caught up with the leader's state.
async fn wait_for_convergence(
    world: &World,
    leader: &RunningNode,
    deadline: Instant,
) -> Result<Vec<u64>, String> {
    let state = leader.node.state().borrow().clone();
    let members = leader.node.status().borrow().members();
    world.running_nodes().iter().for_each(|running| world.check_running(running));
    for member in
        world.running_nodes().into_iter().filter(|running| members.contains_key(&running.name))
    {
        let mut member_state = member.node.state();
        let remaining = deadline.saturating_duration_since(Instant::now());
        let reached = timeout(
            remaining,
            member_state.wait_for(|member_state| member_state.newest >= state.newest),
        )
        .await;
        let Ok(Ok(member_state)) = reached else {
            return Err(format!(
                "{} has not caught up with {}: {}",
                member.name,
                leader.name,
                describe_nodes(world)
            ));
        };
        if !member_state.entries.starts_with(&state.entries) {
            return Err(format!(
                "{} has {:?}, {} has {:?}",
                member.name, member_state.entries, leader.name, state.entries
            ));
        }
    }
    Ok(state.entries.clone())
}

fn describe_nodes(world: &World) -> String {
    let describe = |running: &RunningNode| {
        let status = running.node.status().borrow().clone();
        let role = if status.role == Role::Leader { "leads" } else { "does not lead" };
        let quorums = status.quorums;
        let log = status.last_log;
        let applied = status.last_applied;
        format!(
            "\n  {} {role} in term {}, of {quorums:?}, log to {log:?}, applied to {applied:?}",
            running.name, status.term
        )
    };
    world.running_nodes().iter().map(describe).collect()
}

fn env_number(name: &str) -> Option<u64> {
    env::var(name)
        .ok()
        .map(|value| value.parse().unwrap_or_else(|_| panic!("{name} is not a number: {value}")))
}

/// `DEPLOYINATOR_SEED` runs a single seed, and `DEPLOYINATOR_SEEDS` sets the number of seeds.
#[test]
fn history_is_linearizable_under_random_faults() {
    if env::var_os("RUST_LOG").is_some() {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    }
    let only = env_number("DEPLOYINATOR_SEED");
    let count = env_number("DEPLOYINATOR_SEEDS").unwrap_or(SEEDS);
    let seeds = only.map_or(1..=count, |seed| seed..=seed);
    let mut event_counts = BTreeMap::<String, u64>::new();
    let mut completed = 0;
    let (sender, runs) = mpsc::sync_channel(0);
    let cores = thread::available_parallelism().map_or(1, usize::from);
    for core in 0..cores {
        let sender = sender.clone();
        let mut seeds = seeds.clone().skip(core).step_by(cores);
        thread::spawn(move || seeds.all(|seed| sender.send((seed, run_seed(seed))).is_ok()));
    }
    drop(sender);
    for (seed, run) in runs {
        if let Err(violation) = run.outcome {
            panic!(
                "{}\n\nseed {seed}: {violation}\nTo reproduce:\n  DEPLOYINATOR_SEED={seed} cargo test -p raft --lib simulated",
                run.trace.join("\n")
            );
        }
        completed += 1;
        for (event, count) in run.event_counts {
            *event_counts.entry(event).or_default() += count;
        }
    }
    assert_eq!(completed, seeds.count(), "a run has panicked");
    println!("{completed} runs covered {event_counts:?}");
    if only.is_none() && count >= SEEDS {
        let all = [
            "appended",
            "unknown outcome",
            "refused",
            "read",
            "power losses",
            "kills",
            "partitions",
        ];
        let all = all.into_iter().chain([
            "changes of voters",
            "handed over",
            "restored leaders",
            "restored voters",
            "restored learners",
            "snapshot",
            "pre_vote",
            "vote",
        ]);
        let missing: Vec<_> = all.filter(|event| !event_counts.contains_key(*event)).collect();
        assert!(missing.is_empty(), "not covered: {missing:?}");
    }
}

#[test]
fn same_seed_produces_same_run() {
    let one = run_seed(1);
    let again = run_seed(1);
    let other = run_seed(2);
    let differs = one.calls.iter().zip(&again.calls).find(|(one, again)| one != again);
    assert_eq!(differs, None, "of {} and {}", one.calls.len(), again.calls.len());
    assert_eq!(
        (one.trace, one.event_counts, one.outcome),
        (again.trace, again.event_counts, again.outcome)
    );
    assert_ne!(one.calls, other.calls);
}
