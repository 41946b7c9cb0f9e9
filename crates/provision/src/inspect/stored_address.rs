//! Notices a host that no longer has the address of its agent, and proposes the command that moves
//! it. Nothing moves by itself, because an address may only be late.

use std::net::IpAddr;

use api::Failure;
use config::Balancer;

use super::{
    facts::{Facts, Host},
    firewall::Kind,
    network::{is_public, is_shared},
};
use crate::{Session, join};

/// Other hosts cannot reach the addresses of interfaces whose names begin like this.
const LOCAL_INTERFACES: [&str; 8] =
    ["lo", "docker", "br-", "veth", "virbr", "podman", "cni", "lxdbr"];

/// Refuses the `hosts` that lack their stored address, unless `--address` gives them another one.
pub(crate) async fn check(session: &Session, hosts: &[&Host]) -> Result<(), Failure> {
    let mut missing = Vec::new();
    for host in hosts {
        let Some(stored) = lacked_address(&host.facts) else { continue };
        if may_be_behind_nat(&host.facts, stored)
            && (is_nat_likely(&host.facts, stored)
                || session.addresses(host).await.contains(&stored))
        {
            continue;
        }
        missing.push((*host, stored));
    }
    if missing.iter().all(|(host, stored)| host.requested_address.is_some_and(|ip| ip != *stored)) {
        return Ok(());
    }
    Err(refusal(&missing, hosts))
}

/// The agent's address, if no interface has it. An agent that listens on another specific address
/// than it advertises is behind NAT.
fn lacked_address(facts: &Facts) -> Option<IpAddr> {
    let stored = facts.files.address()?.ip();
    let listen = facts.files.listen_address()?.ip();
    let is_own = (listen == stored || listen.is_unspecified()) && !stored.is_loopback();
    let is_lacked = !facts.addresses.is_empty() && facts.interface_of(stored).is_none();
    (is_own && is_lacked).then_some(stored)
}

/// Whether the host can work without the address, because nothing listens on it.
fn may_be_behind_nat(facts: &Facts, stored: IpAddr) -> bool {
    let services = facts.files.settings().map(|settings| settings.services).unwrap_or_default();
    let has_responder = services.values().any(|service| {
        matches!(&service.balancer, Some(Balancer::Check(check)) if check.listen.ip() == stored)
    });
    !has_responder && facts.files.listen_address().is_some_and(|listen| listen.ip() != stored)
}

fn is_nat_likely(facts: &Facts, stored: IpAddr) -> bool {
    is_public(stored) && proposal(facts, stored).is_none()
}

/// The host's addresses that another host may be able to reach.
fn reachable_addresses(facts: &Facts) -> impl Iterator<Item = IpAddr> {
    let is_link_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_local = |name: &str| LOCAL_INTERFACES.iter().any(|start| name.starts_with(start));
    let external = facts.addresses.iter().filter(move |(_, interface)| !is_local(interface));
    external.map(|(ip, _)| *ip).filter(move |ip| !is_link_local(ip))
}

