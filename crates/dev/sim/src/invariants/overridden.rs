//! Tracks operator overrides. After a slot is broken, the operator is responsible for its host until the fleet's
//! record is accurate again.

use std::collections::BTreeSet;

use model::{
    HostId, ReleaseId, ServiceName,
    fleet::{Act, Lock, Reply, Request},
};

use super::Applied;
use crate::{
    HostIndex, ServiceIndex,
    world::{Instance, World},
};

#[derive(Default)]
pub(crate) struct Overridden {
    hosts: BTreeSet<(ServiceIndex, HostIndex)>,
    /// Those of them that the fleet could not see when it granted a migration lock.
    hidden: BTreeSet<(ServiceIndex, HostIndex)>,
    /// All hosts whose slot was ever broken.
    broken: BTreeSet<(ServiceIndex, HostIndex)>,
    /// Releases whose quarantine an operator has lifted.
    released: BTreeSet<(ServiceIndex, ReleaseId)>,
}

impl Overridden {
    pub(crate) fn contains(&self, service: ServiceIndex, host: HostIndex) -> bool {
        self.hosts.contains(&(service, host))
    }

    pub(crate) fn was_broken(&self, instance: Instance) -> bool {
        self.broken.contains(&(instance.service, instance.host))
    }

    pub(crate) fn was_hidden(&self, instance: Instance) -> bool {
        self.hidden.contains(&(instance.service, instance.host))
    }

    /// Whether an operator has released it from quarantine.
    pub(crate) fn was_released(&self, service: ServiceIndex, release: &ReleaseId) -> bool {
        self.released.contains(&(service, release.clone()))
    }

    pub(crate) fn on_entry(&mut self, world: &World, applied: &Applied<'_>) {
        if world.services.iter().any(|name| applied.new_lock(name).is_some()) {
            self.hidden.extend(
                self.hosts.iter().filter(|(service, host)| !is_known(world, applied, *service, *host)),
            );
        }
        if let Some((service, host)) = broken(applied)
            && let (Some(service), Some(host)) = (world.service_number(service), world.host_number(host))
        {
            self.hosts.insert((service, host));
            self.broken.insert((service, host));
        }
        if let Some(release) = applied.unquarantined() {
            let was_quarantined = |name| {
                applied.before.services.get(name).is_some_and(|it| it.quarantine.contains_key(release))
            };
            let services = world.services.iter().enumerate().filter(|(_, name)| was_quarantined(*name));
            self.released.extend(services.map(|(service, _)| (service, release.clone())));
        }
        if let Act::Report { service, host, .. } = applied.act
            && let (Some(service), Some(host)) = (world.service_number(service), world.host_number(host))
            && self.contains(service, host)
            && is_known(world, applied, service, host)
        {
            self.hosts.remove(&(service, host));
        }
    }
}

/// The service and host whose slot this entry has broken.
fn broken<'a>(applied: &'a Applied<'_>) -> Option<(&'a ServiceName, &'a HostId)> {
    let Act::Ask { service, request, .. } = applied.act else { return None };
    match (request, applied.reply) {
        (Request::BreakSlot { host } | Request::BreakGrant { lock: Lock::SlotOf(host), .. }, Reply::Done) => {
            Some((service, host))
        }
        _ => None,
    }
}

/// Whether the fleet's record of the host matches its ledger.
fn is_known(world: &World, applied: &Applied<'_>, service: ServiceIndex, host: HostIndex) -> bool {
    let record = applied.after.hosts.get(&world.hosts[host].name);
    let recorded = record.and_then(|record| record.services.get(&world.services[service]));
    let ledger = &world.hosts[host].disks[service].ledger;
    recorded.is_some_and(|recorded| {
        let changes = recorded.change.as_ref().map(|change| change.fence);
        changes == ledger.change.as_ref().map(|change| change.fence) && recorded.current == ledger.serving
    })
}
