//! Validates the `[inventory]` table.

use std::{collections::BTreeMap, net::SocketAddr};

use model::HostId;
use ports::{ListedHost, ListedState};

use super::{check_loopback, check_unique, program};
use crate::{
    fragment::inventory::{HostFragment, InventoryFragment, InventoryKind},
    problem::{Location, Sink},
    section::Field,
    settings::{Agent, DEFAULTS, Ec2, Inventory},
};

const NO_TAGS: &str =
    "must name at least one tag, or the fleet would include every instance in the account";

pub(super) fn inventory(
    fragment: InventoryFragment,
    agent: Option<&Agent>,
    must_be_loopback: bool,
    sink: &Sink,
) -> Option<Inventory> {
    match fragment.kind {
        Field::Present(InventoryKind::Ec2, _) => ec2(fragment, agent, sink).map(Inventory::Ec2),
        Field::Present(InventoryKind::Program, _) => Some(Inventory::Program {
            program: program(fragment.command, fragment.timeout, sink)?,
            poll: fragment.poll.or(DEFAULTS.poll)?,
            port: fragment.port.optional()?.or(agent.map(|agent| agent.listen.port()))?,
        }),
        _ => list(fragment, agent, must_be_loopback, sink).map(|hosts| Inventory::Static { hosts }),
    }
}

fn ec2(fragment: InventoryFragment, agent: Option<&Agent>, sink: &Sink) -> Option<Ec2> {
    let tags = match fragment.tags {
        Field::Present(tags, location) if tags.is_empty() => {
            // The tags may be empty because of an error that was already reported.
            if sink.is_empty() {
                sink.at(&location, NO_TAGS);
            }
            None
        }
        tags => tags.required(sink),
    };
    let address = fragment.address.or(DEFAULTS.address);
    let port = fragment.port.optional();
    let region = fragment.region.optional();
    let poll = fragment.poll.or(DEFAULTS.poll);
    Some(Ec2 {
        tags: tags?,
        address: address?,
        port: match port? {
            Some(port) => port,
            None => agent?.listen.port(),
        },
        region: region?,
        poll: poll?,
    })
}

fn list(
    fragment: InventoryFragment,
    agent: Option<&Agent>,
    must_be_loopback: bool,
    sink: &Sink,
) -> Option<Vec<ListedHost>> {
    let kind = fragment.kind.required(sink);
    let location = fragment.hosts.present().map(|(_, location)| location.clone());
    let fragments = fragment.hosts.required(sink)?;
    let mut hosts: BTreeMap<HostId, Location> = BTreeMap::new();
    let mut addresses: BTreeMap<SocketAddr, Location> = BTreeMap::new();
    for listed in &fragments {
        if let Some((address, location)) = listed.address.present() {
            if must_be_loopback {
                check_loopback(address.ip(), location, sink);
            }
            if address.ip().is_unspecified() {
                sink.at(location, "is not an address that other hosts can reach");
            }
            check_unique(&mut addresses, *address, location, sink);
        }
        if let Some((host, location)) = listed.host.present() {
            check_unique(&mut hosts, host.clone(), location, sink);
        }
        if let Some(agent) = agent {
            check_own_entry(listed, agent, sink);
        }
    }
    let all_names_valid = fragments.iter().all(|listed| listed.host.present().is_some());
    if let (Some(location), Some(agent)) = (location, agent)
        && all_names_valid
        && !hosts.contains_key(&agent.host)
    {
        sink.at(&location, format!("must list this host, {} at {}", agent.host, agent.advertise));
    }
    let listed =
        fragments.into_iter().zip(0..).map(|(fragment, launched)| listed(fragment, launched, sink));
    // Collect first, so that one invalid entry does not hide the problems of the others.
    let listed: Vec<Option<ListedHost>> = listed.collect();
    kind?;
    listed.into_iter().collect()
}

/// Checks that this host's inventory entry matches its `[agent]` table.
fn check_own_entry(listed: &HostFragment, agent: &Agent, sink: &Sink) {
    if listed.host.present().is_none_or(|(host, _)| *host != agent.host) {
        return;
    }
    if let Some((_, location)) =
        listed.address.present().filter(|(address, _)| **address != agent.advertise)
    {
        let advertise = agent.advertise;
        sink.at(location, format!("must be {advertise}, the address that this host advertises"));
    }
    if let Some((_, location)) = listed.zone.present()
        && let Some(own_zone) = &agent.zone
        && listed.zone.present().is_some_and(|(zone, _)| zone != own_zone)
    {
        sink.at(location, format!("must be {own_zone:?}, to match this host's agent.zone"));
    }
}

fn listed(fragment: HostFragment, launched: u64, sink: &Sink) -> Option<ListedHost> {
    let host = fragment.host.required(sink);
    let address = fragment.address.required(sink);
    let zone = fragment.zone.optional();
    Some(ListedHost {
        host: host?,
        address: address?,
        zone: zone?,
        group: None,
        launched,
        state: ListedState::Present,
    })
}
