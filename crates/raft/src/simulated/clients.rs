//! Simulated clients. Each sends requests sequentially, usually to a node that claims to be the
//! leader.

use tokio::time::{Instant, sleep};

use super::{
    history::{Call, Outcome},
    journal::{Append, record_violation},
    world::{RunningNode, World},
};
use crate::ProposeError;

/// Sends random requests until the deadline.
pub(super) async fn client(world: World, until: Instant) {
    while Instant::now() < until {
        sleep(world.rng.millis(5..=150)).await;
        let Some(running) =
            (if world.rng.percent(80) { world.pick_leader() } else { random_node(&world) })
        else {
            continue;
        };
        if world.rng.percent(60) {
            append(&world, &running).await;
        } else {
            read(&world, &running).await;
        }
    }
}

fn random_node(world: &World) -> Option<RunningNode> {
    let running = world.running_nodes();
    (!running.is_empty()).then(|| world.rng.pick(&running))
}

/// Appends a unique number. Never retries, because the state machine does not deduplicate.
pub(super) async fn append(world: &World, running: &RunningNode) -> bool {
    let started = world.step();
    let within = world.rng.millis(100..=3000);
    let number = started;
    let outcome = match running.unless_crashed(running.node.propose(Append(number), within)).await {
        Some(Ok((revision, position))) => {
            let state = running.node.state().borrow().clone();
            if state.newest < revision || state.entries.get(position - 1) != Some(&number) {
                record_violation(format!(
                    "{} acknowledged {number} but has not applied it",
                    running.name
                ));
            }
            world.count_event("appended");
            Outcome::Appended { number, position }
        }
        None => Outcome::Unknown { number },
        Some(Err(error)) if error.may_still_commit() => {
            world.count_event("unknown outcome");
            Outcome::Unknown { number }
        }
        Some(Err(ProposeError::Stopped { .. })) => {
            world.check_running(running);
            Outcome::Refused { number }
        }
        Some(Err(_)) => {
            world.count_event("refused");
            Outcome::Refused { number }
        }
    };
    let acknowledged = matches!(outcome, Outcome::Appended { .. });
    world.record_call(Call { started, returned: world.step(), outcome });
    acknowledged
}

/// Performs a linearizable read: confirms leadership, then reads the list.
async fn read(world: &World, running: &RunningNode) {
    let started = world.step();
    let within = world.rng.millis(100..=2000);
    if running.unless_crashed(running.node.confirm_leader(within)).await == Some(true) {
        let state = running.node.state().borrow().clone();
        let outcome =
            Outcome::Read { length: state.entries.len(), last: state.entries.last().copied() };
        world.record_call(Call { started, returned: world.step(), outcome });
        world.count_event("read");
    }
}
