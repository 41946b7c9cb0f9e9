//! Finds the sites whose front hosts forward to no running host.
//!
//! A host that no Caddy checks reports itself as out of service. But one with outdated settings may
//! still be checked by a Caddy that gets no visitors, so the newest record names the front hosts.

use std::collections::BTreeSet;

use api::v1::{Notice, SilentBalancer};
use model::{
    HostId, ServiceName,
    fleet::{Availability, Fleet},
    secrets::list,
};

use crate::cluster::leadership::LeaderView;

pub(super) fn notice(fleet: &Fleet, view: &LeaderView, name: &ServiceName) -> Option<Notice> {
    let copies =
        fleet.present().filter_map(|(host, _)| view.profiles.0.get(host)?.recorded_sites.as_ref());
    let newest = copies.max_by_key(|copy| copy.serial)?;

    let mut forwarding = BTreeSet::new();
    let mut running = Vec::new();
    for (host, record) in fleet.hosts_declaring(name) {
        if view.silent.contains_key(host) {
            continue;
        }
        if record.is_included() && record.change.is_some() && !record.is_stuck() {
            return None;
        }
        if record.availability != Availability::In {
            continue;
        }

        let profile = view.profiles.0.get(host)?;
        let fronts = addresses(fleet, host, name, &profile.site_fronts);
        // Older agents report no front hosts.
        let copy = profile.recorded_sites.as_ref();
        if fronts.is_empty()
            || copy.is_some_and(|it| it.serial == newest.serial && it.fronts == newest.fronts)
        {
            return None;
        }
        running.push(host.to_string());
        forwarding.extend(&fronts - &addresses(fleet, host, name, &profile.silent_balancers));
    }

    let recorded = newest.fronts.iter().filter(|front| front.service == name.as_str());
    let fronts: Vec<&str> = recorded.map(|front| front.host.as_str()).collect();
    let is_served = fleet.hosts.iter().any(|(host, record)| {
        fronts.contains(&host.as_str()) && forwarding.contains(&record.address.ip().to_string())
    });
    // If no front host checks at all, `silent_balancers` has the better advice.
    if is_served || fronts.is_empty() || forwarding.is_empty() {
        return None;
    }

    let text = format!(
        "{}: it runs {name}, but Caddy on {} does not forward to it, because its settings are \
         outdated. Renew them: `deployinator setup USER@{}`",
        Notice::NO_VISITORS,
        list(fronts),
        running.join(" USER@")
    );
    Some(Notice { hosts: running, text })
}

fn addresses(
    fleet: &Fleet,
    host: &HostId,
    service: &ServiceName,
    balancers: &[SilentBalancer],
) -> BTreeSet<String> {
    let address = |balancer: &SilentBalancer| match balancer.source.as_str() {
        "localhost" => fleet.hosts[host].address.ip().to_string(),
        source => source.to_owned(),
    };
    balancers.iter().filter(|it| it.service == service.as_str()).map(address).collect()
}
