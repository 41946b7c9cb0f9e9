//! A joint push is accepted for all its services or none, rolls them in order, and completes for
//! all or none.

use model::fleet::{Outcome, PartState, Purpose, Rollout, RolloutPhase};

use super::{AppliedEntry, Verdict, soaks::is_urgent};
use crate::{coverage::Exception, world::World};

pub(crate) fn on_entry(world: &World, applied: &AppliedEntry<'_>) -> Verdict {
    let AppliedEntry { before, after, .. } = applied;

    for (name, service) in &after.services {
        for rollout in service.rollouts().values().filter(|it| !it.joint.is_empty()) {
            let id = rollout.id;
            // An entry can begin only one rollout of a service, so the undo waits for the next
            // entry that is not a duplicate.
            let is_deferred = || {
                service.rollouts().keys().any(|new| new.0 == after.revision.0)
                    || before.services == after.services
            };
            let mut grants = after
                .hosts_declaring(name)
                .filter_map(|(_, host_service)| applied.new_change(host_service));
            let mut must_have_rolled = grants.any(|change| change.purpose == Purpose::Rollout(id));
            for other in &rollout.joint {
                must_have_rolled &= other != name;
                let problem = match after.services[other].rollouts().get(&id) {
                    None if service.active_id() == Some(id) => "has no such rollout",
                    Some(it)
                        if must_have_rolled
                            && !has_rolled(it)
                            && !world
                                .exempts(Exception::UrgentOrder, is_urgent(world, rollout)) =>
                    {
                        "comes first and has not finished"
                    }
                    Some(it) if has_completed(rollout) && !has_completed(it) => "has not completed",
                    Some(it)
                        if service.active_id() == Some(id)
                            && is_over(it)
                            && !world.exempts(Exception::DeferredUndo, is_deferred()) =>
                    {
                        "has ended it"
                    }
                    _ => continue,
                };
                return Err((
                    "joint",
                    format!("{id} of {name} is {}, but {other} {problem}", rollout.phase),
                ));
            }
        }
    }
    Ok(())
}

fn has_rolled(rollout: &Rollout) -> bool {
    rollout.phase == RolloutPhase::Rolling
        && !rollout
            .parts
            .values()
            .any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

fn has_completed(rollout: &Rollout) -> bool {
    rollout.outcome() == Some(&Outcome::Completed)
}

fn is_over(rollout: &Rollout) -> bool {
    matches!(rollout.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. })
}
