//! Tracks operator overrides. After a slot is broken, the operator is responsible for its host
//! until the fleet's record is accurate again.

use std::collections::BTreeSet;

use model::{
    HostId, ReleaseId, ServiceName,
    fleet::{Lock, Mutation, Reply, Request},
};

use super::AppliedEntry;
use crate::{
    HostIndex, ServiceIndex,
    world::{Instance, World},
};

#[derive(Default)]
pub(crate) struct Overrides {
    /// The hosts whose slot was broken, until the fleet's record of them is accurate again.
    hosts: BTreeSet<(ServiceIndex, HostIndex)>,
    /// The subset of `hosts` whose record was inaccurate when the fleet granted a migration lock.
    untracked: BTreeSet<(ServiceIndex, HostIndex)>,
    /// All hosts whose slot was ever broken.
    broken: BTreeSet<(ServiceIndex, HostIndex)>,
    /// Releases whose quarantine an operator has lifted.
    unquarantined: BTreeSet<(ServiceIndex, ReleaseId)>,
}

impl Overrides {
    pub(crate) fn contains(&self, service: ServiceIndex, host: HostIndex) -> bool {
        self.hosts.contains(&(service, host))
    }

    pub(crate) fn had_slot_broken(&self, instance: Instance) -> bool {
        self.broken.contains(&(instance.service, instance.host))
    }

    pub(crate) fn was_untracked(&self, instance: Instance) -> bool {
        self.untracked.contains(&(instance.service, instance.host))
    }

    /// Whether an operator has lifted the release's quarantine.
    pub(crate) fn was_unquarantined(&self, service: ServiceIndex, release: &ReleaseId) -> bool {
        self.unquarantined.contains(&(service, release.clone()))
    }

    pub(crate) fn on_entry(&mut self, world: &World, applied: &AppliedEntry<'_>) {
        if world.services.iter().any(|name| applied.new_lock(name).is_some()) {
            self.untracked.extend(
                self.hosts.iter().filter(|(service, host)| {
                    !record_matches_ledger(world, applied, *service, *host)
                }),
            );
        }
        if let Some((service, host)) = broken_slot(applied)
            && let (Some(service), Some(host)) =
                (world.service_number(service), world.host_number(host))
        {
            self.hosts.insert((service, host));
            self.broken.insert((service, host));
        }
        // P6 tests the cause: both releases of a rollback have failed.
        if let Mutation::Report { service, report: model::fleet::Report::Stuck { .. }, .. } =
            applied.mutation
            && let Some(number) = world.service_number(service)
            && let Some(before) = applied.before.services.get(service)
        {
            let remaining = applied.after.services[service].quarantine();
            let lifted = before.quarantine().keys().filter(|it| !remaining.contains_key(*it));
            self.unquarantined.extend(lifted.map(|release| (number, release.clone())));
        }
        if let Some(release) = applied.unquarantined() {
            let was_quarantined = |name| {
                applied
                    .before
                    .services
                    .get(name)
                    .is_some_and(|it| it.quarantine().contains_key(release))
            };
            let services =
                world.services.iter().enumerate().filter(|(_, name)| was_quarantined(*name));
            self.unquarantined.extend(services.map(|(service, _)| (service, release.clone())));
        }
        if let Mutation::Report { service, host, .. } = applied.mutation
            && let (Some(service), Some(host)) =
                (world.service_number(service), world.host_number(host))
            && self.contains(service, host)
            && record_matches_ledger(world, applied, service, host)
        {
            self.hosts.remove(&(service, host));
        }
    }
}

/// The service and host whose slot this entry has broken.
fn broken_slot<'a>(applied: &'a AppliedEntry<'_>) -> Option<(&'a ServiceName, &'a HostId)> {
    let Mutation::Request { service, request, .. } = applied.mutation else { return None };
    match (request, applied.reply) {
        (
            Request::BreakSlot { host } | Request::BreakGrant { lock: Lock::SlotOf(host), .. },
            Reply::Done,
        ) => Some((service, host)),
        _ => None,
    }
}

/// Whether the fleet's record of the host matches its ledger.
fn record_matches_ledger(
    world: &World,
    applied: &AppliedEntry<'_>,
    service: ServiceIndex,
    host: HostIndex,
) -> bool {
    let record = applied.after.hosts.get(&world.hosts[host].name);
    let recorded = record.and_then(|record| record.services.get(&world.services[service]));
    let ledger = &world.hosts[host].disks[service].ledger;
    recorded.is_some_and(|recorded| {
        let fence = recorded.change.as_ref().map(|change| change.fence);
        fence == ledger.change.as_ref().map(|change| change.fence)
            && recorded.current == ledger.serving
    })
}
