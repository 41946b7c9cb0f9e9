//! P1 capacity: deployinator never takes a host out if more than `max_unavailable` hosts would then
//! be out.
//!
//! The fleet's records are checked at every grant and every permission to begin. The real state is
//! checked whenever a serving host is disrupted, counting only the hosts that deployinator took
//! out. The limit does not apply to `stop`, during which no host may start, or to the grants that
//! stop hosts for a downtime.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Fence, ServiceName,
    fleet::{Availability, Fleet, HostService, PhaseKind, Purpose, Request, RolloutKind, Service},
};

use super::{
    AppliedEntry, Verdict,
    downtime::is_stop,
    outages::Outages,
    overridden::Overrides,
    soaks::{is_past_canary, is_urgent},
};
use crate::{
    HostIndex, ServiceIndex,
    coverage::Exception,
    world::{Instance, World},
};

pub(crate) struct Capacity {
    /// For each service, the hosts that an unfinished change has taken out.
    taken_out: Vec<BTreeMap<HostIndex, Fence>>,
    /// For each service, the largest `max_unavailable` that has applied since a host was taken
    /// out.
    budget: Vec<u32>,
    /// Hosts that were recorded as out when they were allowed to begin. They need no budget, even
    /// if they recover.
    known_out: BTreeSet<(ServiceIndex, HostIndex)>,
    /// Changes that were under way while their service was stopped.
    stopped: BTreeSet<(ServiceIndex, Fence)>,
    /// Changes that were under way while their host was excluded. Their slots may have gone to
    /// others, and `include` cannot undo that.
    excluded: BTreeSet<(ServiceIndex, HostIndex, Fence)>,
    /// Changes that do not count toward the limit, because of `after_canary = "together"`.
    unbudgeted: BTreeSet<(ServiceIndex, HostIndex, Fence)>,
}

impl Capacity {
    pub(crate) fn new(services: usize) -> Self {
        Self {
            taken_out: vec![BTreeMap::new(); services],
            budget: vec![0; services],
            known_out: BTreeSet::new(),
            stopped: BTreeSet::new(),
            excluded: BTreeSet::new(),
            unbudgeted: BTreeSet::new(),
        }
    }

    pub(crate) fn on_entry(
        &mut self,
        world: &World,
        outages: &Outages,
        applied: &AppliedEntry<'_>,
    ) -> Verdict {
        for (name, service) in &applied.after.services {
            if let Some(number) = world.service_number(name) {
                self.update_budget(applied.after, name, number);
                self.record_excluded(world, applied.after, number);
                self.record_unbudgeted(world, applied, number)?;
            }
            self.record_known_out(world, applied, name);
            if service.stopped().is_some() {
                if !outages.is_stopped(name) {
                    return Err(("P1", format!("{name} is stopped without a request")));
                }
                let changes = applied
                    .after
                    .hosts_declaring(name)
                    .filter_map(|(_, host_service)| host_service.change.as_ref());
                let begun = changes.filter(|change| change.phase != PhaseKind::Granted);
                self.stopped.extend(
                    begun.filter_map(|change| Some((world.service_number(name)?, change.fence))),
                );
                check_stopped(world, outages, applied.after, name, service)
                    .map_err(|text| ("P1", text))?;
                continue;
            }
            let has_downtime = service.active().is_some_and(|active| outages.has_downtime(active));
            let granted = applied
                .after
                .hosts_declaring(name)
                .filter_map(|(_, host_service)| applied.new_change(host_service));
            let stops = granted.filter(|change| has_downtime && is_stop(service, change));
            self.stopped.extend(
                stops.filter_map(|change| Some((world.service_number(name)?, change.fence))),
            );
            check_records(world, outages, applied.before, applied.after, name, service)
                .map_err(|text| ("P1", text))?;
        }
        Ok(())
    }

    /// Updates the limit to check against. A lowered limit applies only once the changes begun
    /// under the old limit have ended, because a change may begin long before it disrupts
    /// anything.
    fn update_budget(&mut self, fleet: &Fleet, name: &ServiceName, number: ServiceIndex) {
        let limit = limit(fleet, name);
        let mut changes = fleet
            .hosts_declaring(name)
            .filter_map(|(_, host_service)| host_service.change.as_ref());
        let has_begun = changes.any(|change| change.phase != PhaseKind::Granted);
        let is_idle = self.taken_out[number].is_empty() && !has_begun;
        self.budget[number] = if is_idle { limit } else { self.budget[number].max(limit) };
    }

    fn record_unbudgeted(
        &mut self,
        world: &World,
        applied: &AppliedEntry<'_>,
        service: ServiceIndex,
    ) -> Verdict {
        let name = &world.services[service];
        for (host, host_service) in applied.after.hosts_declaring(name) {
            let Some(change) =
                applied.new_change(host_service).filter(|change| change.pace.together)
            else {
                continue;
            };
            if change.order.replaces() || !is_past_canary(&applied.after.services[name], change) {
                return Err((
                    "P1",
                    format!("{host} gets a grant without budget, but must take a slot"),
                ));
            }
            self.unbudgeted
                .extend(world.host_number(host).map(|host| (service, host, change.fence)));
        }
        Ok(())
    }

