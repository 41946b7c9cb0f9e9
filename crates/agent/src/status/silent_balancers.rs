//! Combines the hosts' reports of missing health checks into one outage for each balancer.

use std::collections::{BTreeMap, BTreeSet};

use api::{format::join_truncated, v1};
use model::{HostId, ServiceName, fleet::Fleet};

use crate::cluster::leadership::LeaderView;

const MAX_NAMES: usize = 3;

/// A balancer that sends no health checks to some or all of its hosts.
pub(crate) struct Outage {
    /// The balancer's address or network.
    pub(crate) source: String,
    pub(crate) services: BTreeSet<ServiceName>,
    hosts: BTreeSet<HostId>,
    balancer: Balancer,
}

enum Balancer {
    /// A host on which `setup` runs Caddy in front of the services.
    Front(HostId),
    UnreachableFront(HostId),
    /// A front host that has left the fleet, but is still named in the other hosts' configuration.
    RemovedFront,
    /// A balancer that `setup` does not manage.
    Unmanaged,
}

pub(crate) fn outages(fleet: &Fleet, view: &LeaderView) -> Vec<Outage> {
    let mut outages = BTreeMap::new();
    // The last report of an unreachable host may be out of date.
    for (host, record) in fleet.present().filter(|(host, _)| !view.silent.contains_key(*host)) {
        for silent in view.profiles.0.get(host).into_iter().flat_map(|it| &it.silent_balancers) {
            let Ok(service) = silent.service.parse::<ServiceName>() else { continue };
            let Some(host_service) = record.services.get(&service) else { continue };
            // Missing checks are expected here: operators may remove a drained or excluded host
            // from their own balancer.
            if !silent.is_site && !host_service.is_included() {
                continue;
            }
            let outage =
                outages.entry((&silent.source, silent.is_site)).or_insert_with(|| Outage {
                    source: silent.source.clone(),
                    services: BTreeSet::new(),
                    hosts: BTreeSet::new(),
                    balancer: identify(fleet, view, silent),
                });
            outage.services.insert(service);
            outage.hosts.insert(host.clone());
        }
    }
    outages.into_values().collect()
}

fn identify(fleet: &Fleet, view: &LeaderView, silent: &v1::SilentBalancer) -> Balancer {
    let Some(ip) = silent.source.parse::<std::net::IpAddr>().ok().filter(|_| silent.is_site) else {
        return Balancer::Unmanaged;
    };
    match fleet.present().find(|(_, record)| record.address.ip() == ip) {
        Some((host, _)) if view.silent.contains_key(host) => {
            Balancer::UnreachableFront(host.clone())
        }
        Some((host, _)) => Balancer::Front(host.clone()),
        None => Balancer::RemovedFront,
    }
}

impl Outage {
    pub(crate) fn summary(&self) -> String {
        let balancer = match &self.balancer {
            Balancer::Front(host) | Balancer::UnreachableFront(host) => format!("Caddy on {host}"),
            Balancer::RemovedFront => format!("Caddy at {}", self.source),
            Balancer::Unmanaged => format!("the balancer at {}", self.source),
        };
        let services = join_truncated(&names(&self.services), MAX_NAMES);
        let hosts = join_truncated(&names(&self.hosts), MAX_NAMES);
        format!("{balancer} sends no health checks to {services} on {hosts}")
    }

    /// Advice for the operator. It never suggests restarting Caddy, which may still serve visitors
    /// through other hosts.
    pub(crate) fn remedy(&self) -> String {
        match &self.balancer {
            Balancer::Front(host) => format!(
                "run `systemctl start caddy` as root on {host}, where `journalctl -u caddy` shows why it stopped. \
                 If it is running, check the firewalls, and run `deployinator setup`"
            ),
            Balancer::UnreachableFront(host) => format!(
                "start {host}, which is unreachable. Until it is back, make sure that DNS or your provider's \
                 balancer sends visitors to another front host, if there is one"
            ),
            Balancer::RemovedFront => {
                "no host of the fleet has that address, so stop sending visitors to it, \
                 and run `deployinator setup`. If you added it to balancer.from, delete it there"
                    .to_owned()
            }
            Balancer::Unmanaged => {
                "check that it runs, and can reach balancer.port. If you have retired it, update \
                              balancer.from"
                    .to_owned()
            }
        }
    }

    pub(super) fn notice(&self) -> v1::Notice {
        let hosts = match &self.balancer {
            Balancer::Front(host) | Balancer::UnreachableFront(host) => vec![host.to_string()],
            Balancer::RemovedFront | Balancer::Unmanaged => names(&self.hosts),
        };
        v1::Notice { hosts, text: format!("{}: {}", self.summary(), self.remedy()) }
    }
}

fn names(items: &BTreeSet<impl ToString>) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
