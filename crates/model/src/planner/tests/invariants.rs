//! Invariants that must hold after every log entry, for any sequence of commands.

use std::collections::BTreeMap;

use crate::{
    Fence, HostId, ReleaseId, ServiceName,
    fleet::{
        Availability, Fleet, HaltedPhase, HostService, Lock, MigrationEnd, MigrationLock,
        MigrationState, Mutation, Outcome, PartState, PhaseKind, Purpose, Report, Request,
        RolloutKind, RolloutPhase, Service, UpgradeLock, Verdict,
    },
};

/// A snapshot taken before an entry is applied, for comparison afterwards.
pub(super) struct Snapshot {
    hosts: BTreeMap<HostId, (Option<UpgradeLock>, Availability, bool)>,
    lock: Option<MigrationLock>,
    migrations: BTreeMap<(ReleaseId, Option<HostId>), MigrationState>,
    completed: Option<ReleaseId>,
}

impl Snapshot {
    pub(super) fn of(fleet: &Fleet, name: &ServiceName) -> Self {
        let service = fleet.services.get(name);
        Self {
            hosts: fleet
                .hosts_declaring(name)
                .map(|(host, host_service)| {
                    (
                        host.clone(),
                        (
                            host_service.change.clone(),
                            host_service.availability,
                            host_service.counted,
                        ),
                    )
                })
                .collect(),
            lock: service.and_then(|service| service.migration_lock().cloned()),
            migrations: service.map(migrations).unwrap_or_default(),
            completed: service
                .and_then(|service| service.last_completed().map(|release| release.id.clone())),
        }
    }

    /// Checks the state after `mutation`.
    pub(super) fn check(
        &self,
        fleet: &Fleet,
        name: &ServiceName,
        mutation: &Mutation,
    ) -> Result<(), String> {
        let Some(service) = fleet.services.get(name) else { return Ok(()) };
        for (host, host_service) in fleet.hosts_declaring(name) {
            let before = self.hosts.get(host);
            let (change, availability) = before
                .map_or((None, Availability::Out), |(change, previous, _)| {
                    (change.as_ref(), *previous)
                });
            let fence = |change: &UpgradeLock| change.fence;
            if let Some(granted) = &host_service.change
                && change.map(fence) != Some(granted.fence)
            {
                check_grant(fleet, name, service, (host, host_service), granted)?;
            }
            let begun = host_service
                .change
                .as_ref()
                .is_some_and(|change| change.phase == PhaseKind::Draining);
            if begun && change.is_some_and(|change| change.phase == PhaseKind::Granted) {
                check_capacity(fleet, name, service, host, availability)?;
            }
            if let Some(change) = change
                && host_service.change.as_ref().map(fence) != Some(change.fence)
                && change.phase != PhaseKind::Granted
                && !(change.phase == PhaseKind::Stuck && host_service.change.is_some())
                && !frees_slot(mutation, host, change.fence)
            {
                return Err(format!(
                    "P5: {host} lost the slot of fence {} by {mutation:?}",
                    change.fence
                ));
            }
            // A host stops counting toward capacity only if it reverts to running nothing. That is
            // possible only before the service's first rollout has completed.
            let has_no_release =
                host_service.current.is_none() && service.last_completed().is_none();
            if before.is_some_and(|(_, _, counted)| *counted)
                && !host_service.counted
                && !has_no_release
            {
                return Err(format!("P1: {host} no longer counts"));
            }
        }
        self.check_migrations(service, mutation)?;
        self.check_rollouts(fleet, name, service)
    }