/// The likeliest successor of `stored`. It is of the same kind, so that a fleet on a private
/// network or a VPN is never led onto the internet.
fn proposal(facts: &Facts, stored: IpAddr) -> Option<IpAddr> {
    let kind = |ip: IpAddr| (ip.is_ipv4(), is_public(ip), is_shared(ip));
    let bits = |ip: IpAddr| match ip {
        IpAddr::V4(ip) => u128::from(ip.to_bits()),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    reachable_addresses(facts).filter(|ip| kind(*ip) == kind(stored)).min_by_key(|ip| {
        let is_proven = is_public(*ip) && facts.ssh_address == Some(*ip);
        (!is_proven, (bits(*ip) ^ bits(stored)).checked_ilog2())
    })
}

fn refusal(missing: &[(&Host, IpAddr)], fleet: &[&Host]) -> Failure {
    let mut lines = Vec::new();
    let mut logins = Vec::new();
    let mut addresses = Vec::new();
    for (host, stored) in missing {
        let present = join(reachable_addresses(&host.facts));
        let present = if present.is_empty() { "no other".to_owned() } else { present };
        lines.push(format!("{} no longer has its address {stored}; it has {present}", host.name()));
        let requested = host.requested_address.filter(|ip| ip != stored);
        let address = requested.or_else(|| proposal(&host.facts, *stored));
        addresses.push(address.map_or("IP".to_owned(), |ip| ip.to_string()));
        logins.push(host.ssh.to_string());
    }

    // Rules for the fleet's ports name the other hosts' addresses.
    let has_ufw = |host: &&Host| {
        host.facts.firewall.as_ref().is_some_and(|firewall| firewall.kind == Kind::Ufw)
    };
    let mut options = addresses.join(",");
    if fleet.len() > 1 && fleet.iter().any(has_ufw) {
        options += " --open-ports";
    }
    let next = format!(
        "the address may only be late, as with a VPN: the agent continues once it is back. If it \
         has changed permanently: `deployinator setup {} --address {options}`",
        logins.join(" ")
    );
    Failure::rejected(lines.join("\n  "), &next)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::files::ConfigFiles;

    /// SSH arrives at the first of the `interfaces`.
    fn facts(agent: &str, interfaces: &str) -> Facts {
        let parse = |entry: &str| {
            let (ip, interface) = entry.split_once('=').unwrap();
            (ip.parse::<IpAddr>().unwrap(), interface.to_owned())
        };
        let addresses: Vec<_> = interfaces.split_whitespace().map(parse).collect();
        Facts {
            files: ConfigFiles([("a.toml".to_owned(), format!("agent = {{ {agent} }}"))].into()),
            ssh_address: addresses.first().map(|(ip, _)| *ip),
            addresses,
            ..Facts::default()
        }
    }

    #[test]
    fn proposal_is_of_the_same_kind_as_the_stored_address() {
        for (stored, interfaces, expected) in [
            ("10.0.0.1", "203.0.113.1=eth0 172.31.0.5=eth1 10.0.0.9=eth2", Some("10.0.0.9")),
            ("10.0.0.1", "172.31.0.5=eth0 10.0.0.9=eth1", Some("10.0.0.9")),
            ("10.0.0.1", "203.0.113.1=eth0 172.17.0.1=docker0 127.0.0.1=lo", None),
            ("10.0.0.1", "169.254.3.4=eth0 fd00::1=eth0", None),
            ("100.64.0.1", "10.0.0.9=eth0 203.0.113.1=eth1", None),
            ("fd00::1", "2001:db8::1=eth0 fe80::1=eth0", None),
            ("203.0.113.1", "198.51.100.1=eth0 203.0.113.2=eth0", Some("198.51.100.1")),
            ("203.0.113.1", "10.0.0.9=eth0", None),
        ] {
            let proposed = proposal(&facts("", interfaces), stored.parse().unwrap());
            assert_eq!(proposed.map(|ip| ip.to_string()).as_deref(), expected, "{interfaces}");
        }
    }

    #[test]
    fn address_in_front_of_nat_is_not_missed() {
        let wildcard = "listen = '0.0.0.0:7100', advertise = '203.0.113.1:7100'";
        for (agent, interfaces, is_missed) in [
            ("listen = '10.0.0.1:7100'", "10.0.0.1=eth0", false),
            ("listen = '10.0.0.1:7100'", "", false),
            ("listen = '10.0.0.1:7100'", "10.0.0.2=eth0", true),
            ("listen = '203.0.113.1:7100'", "10.0.0.2=eth0", true),
            ("listen = '10.0.0.1:7100', advertise = '203.0.113.1:7100'", "10.0.0.1=eth0", false),
            (wildcard, "10.0.0.1=eth0 2001:db8::1=eth0", false),
            (wildcard, "203.0.113.2=eth0", true),
            ("listen = '0.0.0.0:7100', advertise = '10.0.0.1:7100'", "203.0.113.2=eth0", true),
        ] {
            let facts = facts(agent, interfaces);
            let missed = lacked_address(&facts).filter(|stored| {
                !(may_be_behind_nat(&facts, *stored) && is_nat_likely(&facts, *stored))
            });
            assert_eq!(missed.is_some(), is_missed, "{agent} with {interfaces}");
        }
    }
}
