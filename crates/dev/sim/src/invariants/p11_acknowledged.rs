//! P11: an acknowledged push is never lost, and pushing the current target joins its rollout.

use std::collections::BTreeMap;

use model::fleet::{Act, Operator, Reply, Request};

use super::{Applied, Verdict};
use crate::world::World;

#[derive(Default)]
pub(crate) struct Acknowledged {
    /// The first reply to each proposal.
    replies: BTreeMap<(String, u64), Reply>,
}

impl Acknowledged {
    /// A duplicate proposal changes nothing, and gets the original reply.
    pub(crate) fn on_entry(&mut self, applied: &Applied<'_>) -> Verdict {
        let Applied { before, after, command, reply, .. } = applied;
        let key = (command.proposer.clone(), command.sequence);
        if let Some(first) = self.replies.get(&key) {
            let same = before.services == after.services && before.hosts == after.hosts;
            // Later proposals may have evicted the original reply. The duplicate is then refused.
            let answered = first == *reply || matches!(reply, Reply::Refused(_));
            if !same || !answered {
                return Err(("P11", format!("{:?} is a duplicate, but was applied again", command.act)));
            }
            return Ok(());
        }
        self.replies.insert(key, (*reply).clone());
        check_push_joins(applied)
    }
}

fn check_push_joins(applied: &Applied<'_>) -> Verdict {
    let Act::Ask { service, request: Request::Push { release, options, .. }, by } = applied.act else {
        return Ok(());
    };
    let Some(service) = applied.before.services.get(service) else { return Ok(()) };
    let targets_release =
        |rollout: &model::fleet::Rollout| rollout.target.as_ref().is_some_and(|it| it.has_same_code(release));
    let moving = service.active().is_some_and(|active| !active.is_undo() && targets_release(active));
    let target = match service.next() {
        Some(next) => targets_release(next),
        None => moving,
    };
    // A joint push replaces a halted rollout of one of its services, and an older client's rollback replaces a push.
    let is_rollback = by.reason.starts_with(Operator::LEGACY_ROLLBACK_PREFIX);
    if target && !is_rollback && options.also.is_empty() && matches!(applied.reply, Reply::Accepted(_)) {
        return Err((
            "P11",
            format!("{} is the target already, and its push began another rollout", release.id),
        ));
    }
    Ok(())
}

/// Every acknowledged push has a rollout that has ended.
pub(crate) fn check_settled(world: &World) -> Verdict {
    for pushed in &world.pushed {
        let Some(acknowledged) = pushed.acknowledged else { continue };
        let service = &world.fleet.services[&world.services[pushed.service]];
        let oldest = service.rollouts.keys().next();
        match service.rollouts.get(&acknowledged) {
            None if oldest.is_some_and(|oldest| acknowledged < *oldest) => (),
            None => {
                return Err((
                    "P11",
                    format!(
                        "the push of {} was acknowledged as {acknowledged}, which is lost",
                        pushed.release
                    ),
                ));
            }
            Some(rollout) if rollout.outcome().is_none() => {
                return Err((
                    "P11",
                    format!(
                        "the push of {} was acknowledged as {acknowledged}, which never ended",
                        pushed.release
                    ),
                ));
            }
            Some(rollout) if rollout.target.as_ref().is_none_or(|target| target.id != pushed.release) => {
                return Err((
                    "P11",
                    format!("the push of {} as {acknowledged} was overwritten", pushed.release),
                ));
            }
            Some(_) => (),
        }
    }
    Ok(())
}
