//! P5: locks never expire. A slot or the migration lock is freed only when its holder releases it,
//! the cloud reports the holder as terminated, or an operator removes the holder or breaks the
//! lock.

use model::{
    Fence, HostId,
    fleet::{
        EventKind, Evidence, Fleet, Lock, MigrationLock, Mutation, PhaseKind, Report, Request, Step,
    },
};

use super::{AppliedEntry, Verdict, outages::Outages};
use crate::{coverage::Exception, world::World};

pub(crate) fn on_entry(world: &World, outages: &Outages, applied: &AppliedEntry<'_>) -> Verdict {
    let AppliedEntry { before, after, mutation, .. } = applied;
    // Ignore a duplicate departure, which changes nothing.
    if let Mutation::Depart { host, evidence } = mutation
        && before.hosts.get(host) != after.hosts.get(host)
        && !is_valid_evidence(world, before, host, evidence)
    {
        return Err(("P5", format!("{host} departs as {evidence:?}, but still exists")));
    }
    for (name, service) in &before.services {
        for (host, host_service) in before.hosts_declaring(name) {
            let Some(change) =
                host_service.change.as_ref().filter(|change| change.phase != PhaseKind::Granted)
            else {
                continue;
            };
            // An operator's stop or a downtime gives a stuck host a new grant in the same slot.
            let has_downtime = service.active().is_some_and(|active| outages.has_downtime(active));
            let is_stopped = change.phase == PhaseKind::Stuck
                && (outages.is_stopped(name) && parks_host(mutation, host)
                    || has_downtime && stops_host(mutation, host));
            // A parked host gives its slot up with the service.
            let is_undeclared = change.phase == PhaseKind::Parked
                && matches!(mutation, Mutation::Enrol(it) if it.host == *host && !it.declares.contains_key(name));
            if is_undeclared
                || holds_slot(after, host, name, change.fence)
                || frees_slot(mutation, host, change.fence)
                || world.exempts(Exception::StuckHostStopped, is_stopped)
                || world.exempts(
                    Exception::StuckHostTakenOver,
                    is_taken_over(world, applied, host, name, change.fence),
                )
            {
                continue;
            }
            return Err((
                "P5",
                format!("{host} loses the slot of fence {} by {mutation:?}", change.fence),
            ));
        }
        let Some(lock) = service.migration_lock() else { continue };
        let lock_after = after.services.get(name).and_then(|service| service.migration_lock());
        if lock_after != Some(lock) && !frees_migration(mutation, lock) {
            return Err(("P5", format!("{} loses the migration lock by {mutation:?}", lock.host)));
        }
    }
    Ok(())
}

/// Whether the host really got stuck under `fence`, and this entry gives it a new grant for a
/// rollout.
fn is_taken_over(
    world: &World,
    applied: &AppliedEntry<'_>,
    host: &HostId,
    name: &model::ServiceName,
    fence: Fence,
) -> bool {
    let mut events = applied
        .after
        .events
        .iter()
        .rev()
        .take_while(|event| event.revision == applied.after.revision);
    events.any(|event| {
        matches!(event.kind, EventKind::Granted { .. })
            && event.rollout.is_some()
            && (event.host.as_ref(), event.service.as_ref()) == (Some(host), Some(name))
    }) && world
        .host_number(host)
        .zip(world.service_number(name))
        .is_some_and(|(host, service)| world.stuck_grants.contains(&(host, service, fence)))
}

/// Whether the host was really terminated or removed, as the evidence claims.
fn is_valid_evidence(world: &World, before: &Fleet, host: &HostId, evidence: &Evidence) -> bool {
    let Some(node) = world.host_number(host).map(|host| &world.hosts[host]) else { return false };
    let removed = matches!(evidence, Evidence::Removed(_));
    // A removal is also valid if another machine has taken the name.
    let recorded = before.hosts.get(host).map(|recorded| &recorded.state);
    node.terminated && node.removed == removed || removed && recorded != Some(&node.state)
}

fn holds_slot(fleet: &Fleet, host: &HostId, service: &model::ServiceName, fence: Fence) -> bool {
    let host_service = fleet.hosts.get(host).and_then(|record| record.services.get(service));
    host_service
        .and_then(|host_service| host_service.change.as_ref())
        .is_some_and(|change| change.fence == fence)
}

fn parks_host(mutation: &Mutation, host: &HostId) -> bool {
    matches!(mutation, Mutation::Plan { steps, .. } if steps.contains(&Step::Park { host: host.clone() }))
}

fn stops_host(mutation: &Mutation, host: &HostId) -> bool {
    let is_stop =
        |step: &Step| matches!(step, Step::StopHost { host: stopped, .. } if stopped == host);
    matches!(mutation, Mutation::Plan { steps, .. } if steps.iter().any(is_stop))
}

fn frees_slot(mutation: &Mutation, host: &HostId, slot_fence: Fence) -> bool {
    match mutation {
        Mutation::Report { host: reporter, report, .. } => {
            reporter == host && released_fence(report) == Some(slot_fence)
        }
        Mutation::Depart { host: departed, .. } => departed == host,
        Mutation::Request { request: Request::BreakSlot { host: holder }, .. } => holder == host,
        Mutation::Request {
            request: Request::BreakGrant { lock: Lock::SlotOf(holder), fence },
            ..
        } => holder == host && *fence == slot_fence,
        _ => false,
    }
}

/// The grant that a report releases.
fn released_fence(report: &Report) -> Option<Fence> {
    match report {
        Report::Changed { fence }
        | Report::HandedOff { fence, .. }
        | Report::Reverted { fence }
        | Report::Abandoned { fence, .. } => Some(*fence),
        _ => None,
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