    /// Promise P2 (migrate once): a started migration is never retried automatically. The migration
    /// lock is freed only by the migration's result, by the departure of the lock's holder, or
    /// by an operator.
    fn check_migrations(&self, service: &Service, mutation: &Mutation) -> Result<(), String> {
        let after = migrations(service);
        for (key, state) in &after {
            let before = self.migrations.get(key).unwrap_or(&MigrationState::Never);
            if let (MigrationState::Running { .. }, MigrationState::Never) = (before, state)
                && !matches!(
                    mutation,
                    Mutation::Report {
                        report: Report::MigrationEnded { end: MigrationEnd::NotStarted { .. }, .. },
                        ..
                    }
                )
            {
                return Err(format!("P2: the migration {key:?} was forgotten by {mutation:?}"));
            }
            let needs_verdict =
                matches!(before, MigrationState::Failed { .. } | MigrationState::Unknown { .. });
            if needs_verdict && *state == MigrationState::Never && !allows_retry(mutation) {
                return Err(format!("P2: the migration {key:?} may be retried after {mutation:?}"));
            }
            if *before == MigrationState::Succeeded && before != state {
                return Err(format!("P2: the migration {key:?} had succeeded, and is {state}"));
            }
            let runs = matches!(state, MigrationState::Running { .. });
            if runs && !matches!(before, MigrationState::Never | MigrationState::Running { .. }) {
                return Err(format!("P2: the migration {key:?} was {before}, and runs again"));
            }
        }
        if let Some(lock) = &self.lock
            && service.migration_lock() != Some(lock)
            && !frees_migration(mutation, lock)
        {
            return Err(format!("P5: {} lost the migration lock by {mutation:?}", lock.host));
        }
        let running =
            after.values().filter(|state| matches!(state, MigrationState::Running { .. })).count();
        if running != usize::from(service.migration_lock().is_some()) {
            return Err(format!(
                "P2: {running} migrations run, the lock is {:?}",
                service.migration_lock()
            ));
        }
        Ok(())
    }

    fn check_rollouts(
        &self,
        fleet: &Fleet,
        name: &ServiceName,
        service: &Service,
    ) -> Result<(), String> {
        let last = service.last_completed().map(|release| &release.id);
        if last != self.completed.as_ref() {
            let proven = service.rollouts().values().rev().find(|rollout| {
                rollout.outcome() == Some(&Outcome::Completed)
                    && rollout.target.as_ref().map(|target| &target.id) == last
            });
            if !proven.is_some_and(|rollout| rollout.is_proven()) {
                return Err(format!("P7: {last:?} completed, but no host has it"));
            }
        }
        if let Some(last) = last.filter(|last| service.quarantine().contains_key(*last)) {
            return Err(format!("P6: the last completed release {last} is quarantined"));
        }
        let Some(active) = service.active() else { return Ok(()) };
        let target = active.target.as_ref().map(|target| &target.id);
        let is_quarantined = target.is_some_and(|target| service.quarantine().contains_key(target));
        let stopped =
            matches!(active.phase, RolloutPhase::Halted { during: HaltedPhase::Rolling, .. });
        if is_quarantined && !stopped {
            return Err(format!("P6: {} is {} with a quarantined target", active.id, active.phase));
        }
        if matches!(active.phase, RolloutPhase::RollingBack { .. } | RolloutPhase::Queued) {
            return Err(format!("{} is under way, but {}", active.id, active.phase));
        }
        for (host, part) in &active.parts {
            let host_service = fleet.hosts.get(host).and_then(|record| record.services.get(name));
            let change = host_service.and_then(|host_service| host_service.change.as_ref());
            let has_grant =
                change.is_some_and(|change| change.purpose == Purpose::Rollout(active.id));
            let is_consistent = match part.state {
                PartState::Changing => has_grant,
                PartState::Pending | PartState::Changed => !has_grant,
                PartState::Failed | PartState::Dropped => true,
            };
            if !is_consistent {
                return Err(format!(
                    "the part of {host} in {} is {:?}: {change:?}",
                    active.id, part.state
                ));
            }
            if part.state == PartState::Pending
                && host_service.is_none_or(|host_service| {
                    host_service.excluded.is_some() || host_service.parked.is_some()
                })
            {
                return Err(format!(
                    "{host} waits for its turn in {}, and can never have it",
                    active.id
                ));
            }
        }
        Ok(())
    }
}

fn migrations(service: &Service) -> BTreeMap<(ReleaseId, Option<HostId>), MigrationState> {
    let entries = |(release, record): (&ReleaseId, &std::sync::Arc<crate::fleet::Migrations>)| {
        let states =
            record.states().map(|(host, state)| ((release.clone(), host.cloned()), state.clone()));
        states.collect::<Vec<_>>()
    };
    service.migrations().iter().flat_map(entries).collect()
}

