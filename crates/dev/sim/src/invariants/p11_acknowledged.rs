//! P11: an acknowledged push is never lost, and pushing the current target joins its rollout.

use std::collections::BTreeMap;

use model::fleet::{Mutation, Operator, Reply, Request};

use super::{AppliedEntry, Verdict};
use crate::world::World;

#[derive(Default)]
pub(crate) struct Acknowledgements {
    /// The first reply to each proposal.
    replies: BTreeMap<(String, u64), Reply>,
}

impl Acknowledgements {
    /// A duplicate proposal changes nothing, and gets the original reply.
    pub(crate) fn on_entry(&mut self, applied: &AppliedEntry<'_>) -> Verdict {
        let AppliedEntry { before, after, command, reply, .. } = applied;
        let key = (command.proposer.clone(), command.sequence);
        if let Some(first) = self.replies.get(&key) {
            let is_unchanged = before.services == after.services && before.hosts == after.hosts;
            // Later proposals may have evicted the original reply. The duplicate is then refused.
            let is_valid_reply = first == *reply || matches!(reply, Reply::Refused(_));
            if !is_unchanged || !is_valid_reply {
                return Err((
                    "P11",
                    format!("{:?} is a duplicate, but was applied again", command.mutation),
                ));
            }
            return Ok(());
        }
        self.replies.insert(key, (*reply).clone());
        check_push_joins(applied)
    }
}

fn check_push_joins(applied: &AppliedEntry<'_>) -> Verdict {
    let Mutation::Request { service, request: Request::Push { release, options, .. }, by } =
        applied.mutation
    else {
        return Ok(());
    };
    let Some(service) = applied.before.services.get(service) else { return Ok(()) };
    let targets_release = |rollout: &model::fleet::Rollout| {
        rollout.target.as_ref().is_some_and(|it| it.has_same_code(release))
    };
    let is_active_target =
        service.active().is_some_and(|active| !active.is_undo() && targets_release(active));
    let is_target = match service.next() {
        Some(next) => targets_release(next),
        None => is_active_target,
    };
    // A joint push replaces a halted rollout of one of its services, and an older client's rollback
    // replaces a push.
    let is_rollback = by.reason.starts_with(Operator::LEGACY_ROLLBACK_PREFIX);
    if is_target
        && !is_rollback
        && options.also.is_empty()
        && matches!(applied.reply, Reply::Accepted(_))
    {
        return Err((
            "P11",
            format!("{} is the target already, and its push began another rollout", release.id),
        ));
    }
    Ok(())
}

/// Every acknowledged push has a rollout that has ended.
pub(crate) fn check_settled(world: &World) -> Verdict {
    for pushed in &world.pushes {
        let Some(acknowledged) = pushed.acknowledged else { continue };
        let service = &world.fleet.services[&world.services[pushed.service]];
        let oldest = service.rollouts().keys().next();
        match service.rollouts().get(&acknowledged) {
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
            Some(rollout)
                if rollout.target.as_ref().is_none_or(|target| target.id != pushed.release) =>
            {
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
