//! P12 the caller knows: a rollout's reported outcome matches the real state of its hosts.

use model::fleet::{
    Availability, EventKind, Outcome, PartState, Request, Rollout, RolloutPhase, Service,
};

use super::{AppliedEntry, Verdict, overridden::Overrides, p26_probation::Probations};
use crate::{ServiceIndex, coverage::Exception, scenario::Defect, world::World};

pub(crate) fn on_entry(
    world: &World,
    overrides: &Overrides,
    probations: &Probations,
    applied: &AppliedEntry<'_>,
) -> Verdict {
    let revision = applied.after.revision;
    for event in applied.after.events.iter().rev().take_while(|event| event.revision == revision) {
        let (EventKind::RolloutEnded { outcome }, Some(name), Some(id)) =
            (&event.kind, &event.service, event.rollout)
        else {
            continue;
        };
        let (Some(number), Some(service)) =
            (world.service_number(name), applied.after.services.get(name))
        else {
            continue;
        };
        let Some(rollout) = service.rollouts().get(&id) else { continue };
        check_exit_code(outcome)?;
        check_outcome(world, overrides, probations, number, service, rollout, outcome)?;
    }
    Ok(())
}

/// Checks that the outcome has its documented exit code.
fn check_exit_code(outcome: &Outcome) -> Verdict {
    let expected = match outcome {
        Outcome::Completed => 0,
        Outcome::FailedInMigration | Outcome::Failed | Outcome::RolledBack | Outcome::Aborted => 1,
        Outcome::RollbackFailed => 2,
        Outcome::Superseded { .. } => 4,
    };
    if outcome.exit_code() == expected {
        return Ok(());
    }
    Err(("P12", format!("{} ends with {}", outcome.label(), outcome.exit_code())))
}

/// No participating host still serves the release that was rolled back.
fn check_rolled_back(
    world: &World,
    overrides: &Overrides,
    number: ServiceIndex,
    rollout: &Rollout,
) -> Verdict {
    for (host, _) in rollout.parts.iter().filter(|(_, part)| part.state != PartState::Dropped) {
        let record = world
            .fleet
            .hosts
            .get(host)
            .and_then(|record| record.services.get(&world.services[number]));
        // A host that waits to be parked leaves anyway, as soon as it gets a slot.
        let counts = record.is_some_and(|host_service| {
            host_service.counts_toward_capacity()
                && host_service.parked.is_none()
                && host_service.availability == Availability::In
        });
        let index =
            world.host_number(host).filter(|index| counts && !overrides.contains(number, *index));
        let index = index.filter(|index| world.is_recorded_machine(*index));
        let Some(index) = index else { continue };
        let ledger = &world.hosts[index].disks[number].ledger;
        if ledger.change.is_none()
            && ledger.serving == rollout.target
            && rollout.before != rollout.target
        {
            return Err((
                "P12",
                format!("{} was rolled back, and {host} still serves its release", rollout.id),
            ));
        }
    }
    Ok(())
}

/// A rollout must not complete if its release is faulty on every host.
fn check_release_works(world: &World, number: ServiceIndex, rollout: &Rollout) -> Verdict {
    let Some(target) = rollout.target.as_ref().filter(|_| world.scenario.service(number).probe)
    else {
        return Ok(());
    };
    match world.release_spec(number, &target.id).defect {
        Some((defect @ (Defect::Exits | Defect::NoExec | Defect::NeverHealthy), None)) => Err((
            "P12",
            format!(
                "{} has completed, and its release is faulty on every host: {defect:?}",
                rollout.id
            ),
        )),
        _ => Ok(()),
    }
}

/// The cause of an undo, if it is not a host failure of this service: an alarm fired, or another
/// service of the joint push ended first. Any earlier host failures were then within the tolerance,
/// and quarantine nothing.
fn other_cause(world: &World, rollout: &Rollout) -> Option<Exception> {
    let mut cause = None;
    for event in world.fleet.events.iter().filter(|event| event.rollout == Some(rollout.id)) {
        let is_own = event.service.as_ref() == Some(&rollout.service);
        match &event.kind {
            EventKind::AlarmFired { .. } if is_own => cause = Some(Exception::Alarm),
            EventKind::Resumed { .. } if is_own => cause = None,
            EventKind::RolloutPhaseChanged { phase: RolloutPhase::RollingBack { .. } }
            | EventKind::RolloutEnded { .. } => {
                if is_own {
                    break;
                }
                cause = Some(Exception::Partner);
            }
            _ => (),
        }
    }
    cause
}

