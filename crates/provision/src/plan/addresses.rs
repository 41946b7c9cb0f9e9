//! Chooses the address of each agent.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use api::Failure;

use super::{Inventory, Planner, checks::invalid};
use crate::inspect::facts::Host;

const CHOOSE_ADDRESSES: &str =
    "name the addresses at which the hosts reach each other, in order: `--address IP,IP`";

/// How this machine reaches a host's agent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Route {
    /// At the agent's address, or through NAT in front of it.
    #[default]
    Direct,
    /// Only at the address of SSH, which is not the one that the other hosts use.
    SshAddress,
    /// Through a jump host, or at the address of `--agent`.
    Tunnel,
}

impl Planner {
    /// The address at which other agents reach this one.
    pub(super) fn address(&self, host: &Host) -> Result<SocketAddr, Failure> {
        if !host.is_new() {
            return configured_address(host);
        }
        let facts = &host.facts;
        let default = facts.ipv4_address().filter(|_| self.uses_ipv4()).or(facts.ssh_address);
        let Some(ip) = host.requested_address.or(default.filter(|ip| !ip.is_loopback())) else {
            return Err(host.refusal(
                "SSH reaches it at an address that other hosts cannot use",
                CHOOSE_ADDRESSES,
            ));
        };
        if !facts.addresses.is_empty() && facts.interface_of(ip).is_none() {
            return Err(host.refusal(
                &format!("none of its interfaces has the address {ip}"),
                CHOOSE_ADDRESSES,
            ));
        }
        let stated = self.file.as_ref().and_then(|file| file.hosts.get(&host.name())?.agent_port);
        let port = stated.map_or(self.args.agent_port, u16::from);
        if facts.ports_in_use.contains(&port) {
            return Err(host.refusal(
                &format!("port {port} is in use"),
                "free it, or choose another: `--agent-port PORT`",
            ));
        }
        Ok(SocketAddr::new(ip, port))
    }

    /// A new fleet prefers IPv4, because many applications listen only there, and many CI runners
    /// have no IPv6.
    fn uses_ipv4(&self) -> bool {
        let fixed =
            |host: &Host| host.facts.files.address().map(|it| it.ip()).or(host.requested_address);
        if let Some(ip) = self.hosts.iter().find_map(fixed) {
            return ip.is_ipv4();
        }
        let addresses: BTreeSet<IpAddr> =
            self.hosts.iter().filter_map(|host| host.facts.ipv4_address()).collect();
        addresses.len() == self.hosts.len() && !self.findings.needs_ipv6
    }

    /// Warns if the fleet communicates over a separate network, not the one that SSH uses, and a
    /// new host is attached to that network but would not use it without `--address`.
    pub(super) fn unused_network(&self, host: &Host, address: SocketAddr) -> Option<String> {
        let oldest = self
            .hosts
            .first()
            .filter(|it| !it.is_new() && host.is_new() && host.requested_address.is_none())?;
        let used = oldest.facts.files.address()?.ip();
        if [oldest.facts.ssh_address, oldest.facts.ipv4_address()].contains(&Some(used)) {
            return None;
        }
        let interface = oldest.facts.interface_of(used)?;
        let mut own =
            host.facts.addresses.iter().filter(|(_, name)| name == interface).map(|(ip, _)| *ip);
        let better = own.find(|ip| ip.is_ipv4() == used.is_ipv4() && *ip != address.ip())?;
        Some(format!(
            "{} gets the address {}, but {} uses {used} on {interface}. For the same network, add `--address {better}`",
            host.name(),
            address.ip(),
            oldest.name()
        ))
    }

    pub(crate) fn route(&self, host: &Host) -> Route {
        self.findings.routes.get(&host.name()).copied().unwrap_or_default()
    }

    /// The wildcard address for a new agent to listen on, if this machine reaches the host only at
    /// its SSH address, and not at `address`.
    pub(super) fn wildcard(&self, host: &Host, address: SocketAddr) -> Option<IpAddr> {
        let ssh_address =
            host.facts.ssh_address.filter(|_| self.route(host) == Route::SshAddress)?;
        // On Linux, `[::]` accepts IPv4 too.
        Some(match address.is_ipv4() && ssh_address.is_ipv4() {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => Ipv6Addr::UNSPECIFIED.into(),
        })
    }
}

fn configured_address(host: &Host) -> Result<SocketAddr, Failure> {
    let files = &host.facts.files;
    let address = files
        .address()
        .ok_or_else(|| invalid(host, &files.settings().err().unwrap_or_default()))?;
    // Except in a rebuild, the host has moved by now.
    if host.requested_address.is_some_and(|requested| requested != address.ip()) {
        let next = "omit --address; once this command has finished, `deployinator setup HOST --address IP` moves it";
        return Err(host.refusal(&format!("its agent is already configured for {address}"), next));
    }
    Ok(address)
}

pub(crate) fn check_inventory(inventory: &Inventory) -> Result<(), Failure> {
    for (index, (name, address)) in inventory.iter().enumerate() {
        for (other, other_address) in &inventory[..index] {
            let (cause, next) = if name == other {
                (format!("{name} is listed twice"), "list each host once")
            } else if address == other_address {
                let next =
                    "list each host once; if they are different machines, pass `--address IP,IP`";
                (format!("{other} and {name} have the same address, {address}"), next)
            } else if address.is_ipv4() != other_address.is_ipv4() {
                (
                    format!(
                        "{other} ({other_address}) and {name} ({address}) use different IP versions"
                    ),
                    CHOOSE_ADDRESSES,
                )
            } else {
                continue;
            };
            return Err(Failure::rejected(cause, next));
        }
    }
    Ok(())
}
