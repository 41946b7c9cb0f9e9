//! P22 no dead end: once the faults stop, following the advice brings every service back in a
//! bounded number of commands. An advised command is accepted, or its refusal says what to do
//! instead.

use model::{advice::Remedy, fleet::Refusal, planner::Hold};

use super::Verdict;
use crate::{SimTime, world::World};

/// Includes refused commands. The operator chooses at random, so this is well above the shortest
/// recovery.
const MAX_COMMANDS: u32 = 40;
const MAX_TIME: SimTime = 20 * 60 * 1000;

/// Whether nothing waits, and every host serves each service that was ever deployed.
pub(crate) fn has_recovered(world: &World, holds: &[Hold]) -> bool {
    holds.is_empty()
        && (0..world.services.len()).all(|number| {
            let mut hosts = (0..world.hosts.len()).filter(|host| !world.hosts[*host].terminated);
            world.service_record(number).is_some_and(|service| {
                service.active_id().is_none()
                    && service.stopped().is_none()
                    && (service.completed().is_empty()
                        || hosts.all(|host| world.is_in_service(host, number)))
            })
        })
}

pub(crate) fn is_overdue(world: &World) -> bool {
    world.on_call.commands > MAX_COMMANDS || world.scenario.end_time() + MAX_TIME < world.at
}

pub(crate) fn refused_without_hint(remedy: &Remedy, refusal: &Refusal) -> Verdict {
    Err(("P22", format!("the advice is to {remedy}, which is refused: {refusal}")))
}