    fn record_excluded(&mut self, world: &World, fleet: &Fleet, service: ServiceIndex) {
        for (host, host_service) in fleet.hosts_declaring(&world.services[service]) {
            if host_service.excluded.is_some()
                && let Some(change) =
                    host_service.change.as_ref().filter(|it| it.phase != PhaseKind::Granted)
                && let Some(host) = world.host_number(host)
            {
                self.excluded.insert((service, host, change.fence));
                self.taken_out[service].remove(&host);
            }
        }
    }

    fn record_known_out(&mut self, world: &World, applied: &AppliedEntry<'_>, name: &ServiceName) {
        let Some(service) = world.service_number(name) else { return };
        for (host, host_service) in applied.after.hosts_declaring(name) {
            let previous =
                applied.before.hosts.get(host).and_then(|record| record.services.get(name));
            let (Some(host), Some(previous)) = (world.host_number(host), previous) else {
                continue;
            };
            let phase = |host_service: &HostService| {
                host_service.change.as_ref().map(|change| change.phase)
            };
            if phase(host_service) == phase(previous) {
                continue;
            }
            if phase(previous) == Some(PhaseKind::Granted)
                && previous.availability == Availability::Out
            {
                self.known_out.insert((service, host));
            } else if phase(host_service).is_none() {
                self.known_out.remove(&(service, host));
            }
        }
    }

    /// A host is taken out, or its process is stopped.
    pub(crate) fn check_disruption(
        &mut self,
        world: &World,
        overrides: &Overrides,
        instance: Instance,
    ) -> Verdict {
        let Instance { host, service, .. } = instance;
        let counts = |host: HostIndex| {
            let record = world.fleet.hosts.get(&world.hosts[host].name);
            record
                .and_then(|record| record.services.get(&world.services[service]))
                .is_some_and(|host_service| is_counted(host_service))
        };
        let change = |host: HostIndex| {
            world.hosts[host].disks[service].ledger.change.as_ref().map(|change| change.fence)
        };
        self.taken_out[service]
            .retain(|host, fence| change(*host) == Some(*fence) && counts(*host));
        let Some(fence) = change(host).filter(|_| world.service_record(service).is_some()) else {
            return Ok(());
        };
        self.update_budget(&world.fleet, &world.services[service], service);
        if !counts(host)
            || !world.is_in_service(host, service)
            || self.taken_out[service].contains_key(&host)
            || overrides.contains(service, host)
        {
            return Ok(());
        }
        // `p13_no_gap` checks that an overlap keeps the host in service. A host that stops first
        // needs budget.
        let overlaps =
            world.ledger(instance).change.as_ref().is_some_and(|change| !change.order.replaces());
        if overlaps && self.unbudgeted.contains(&(service, host, fence)) {
            return Ok(());
        }
        let exclusion = Request::Exclude { host: world.hosts[host].name.clone() };
        let was_excluded = self.excluded.contains(&(service, host, fence))
            && world.was_requested(|request| *request == exclusion);
        let is_stopped = self.stopped.contains(&(service, fence));
        if self.known_out.contains(&(service, host))
            || world.exempts(Exception::Stop, is_stopped)
            || world.exempts(Exception::Included, was_excluded)
        {
            return Ok(());
        }
        let others =
            self.taken_out[service].keys().filter(|other| !overrides.contains(service, **other));
        let out = 1 + u32::try_from(others.count()).unwrap_or(u32::MAX);
        let budget = self.budget[service];
        if out > budget {
            let text =
                format!("with h{host}, changes have taken {out} hosts out; the limit is {budget}");
            return Err(("P1", text));
        }
        self.taken_out[service].insert(host, fence);
        Ok(())
    }
}

/// Whether the host counts toward capacity. Like `is_out`, this restates the promise independently
/// of `model`.
fn is_counted(host_service: &HostService) -> bool {
    host_service.counted && host_service.excluded.is_none() && !host_service.stands_by
}

/// The number of hosts that may be out. A percentage is rounded down, but to no less than one host.
fn limit(fleet: &Fleet, name: &ServiceName) -> u32 {
    let policy = &fleet.services[name].policy;
    let Some(percent) = policy.max_unavailable_percent else { return policy.max_unavailable.get() };
    let hosts: u32 = fleet
        .hosts_declaring(name)
        .map(|(_, host_service)| u32::from(is_counted(host_service)))
        .sum();
    (hosts * percent / 100).max(1)
}

fn is_out(host_service: &HostService) -> bool {
    host_service.availability != Availability::In || host_service.change.is_some()
}