/// Checks a new grant against promises P1 (capacity), P3 (migrated first), P6 (quarantine) and P9
/// (staged first).
fn check_grant(
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
    (host, host_service): (&HostId, &HostService),
    change: &UpgradeLock,
) -> Result<(), String> {
    check_capacity(fleet, name, service, host, host_service.availability)?;
    let policy = &service.policy;
    let is_rollback = service.active().is_some_and(|active| {
        matches!(active.kind, RolloutKind::RollbackOf { .. } | RolloutKind::Rollback)
            && change.purpose == Purpose::Rollout(active.id)
    });
    let slots = if is_rollback {
        policy.rollback_parallel.max(policy.max_unavailable)
    } else {
        policy.max_unavailable
    };
    let counted = fleet
        .hosts_declaring(name)
        .filter(|(_, host_service)| host_service.counts_toward_capacity());
    let taken = counted.filter(|(_, host_service)| host_service.change.is_some()).count();
    if host_service.counts_toward_capacity() && taken > slots.get() as usize {
        return Err(format!("P1: {taken} slots are taken of {slots}, the last by {host}"));
    }
    let park = change.purpose == Purpose::Park;
    if !park && (host_service.excluded.is_some() || host_service.parked.is_some()) {
        return Err(format!("{host} got a slot although it is excluded or drained"));
    }
    let Some(to) = change.to.as_ref().filter(|_| !park) else { return Ok(()) };
    if service.quarantine().contains_key(&to.id) {
        return Err(format!("P6: {host} got a slot for the quarantined {}", to.id));
    }
    if !service.migration(to, host).allows_start() {
        return Err(format!("P3: {host} got a slot for {}, which is not migrated", to.id));
    }
    if !host_service.staged.contains(&to.id) {
        return Err(format!("P9: {host} got a slot for {}, which it does not have", to.id));
    }
    Ok(())
}

/// Promise P1 (capacity): a host that may be in service is taken out only within `max_unavailable`.
fn check_capacity(
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
    host: &HostId,
    availability: Availability,
) -> Result<(), String> {
    let is_counted = fleet
        .hosts_declaring(name)
        .any(|(other, host_service)| other == host && host_service.counts_toward_capacity());
    let out = fleet
        .hosts_declaring(name)
        .filter(|(_, host_service)| host_service.counts_toward_capacity() && host_service.is_out())
        .count();
    let limit = service.policy.max_unavailable.get() as usize;
    if is_counted && availability != Availability::Out && out > limit {
        return Err(format!("P1: taking {host} out makes {out} unavailable, limit {limit}"));
    }
    Ok(())
}

fn frees_slot(mutation: &Mutation, host: &HostId, slot_fence: Fence) -> bool {
    match mutation {
        Mutation::Report { host: reporter, report, .. } => {
            let fence = match report {
                Report::Changed { fence }
                | Report::Reverted { fence }
                | Report::Abandoned { fence, .. } => fence,
                _ => return false,
            };
            reporter == host && *fence == slot_fence
        }
        Mutation::Depart { host: gone, .. } => gone == host,
        Mutation::Request { request: Request::BreakSlot { host: broken }, .. } => broken == host,
        Mutation::Request {
            request: Request::BreakGrant { lock: Lock::SlotOf(broken), fence },
            ..
        } => broken == host && *fence == slot_fence,
        _ => false,
    }
}

fn frees_migration(mutation: &Mutation, lock: &MigrationLock) -> bool {
    match mutation {
        Mutation::Report { host, report: Report::MigrationEnded { fence, .. }, .. } => {
            *host == lock.host && *fence == lock.fence
        }
        Mutation::Depart { host, .. } => *host == lock.host,
        Mutation::Request { request: Request::BreakMigrationLock, .. } => true,
        Mutation::Request {
            request: Request::BreakGrant { lock: Lock::Migration, fence }, ..
        } => *fence == lock.fence,
        _ => false,
    }
}

fn allows_retry(mutation: &Mutation) -> bool {
    matches!(
        mutation,
        Mutation::Request {
            request: Request::ResolveMigration { verdict: Verdict::Retry, .. }
                | Request::ReleaseQuarantine { .. },
            ..
        }
    )
}
