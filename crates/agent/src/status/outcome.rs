//! Computes the final result of a rollout, which ends a `watch` stream (P12 in
//! docs/ARCHITECTURE.md).

use std::{collections::BTreeSet, sync::Arc};

use api::{
    Exit, failure_to_wire, outcome_to_wire,
    v1::{self, Ended},
};
use model::{
    HostId, RolloutId, ServiceName,
    fleet::{
        Availability, ChangeOutcome, EXIT_HALTED, EventKind, Fleet, Halt, HostService,
        MigrationState, Outcome, PhaseKind, Rollout, RolloutKind, RolloutPhase, Task,
        stored_reason::StoredReason,
    },
    system::Reboot,
};

use super::advice;

/// The services of a push or its rollback, in push order. `Rollout::joint` is not enough: it is
/// empty in a rollback, and in a rollout that could not be rolled back with the others.
pub(crate) fn services(fleet: &Fleet, service: &ServiceName, id: RolloutId) -> Vec<ServiceName> {
    let cause = |rollout: &Rollout| match rollout.kind {
        RolloutKind::RollbackOf { rollout, .. } => rollout,
        _ => rollout.id,
    };
    let all = || fleet.services.values().filter_map(|record| record.rollouts().get(&id));
    let Some(own) = all().find(|rollout| rollout.service == *service) else {
        return vec![service.clone()];
    };
    let mut names: Vec<_> =
        all().filter(|it| cause(it) == cause(own)).map(|it| it.service.clone()).collect();
    names.sort_by_key(|name| all().find_map(|it| it.joint.iter().position(|other| other == name)));
    names
}

/// Returns a halt as soon as any service is halted, or else the worst result once all services have
/// one.
pub(crate) fn combined(fleet: &Fleet, services: &[ServiceName], id: RolloutId) -> Option<Ended> {
    if let [only] = services {
        return for_service(fleet, only, id);
    }
    // A busy service may have dropped its finished rollout from the history.
    let is_kept = |name: &&ServiceName| {
        fleet.services.get(*name).is_some_and(|it| it.rollouts().contains_key(&id))
    };
    let per_service: Vec<_> =
        services.iter().filter(is_kept).map(|name| (name, for_service(fleet, name, id))).collect();
    let results = || per_service.iter().filter_map(|(name, ended)| Some((name, ended.as_ref()?)));
    // On a tie, prefer the service that failed over those that were rolled back with it.
    let (name, worst) = results().min_by_key(|(_, it)| {
        (
            Exit::WORST_FIRST.iter().position(|exit| exit.code() == it.exit()),
            it.failures.is_empty(),
            it.reason.is_empty(),
        )
    })?;
    if worst.exit() != EXIT_HALTED && results().count() < per_service.len() {
        return None;
    }
    let outcomes = per_service.iter().map(|(name, ended)| v1::ServiceOutcome {
        service: name.to_string(),
        outcome: ended.as_ref().map(|ended| ended.outcome),
    });
    Some(Ended {
        reason: if worst.reason.is_empty() {
            String::new()
        } else {
            format!("{name}: {}", worst.reason)
        },
        failures: results().flat_map(|(_, ended)| ended.failures.clone()).collect(),
        services: outcomes.collect(),
        ..worst.clone()
    })
}

/// One service's result: the outcome of the rollout and of any rollback that it caused, or a halt
/// that awaits an operator. `None` while there is no result yet.
fn for_service(fleet: &Fleet, service: &ServiceName, id: RolloutId) -> Option<Ended> {
    let rollouts = fleet.services.get(service)?.rollouts();
    let rollout = rollouts.get(&id)?;
    let caused = |other: &&Arc<Rollout>| matches!(other.kind, RolloutKind::RollbackOf { rollout, .. } if rollout == id);
    let rollback = rollouts.values().find(caused);
    // A rollout that fails without a rollback, such as a restart, ends before its hosts have
    // recovered.
    let changes = fleet.hosts_declaring(service).filter_map(|(host, host_service)| {
        Some((host, host_service, host_service.change.as_ref()?))
    });
    let is_failed = rollout.outcome() == Some(&Outcome::Failed) && rollback.is_none();
    let (stuck, reverting): (Vec<_>, Vec<_>) = changes
        .filter(|(_, _, change)| is_failed && change.purpose.rollout() == Some(id))
        .partition(|(_, host_service, change)| {
            change.phase == PhaseKind::Stuck || host_service.availability == Availability::Unknown
        });
    let (outcome, exit_code, reason, next) = match &rollout.phase {
        _ if !reverting.is_empty() => return None,
        _ if !stuck.is_empty() => {
            let why = |(host, host_service, _): &(&HostId, &HostService, _)| {
                format!(
                    "{host} is out of service: {}",
                    host_service.out_reason.as_deref().unwrap_or_default()
                )
            };
            let reason = stuck.iter().map(why).collect::<Vec<_>>().join("; ");
            let next = format!("`deployinator status {service}` shows how to restore it");
            (outcome_to_wire(&Outcome::Failed), Outcome::RollbackFailed.exit_code(), reason, next)
        }
        RolloutPhase::Ended { outcome } => {
            let failure = rollout
                .failures
                .first()
                .map(|(host, failure)| format!("{host}: {}", failure.reason));
            let why = rollout
                .gating
                .fired
                .as_ref()
                .map(|alarm| format!("alarm {alarm} fired"))
                .or(failure);
            let quarantined = quarantined(fleet, rollout);
            let next = advice::next_step(fleet, rollout, outcome, quarantined.as_deref());
            let reason =
                why.or(quarantined).or_else(|| skipped_reboots(fleet, rollout)).unwrap_or_default();
            (outcome_to_wire(outcome), outcome.exit_code(), reason, next)
        }
        RolloutPhase::Halted { why, .. } => {
            let next = advice::after_halt(fleet, fleet.services.get(service)?, rollout, why);
            (
                (v1::Outcome::Halted.into(), None),
                EXIT_HALTED,
                halt_reason(fleet, rollout, why),
                next,
            )
        }
        _ => return None,
    };
    let release = rollout.target.as_ref().map(|target| &target.id);
    let failures =
        rollout.failures.iter().map(|(host, failure)| failure_to_wire(host, release, failure));
    Some(Ended {
        rollout: rollout.id.0,
        outcome: outcome.0,
        exit_code: exit_code.into(),
        rollback: rollback.map(|rollback| rollback.id.0),
        rollback_outcome: rollback
            .and_then(|rollback| rollback.outcome())
            .map(|outcome| outcome_to_wire(outcome).0),
        superseded_by: outcome.1,
        reason,
        next,
        failures: failures.collect(),
        tail: halting_output(fleet, rollout).unwrap_or_default(),
        services: Vec::new(),
    })
}