fn check_stopped(
    world: &World,
    outages: &Outages,
    fleet: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Result<(), String> {
    let starts = |host_service: &HostService| {
        host_service.change.as_ref().is_some_and(|change| {
            change.phase == PhaseKind::Granted && change.purpose != Purpose::Park
        })
    };
    if service.migration_lock().is_some_and(|lock| lock.fence.revision == fleet.revision) {
        return Err(format!("a program may start for {name}, which is stopped"));
    }
    // A stop for a restore suspends the rollout.
    let active = service
        .active()
        .filter(|active| !world.exempts(Exception::Suspended, outages.is_suspended(active)))
        .map(|active| active.id);
    match (active, fleet.hosts_declaring(name).find(|(_, host_service)| starts(host_service))) {
        (Some(rollout), _) => Err(format!("{rollout} is under way, and {name} is stopped")),
        (None, Some((host, _))) => Err(format!("{host} may start {name}, which is stopped")),
        (None, None) => Ok(()),
    }
}

fn check_records(
    world: &World,
    outages: &Outages,
    before: &Fleet,
    after: &Fleet,
    name: &ServiceName,
    service: &Service,
) -> Result<(), String> {
    for (host, host_service) in after.hosts_declaring(name) {
        let previous = before.hosts.get(host).and_then(|record| record.services.get(name));
        let change = previous.and_then(|previous| previous.change.as_ref());
        let availability = previous.map_or(Availability::Out, |previous| previous.availability);
        if host_service.change.as_ref().is_some_and(|change| {
            is_stop(service, change) || (change.pace.together && !change.order.replaces())
        }) {
            continue;
        }
        if let Some(granted) = &host_service.change
            && change.map(|change| change.fence) != Some(granted.fence)
        {
            // A takeover adds no slot, and takes no further host out. `p05_evidence` checks that
            // the host was stuck.
            if change.is_none_or(|change| change.phase != PhaseKind::Stuck) {
                check_budget(after, name, host_service, availability, host.as_str())?;
                check_slots(
                    world,
                    outages,
                    after,
                    name,
                    host_service,
                    granted.purpose,
                    host.as_str(),
                )?;
            }
        }
        let begun =
            host_service.change.as_ref().is_some_and(|change| change.phase == change.order.first());
        if begun && change.is_some_and(|change| change.phase == PhaseKind::Granted) {
            check_budget(after, name, host_service, availability, host.as_str())?;
        }
        let has_no_release = host_service.current.is_none() && service.last_completed().is_none();
        if previous.is_some_and(|previous| previous.counted)
            && !host_service.counted
            && !has_no_release
        {
            return Err(format!("{host} no longer counts"));
        }
    }
    Ok(())
}

/// A host that may be in service is taken out only while the policy has room for it.
fn check_budget(
    fleet: &Fleet,
    name: &ServiceName,
    host_service: &HostService,
    availability: Availability,
    host: &str,
) -> Result<(), String> {
    let out = fleet
        .hosts_declaring(name)
        .filter(|(_, host_service)| is_counted(host_service) && is_out(host_service))
        .count();
    let limit = limit(fleet, name) as usize;
    if is_counted(host_service) && availability != Availability::Out && out > limit {
        return Err(format!(
            "{host} may begin, which leaves {out} hosts out; the limit is {limit}"
        ));
    }
    Ok(())
}

fn check_slots(
    world: &World,
    outages: &Outages,
    fleet: &Fleet,
    name: &ServiceName,
    host_service: &HostService,
    purpose: Purpose,
    host: &str,
) -> Result<(), String> {
    let service = &fleet.services[name];
    // After a downtime, hosts that are out anyway start together.
    let mut recent = service
        .active()
        .into_iter()
        .chain(service.rollouts().values().next_back().map(AsRef::as_ref));
    let was_stopped = (host_service.availability == Availability::Out
        || host_service.current.is_none())
        && recent
            .any(|it| (it.downtime.requested || it.downtime.stopped) && outages.has_downtime(it));
    let policy = &service.policy;
    let is_rollback = service.active().is_some_and(|active| {
        matches!(active.kind, RolloutKind::RollbackOf { .. } | RolloutKind::Rollback)
            && purpose == Purpose::Rollout(active.id)
    });
    // An urgent rollback has no slot limit. The budget is checked separately.
    if is_rollback && service.active().is_some_and(|active| is_urgent(world, active)) {
        return Ok(());
    }
    let limit =
        limit(fleet, name).max(if is_rollback { policy.rollback_parallel.get() } else { 0 });
    let used_slots = fleet
        .hosts_declaring(name)
        .filter(|(_, host_service)| is_counted(host_service) && host_service.change.is_some())
        .count();
    if is_counted(host_service)
        && (limit as usize) < used_slots
        && !world.exempts(Exception::StartTogether, was_stopped)
    {
        return Err(format!("{used_slots} slots are taken of {limit}, the last by {host}"));
    }
    Ok(())
}
