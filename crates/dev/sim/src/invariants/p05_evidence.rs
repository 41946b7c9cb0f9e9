//! P5: locks never expire. A slot or the migration lock is freed only by its holder, or by one of three kinds of
//! evidence.

use model::{
    Fence, HostId,
    fleet::{Act, EventKind, Evidence, Fleet, Lock, MigrationLock, PhaseKind, Report, Request, Step},
};

use super::{Applied, Verdict, outages::Outages};
use crate::{coverage::Exception, world::World};

pub(crate) fn on_entry(world: &World, outages: &Outages, applied: &Applied<'_>) -> Verdict {
    let Applied { before, after, act, .. } = applied;
    // A duplicate changes nothing.
    if let Act::Depart { host, evidence } = act
        && before.hosts.get(host) != after.hosts.get(host)
        && !is_valid_evidence(world, before, host, evidence)
    {
        return Err(("P5", format!("{host} departs as {evidence:?}, but still exists")));
    }
    for (name, service) in &before.services {
        for (host, host_service) in before.declaring(name) {
            let Some(change) =
                host_service.change.as_ref().filter(|change| change.phase != PhaseKind::Granted)
            else {
                continue;
            };
            // An operator's stop or a downtime gives a stuck host a new grant in the same slot.
            let has_downtime = service.active().is_some_and(|active| outages.has_downtime(active));
            let is_stopped = change.phase == PhaseKind::Stuck
                && (outages.is_stopped(name) && parks_host(act, host)
                    || has_downtime && stops_host(act, host));
            if holds_slot(after, host, name, change.fence)
                || frees_slot(act, host, change.fence)
                || world.excuses(Exception::StuckHostStopped, is_stopped)
                || world.excuses(
                    Exception::StuckHostTakenOver,
                    is_taken_over(world, applied, host, name, change.fence),
                )
            {
                continue;
            }
            return Err(("P5", format!("{host} loses the slot of fence {} by {act:?}", change.fence)));
        }
        let Some(lock) = &service.migration_lock else { continue };
        let now = after.services.get(name).and_then(|service| service.migration_lock.as_ref());
        if now != Some(lock) && !frees_migration(act, lock) {
            return Err(("P5", format!("{} loses the migration lock by {act:?}", lock.host)));
        }
    }
    Ok(())
}

/// Whether a rollout has replaced the grant of a host that really got stuck in it.
fn is_taken_over(
    world: &World,
    applied: &Applied<'_>,
    host: &HostId,
    name: &model::ServiceName,
    fence: Fence,
) -> bool {
    let mut events =
        applied.after.events.iter().rev().take_while(|event| event.revision == applied.after.revision);
    events.any(|event| {
        matches!(event.kind, EventKind::Granted { .. })
            && event.rollout.is_some()
            && (event.host.as_ref(), event.service.as_ref()) == (Some(host), Some(name))
    }) && world
        .host_number(host)
        .zip(world.service_number(name))
        .is_some_and(|(host, service)| world.got_stuck.contains(&(host, service, fence)))
}

/// Whether the evidence is true.
fn is_valid_evidence(world: &World, before: &Fleet, host: &HostId, evidence: &Evidence) -> bool {
    let Some(node) = world.host_number(host).map(|host| &world.hosts[host]) else { return false };
    let removed = matches!(evidence, Evidence::Removed(_));
    // A removal is also valid if another machine has taken the name.
    let known = before.hosts.get(host).map(|known| &known.state);
    node.terminated && node.removed == removed || removed && known != Some(&node.state)
}

fn holds_slot(fleet: &Fleet, host: &HostId, service: &model::ServiceName, fence: Fence) -> bool {
    let host_service = fleet.hosts.get(host).and_then(|record| record.services.get(service));
    host_service
        .and_then(|host_service| host_service.change.as_ref())
        .is_some_and(|change| change.fence == fence)
}

fn parks_host(act: &Act, host: &HostId) -> bool {
    matches!(act, Act::Plan { steps, .. } if steps.contains(&Step::Park { host: host.clone() }))
}

fn stops_host(act: &Act, host: &HostId) -> bool {
    let is_stop = |step: &Step| matches!(step, Step::StopHost { host: stopped, .. } if stopped == host);
    matches!(act, Act::Plan { steps, .. } if steps.iter().any(is_stop))
}

fn frees_slot(act: &Act, host: &HostId, of: Fence) -> bool {
    match act {
        Act::Report { host: reporter, report, .. } => reporter == host && released_fence(report) == Some(of),
        Act::Depart { host: gone, .. } => gone == host,
        Act::Ask { request: Request::BreakSlot { host: broken }, .. } => broken == host,
        Act::Ask { request: Request::BreakGrant { lock: Lock::SlotOf(broken), fence }, .. } => {
            broken == host && *fence == of
        }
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

fn frees_migration(act: &Act, lock: &MigrationLock) -> bool {
    match act {
        Act::Report { host, report: Report::MigrationEnded { fence, .. }, .. } => {
            *host == lock.host && *fence == lock.fence
        }
        Act::Depart { host, .. } => *host == lock.host,
        Act::Ask { request: Request::BreakMigrationLock, .. } => true,
        Act::Ask { request: Request::BreakGrant { lock: Lock::Migration, fence }, .. } => {
            *fence == lock.fence
        }
        _ => false,
    }
}