/// Names the hosts that a completed `reboot --if-needed` has skipped.
fn skipped_reboots(fleet: &Fleet, rollout: &Rollout) -> Option<String> {
    if rollout.reboot != Some(Reboot::IfNeeded) || rollout.outcome() != Some(&Outcome::Completed) {
        return None;
    }
    let events = fleet.events.iter().filter(|event| event.rollout == Some(rollout.id));
    let hosts =
        untouched(events.filter_map(|event| Some((event.host.as_ref()?.as_str(), &event.kind))));
    let more = if rollout.id.0 < fleet.last_evicted.0 {
        " (earlier hosts are no longer on record)"
    } else {
        ""
    };
    (!hosts.is_empty())
        .then(|| format!("skipped {}, which needed no reboot{more}", hosts.join(", ")))
}

/// The hosts whose change was granted and then succeeded without passing through any phase, so they
/// did not reboot.
fn untouched<'a>(events: impl Iterator<Item = (&'a str, &'a EventKind)>) -> Vec<&'a str> {
    let mut granted = BTreeSet::new();
    let mut moved = BTreeSet::new();
    let mut done = BTreeSet::new();
    for (host, kind) in events {
        match kind {
            EventKind::Granted { .. } => granted.insert(host),
            EventKind::HostPhaseChanged { .. } => moved.insert(host),
            EventKind::HostSettled { end: ChangeOutcome::Changed, .. } => done.insert(host),
            _ => continue,
        };
    }
    granted.intersection(&done).copied().filter(|host| !moved.contains(host)).collect()
}

fn quarantined(fleet: &Fleet, rollout: &Rollout) -> Option<String> {
    let target = rollout.target.as_ref()?;
    Some(fleet.services.get(&rollout.service)?.quarantine().get(&target.id)?.reason.clone())
}

/// After a failed second copy, leads with the process's own error: a bad release is the more common
/// cause.
fn halt_reason(fleet: &Fleet, rollout: &Rollout, why: &Halt) -> String {
    let Halt::Setback { host, times: 1, reason } = why else { return why.to_string() };
    let error = StoredReason(reason).without_guess();
    let mut text = format!("the new process on {host} failed: {error}");

    let record = fleet.hosts.get(host).and_then(|it| it.services.get(&rollout.service));
    if record.is_some_and(|it| it.availability == Availability::In) {
        text += ". The old release still serves";
    }
    format!("{text}. {}", rollout.stop_first_advice(reason))
}

/// The last output of the backup, migration or process that halted the rollout.
fn halting_output(fleet: &Fleet, rollout: &Rollout) -> Option<String> {
    let record = fleet.services.get(&rollout.service)?;
    let target = &rollout.target.as_ref()?.id;
    let state = match &rollout.phase {
        RolloutPhase::Halted { why: Halt::Setback { .. }, .. } => {
            let mut events = fleet.events.iter().rev().filter(|it| it.rollout == Some(rollout.id));
            return events.find_map(|event| match &event.kind {
                EventKind::HostFailed { failure, .. } => Some(failure.tail.to_string()),
                _ => None,
            });
        }
        RolloutPhase::Halted { why: Halt::BackupFailed { .. }, .. } => {
            let shares_database = |name: &ServiceName| {
                *name == rollout.service || record.database().partners.contains(name)
            };
            let mut events = fleet
                .events
                .iter()
                .rev()
                .filter(|it| it.service.as_ref().is_some_and(shares_database));
            events.find_map(|event| match &event.kind {
                EventKind::Task { task: Task::BackupForMigrate, release, state }
                    if release == target =>
                {
                    Some(state)
                }
                _ => None,
            })?
        }
        RolloutPhase::Halted { .. } => &record.migrations().get(target)?.fleet,
        _ => return None,
    };
    match state {
        MigrationState::Failed { tail, .. } | MigrationState::Unknown { tail, .. } => {
            Some(tail.to_string())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use model::{Fence, Incarnation, Revision};

    use super::*;

    #[test]
    fn host_counts_as_skipped_only_with_full_record() {
        let fence = Fence { incarnation: Incarnation(0), revision: Revision(1) };
        let granted = &EventKind::Granted { fence, to: None };
        let moved = &EventKind::HostPhaseChanged {
            from: PhaseKind::Granted,
            to: PhaseKind::Draining,
            reason: None,
        };
        let done = &EventKind::HostSettled { release: None, end: ChangeOutcome::Changed };
        let hosts = ["h1", "h2", "h2", "h2", "h3", "h3", "h4"];
        let kinds = [done, granted, moved, done, granted, done, granted];
        assert_eq!(untouched(hosts.into_iter().zip(kinds)), ["h3"]);
    }
}