/// Whether an operator has restored a database that lacks the target's migration. A host that had
/// changed then stays stopped after a drain (P14).
fn was_migration_undone(world: &World, service: &Service, rollout: &Rollout) -> bool {
    let Some(target) = &rollout.target else { return false };
    service.will_migrate(target)
        && world.was_requested(
            |it| matches!(it, Request::SetSchema { undo, .. } if undo.contains(&target.id)),
        )
}

/// Whether the rollout is a lost log's change of secrets, which the hosts finished before a backup
/// was restored. Its version is then the current one, so its rollback changes no host.
fn has_adopted_secrets(world: &World, service: &Service, rollout: &Rollout) -> bool {
    let is_restored = world.fleet.predecessors.last().is_some_and(|it| rollout.id.0 <= it.last.0);
    is_restored
        && rollout.changes_secrets()
        && world.recoveries.lost_clusters > 1
        && service.last_completed() == rollout.target.as_ref()
}

fn check_outcome(
    world: &World,
    overrides: &Overrides,
    probations: &Probations,
    number: ServiceIndex,
    service: &Service,
    rollout: &Rollout,
    outcome: &Outcome,
) -> Verdict {
    let quarantined =
        rollout.target.as_ref().is_some_and(|target| service.quarantine().contains_key(&target.id));
    let target = rollout.target.as_ref();
    let unquarantined =
        target.is_some_and(|target| overrides.was_unquarantined(number, &target.id));
    match outcome {
        Outcome::Completed => {
            check_release_works(world, number, rollout)?;
            let open = |state| matches!(state, PartState::Pending | PartState::Changing);
            if let Some((host, part)) = rollout.parts.iter().find(|(_, part)| open(part.state)) {
                return Err((
                    "P12",
                    format!("{} has completed, and {host} is {}", rollout.id, part.state.label()),
                ));
            }
            for (host, _) in
                rollout.parts.iter().filter(|(_, part)| part.state == PartState::Changed)
            {
                let host =
                    world.host_number(host).filter(|host| !overrides.contains(number, *host));
                let Some(host) = host.filter(|host| world.is_recorded_machine(*host)) else {
                    continue;
                };
                let node = &world.hosts[host];
                let ledger = &node.disks[number].ledger;
                let awaits_migration =
                    || ledger.serving.is_none() && was_migration_undone(world, service, rollout);
                if !node.terminated
                    && ledger.change.is_none()
                    && ledger.serving != rollout.target
                    && !world.exempts(Exception::RestoreAfterChange, awaits_migration())
                {
                    let text = format!(
                        "{} has completed, and h{host} serves {:?}",
                        rollout.id, ledger.serving
                    );
                    return Err(("P12", text));
                }
            }
            Ok(())
        }
        Outcome::RolledBack => {
            let is_automatic = probations.automatic_rollbacks().contains(&rollout.id);
            if !quarantined
                && !rollout.changes_secrets()
                && !rollout.failures.is_empty()
                && !unquarantined
                && !world.exempts(Exception::ProbationRollback, is_automatic)
                && !other_cause(world, rollout).is_some_and(|cause| world.exempts(cause, true))
            {
                let text = format!(
                    "{} was rolled back after a failure, and its release may be used",
                    rollout.id
                );
                return Err(("P12", text));
            }
            if world
                .exempts(Exception::AdoptedSecrets, has_adopted_secrets(world, service, rollout))
            {
                return Ok(());
            }
            check_rolled_back(world, overrides, number, rollout)
        }
        // The last completed release is not quarantined if its migration fails on a new host,
        // because the other hosts already run it.
        Outcome::FailedInMigration
            if !quarantined
                && service.last_completed().map(|it| &it.id) != target.map(|it| &it.id) =>
        {
            Err((
                "P12",
                format!("{} failed in its migration, and its release may be used", rollout.id),
            ))
        }
        Outcome::Superseded { by }
            if !rollout
                .joint
                .iter()
                .chain([&rollout.service])
                .any(|it| world.fleet.services[it].rollouts().contains_key(by)) =>
        {
            Err(("P12", format!("{} is superseded by {by}, which does not exist", rollout.id)))
        }
        _ => Ok(()),
    }
}
