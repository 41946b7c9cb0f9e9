//! A joint push is accepted for all its services or none, rolls them in order, and completes for all or none.

use model::fleet::{Outcome, PartState, Purpose, Reply, Rollout, RolloutPhase};

use super::{Applied, Verdict};

pub(crate) fn applied(applied: &Applied<'_>) -> Verdict {
    let Applied { before, after, .. } = applied;
    if matches!(applied.reply, Reply::Refused(_)) && before.services != after.services {
        return Err(("joint", format!("{:?} is refused, but changes a service", applied.act)));
    }
    for (name, service) in &after.services {
        for rollout in service.rollouts.values().filter(|it| !it.joint.is_empty()) {
            let id = rollout.id;
            let mut grants = after.declaring(name).filter_map(|(_, here)| applied.new_change(here));
            let mut must_be_through = grants.any(|change| change.purpose == Purpose::Rollout(id));
            for other in &rollout.joint {
                must_be_through &= other != name;
                let problem = match after.services[other].rollouts.get(&id) {
                    None if service.active == Some(id) => "has no such rollout",
                    Some(it) if must_be_through && !is_through(it) => "comes first and is not through",
                    Some(it) if has_completed(rollout) && !has_completed(it) => "has not completed",
                    Some(it) if service.active == Some(id) && is_over(it) => "has ended it",
                    _ => continue,
                };
                return Err(("joint", format!("{id} of {name} is {}, but {other} {problem}", rollout.phase)));
            }
        }
    }
    Ok(())
}

fn is_through(rollout: &Rollout) -> bool {
    rollout.phase == RolloutPhase::Rolling
        && !rollout.parts.values().any(|part| matches!(part.state, PartState::Pending | PartState::Changing))
}

fn has_completed(rollout: &Rollout) -> bool {
    rollout.outcome() == Some(&Outcome::Completed)
}

fn is_over(rollout: &Rollout) -> bool {
    matches!(rollout.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Ended { .. })
}
