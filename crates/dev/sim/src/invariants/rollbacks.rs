//! Checks that a rollback that can make progress is neither aborted nor superseded by a push. Also
//! checks that a refused command changes nothing, and that one log entry begins at most one rollout
//! per service.

use std::collections::BTreeSet;

use model::fleet::{
    EventKind, Fleet, MigrationState, MissingSecrets, Outcome, PartState, PhaseKind, Reply,
    Rollout, RolloutKind, RolloutPhase,
};

use super::{AppliedEntry, Verdict};

/// `is_outdated` returns whether the entry makes a rollback's target unusable, which justifies
/// aborting the rollback.
pub(crate) fn on_entry(
    applied: &AppliedEntry<'_>,
    is_outdated: impl Fn(&Rollout) -> bool,
) -> Verdict {
    let AppliedEntry { before, after, mutation, reply, .. } = applied;
    if matches!(reply, Reply::Refused(_))
        && !applied.follows_deferred_undo()
        && (&before.services, &before.hosts, before.freeze())
            != (&after.services, &after.hosts, after.freeze())
    {
        return Err(("P12", format!("a refused command changes the fleet: {mutation:?}")));
    }
    let mut begun = BTreeSet::new();
    for event in after.events.iter().rev().take_while(|event| event.revision == after.revision) {
        let Some((name, id)) = event.service.as_ref().zip(event.rollout) else { continue };
        if matches!(event.kind, EventKind::RolloutBegan { .. }) && !begun.insert(name) {
            return Err(("P11", format!("two rollouts of {name} begin as {id}")));
        }
        let rollback =
            |id| before.services[name].rollouts().get(&id).filter(|old| !old.has_canary());
        let is_violation = match &event.kind {
            EventKind::RolloutBegan {
                why: RolloutKind::RollbackOf { rollout, aborted: true },
                ..
            } => rollback(*rollout).is_some(),
            EventKind::RolloutEnded { outcome: Outcome::Aborted } => {
                rollback(id).is_some_and(|old| {
                    old.paused.is_none() && !is_blocked(before, old) && !is_outdated(old)
                })
            }
            EventKind::RolloutEnded { outcome: Outcome::Superseded { by } } => {
                let rollouts = after.services[name].rollouts();
                // One plan can halt a rollback and replace it.
                let mut events =
                    after.events.iter().rev().take_while(|other| other.revision == after.revision);
                let halts = events.any(|other| {
                    other.rollout == Some(id)
                        && matches!(
                            other.kind,
                            EventKind::RolloutPhaseChanged { phase: RolloutPhase::Halted { .. } }
                        )
                });
                rollouts.get(by).is_none_or(|by| by.has_canary())
                    && !halts
                    && rollback(id).is_some_and(|old| !is_blocked(before, old))
            }
            _ => false,
        };
        if is_violation {
            return Err((
                "P19",
                format!("a rollback of {name} is cut short: {id} {:?}", event.kind),
            ));
        }
    }
    Ok(())
}

/// Whether the rollback has halted in one of its services, or a host cannot take its release.
fn is_blocked(fleet: &Fleet, rollback: &Rollout) -> bool {
    rollback.joint.iter().chain([&rollback.service]).any(|name| {
        let service = &fleet.services[name];
        let Some((member, target)) =
            service.rollouts().get(&rollback.id).zip(rollback.target.as_ref())
        else {
            return false;
        };
        let mut contracts = service
            .database()
            .partners
            .iter()
            .chain([name])
            .flat_map(|name| fleet.services[name].contract());
        let unfinished = &service.database().history.unfinished.contracts;
        member.is_halted()
            || contracts.any(|contract| contract.release.generation() < target.generation())
            || !service.allows(target)
            || service.is_ahead(target)
            || unfinished.iter().any(|due| due.generation < target.generation())
            || fleet.hosts_declaring(name).any(|(host, host_service)| {
                host_service.staging_errors.contains_key(&target.id)
                    || matches!(
                        service.secrets.check(host, host_service, target),
                        Err(MissingSecrets::Outdated | MissingSecrets::Grant)
                    )
                    || host_service.change.as_ref().is_some_and(|change| {
                        change.phase == PhaseKind::Stuck
                            && member
                                .parts
                                .get(host)
                                .is_none_or(|part| part.state != PartState::Pending)
                    })
                    || matches!(
                        service.migration(target, host),
                        MigrationState::Failed { .. } | MigrationState::Unknown { .. }
                    )
            })
    })
}
