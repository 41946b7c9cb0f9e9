//! Checks that the fleet's records are consistent, for any proposer: migration state transitions,
//! eligibility for slots, and agreement between a rollout's parts and its hosts' changes.

use std::sync::Arc;

use model::fleet::{
    Fleet, HostService, MigrationEnd, MigrationState, Mutation, PartState, Purpose, Report,
    Request, Rollout, RolloutPhase, Service, Task, UpgradeLock, Verdict as Resolution,
};

use super::{AppliedEntry, Verdict, downtime::is_stop};

pub(crate) fn on_entry(applied: &AppliedEntry<'_>) -> Verdict {
    let AppliedEntry { before, after, mutation, .. } = applied;
    for (name, service) in &after.services {
        if let Some(previous) = before.services.get(name) {
            check_migrations(previous, service, mutation).map_err(|text| ("P2", text))?;
        }
    }
    check_grants(applied)
}

pub(crate) fn check_grants(applied: &AppliedEntry<'_>) -> Verdict {
    let AppliedEntry { before, after, .. } = applied;
    for (name, service) in &after.services {
        for (host, host_service) in after.hosts_declaring(name) {
            let previous = before.hosts.get(host).and_then(|record| record.services.get(name));
            let previous_fence =
                previous.and_then(|previous| previous.change.as_ref()).map(|change| change.fence);
            if let Some(granted) =
                host_service.change.as_ref().filter(|change| Some(change.fence) != previous_fence)
            {
                check_grant(service, host, host_service, granted)?;
            }
        }
        if let Some(active) = service.active() {
            check_parts(after, active)?;
        }
    }
    Ok(())
}

/// A migration never restarts automatically.
fn check_migrations(before: &Service, after: &Service, mutation: &Mutation) -> Result<(), String> {
    let mut running = 0;
    for (release, migration) in after.migrations() {
        let previous = before.migrations().get(release);
        running += migration
            .states()
            .filter(|(_, state)| matches!(state, MigrationState::Running { .. }))
            .count();
        if previous.is_some_and(|previous| Arc::ptr_eq(previous, migration)) {
            continue;
        }
        for (host, state) in migration.states() {
            let previous_state = previous
                .and_then(|previous| previous.states().find(|(other, _)| *other == host))
                .map(|(_, state)| state);
            let previous_state = previous_state.unwrap_or(&MigrationState::Never);
            if !is_valid_transition(previous_state, state, mutation) {
                return Err(format!(
                    "the migration of {release} was {previous_state}, and is {state} after {mutation:?}"
                ));
            }
        }
    }
    if running != usize::from(after.migration_lock().is_some_and(|lock| lock.task == Task::Migrate))
    {
        return Err(format!(
            "{running} migrations run, and the lock is {:?}",
            after.migration_lock()
        ));
    }
    Ok(())
}

fn is_valid_transition(
    before: &MigrationState,
    after: &MigrationState,
    mutation: &Mutation,
) -> bool {
    let is_retry = matches!(
        mutation,
        Mutation::Request {
            request: Request::ResolveMigration { verdict: Resolution::Retry, .. }
                | Request::ReleaseQuarantine { .. }
                | Request::RetryMigration { .. },
            ..
        }
    );
    let not_started = matches!(
        mutation,
        Mutation::Report {
            report: Report::MigrationEnded { end: MigrationEnd::NotStarted { .. }, .. },
            ..
        }
    );
    match (before, after) {
        (_, MigrationState::Never)
            if matches!(
                mutation,
                Mutation::Request {
                    request: Request::SetSchema { .. } | Request::RecordRestore { .. },
                    ..
                }
            ) =>
        {
            true
        }
        (MigrationState::Succeeded, after) => *after == MigrationState::Succeeded,
        (MigrationState::Running { .. }, MigrationState::Never) => not_started,
        (MigrationState::Failed { .. } | MigrationState::Unknown { .. }, MigrationState::Never) => {
            is_retry
        }
        (
            MigrationState::Never | MigrationState::Running { .. },
            MigrationState::Running { .. },
        ) => true,
        (_, MigrationState::Running { .. }) => false,
        _ => true,
    }
}

/// A slot was given to a host.
fn check_grant(
    service: &Service,
    host: &model::HostId,
    host_service: &HostService,
    change: &UpgradeLock,
) -> Verdict {
    let stops_standby = host_service.stands_by && change.to.is_none();
    if change.purpose == Purpose::Park || is_stop(service, change) || stops_standby {
        return Ok(());
    }
    if host_service.excluded.is_some() || host_service.parked.is_some() {
        return Err(("P10", format!("{host} was given a slot, though it is excluded or drained")));
    }
    let Some(to) = &change.to else { return Ok(()) };
    if service.quarantine().contains_key(&to.id) {
        return Err(("P6", format!("{host} was given a slot for {}, which is quarantined", to.id)));
    }
    if !service.migration(to, host).allows_start() {
        return Err((
            "P3",
            format!("{host} was given a slot for {}, which is not migrated", to.id),
        ));
    }
    if !host_service.staged.contains(&to.id) {
        return Err((
            "P9",
            format!("{host} was given a slot for {}, which it does not have", to.id),
        ));
    }
    Ok(())
}

/// Each part of the active rollout matches its host's change, and every pending host can get a
/// turn.
fn check_parts(fleet: &Fleet, active: &Rollout) -> Verdict {
    if matches!(active.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Queued) {
        return Err(("P10", format!("{} is under way, but {}", active.id, active.phase)));
    }
    for (host, part) in &active.parts {
        let host_service =
            fleet.hosts.get(host).and_then(|record| record.services.get(&active.service));
        let change = host_service.and_then(|host_service| host_service.change.as_ref());
        let is_for_rollout =
            change.is_some_and(|change| change.purpose == Purpose::Rollout(active.id));
        let is_consistent = match part.state {
            PartState::Changing => is_for_rollout,
            PartState::Pending | PartState::Changed => !is_for_rollout,
            PartState::Failed | PartState::Dropped => true,
        };
        if !is_consistent {
            let state = part.state.label();
            return Err((
                "P10",
                format!("the part of {host} in {} is {state}: {change:?}", active.id),
            ));
        }
        let is_ineligible = host_service.is_none_or(|host_service| {
            host_service.excluded.is_some() || host_service.parked.is_some()
        });
        if part.state == PartState::Pending && is_ineligible {
            return Err((
                "P10",
                format!("{host} waits for its turn in {}, and can never have it", active.id),
            ));
        }
    }
    Ok(())
}
