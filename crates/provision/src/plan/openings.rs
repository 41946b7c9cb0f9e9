//! Finds the rules that the hosts' firewalls lack, and the ports that are exposed too widely.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::{
    Edit, Inventory, Planner, Route,
    https::{Backend, CADDY_PORTS, Front, FrontSite, HTTP_PORT},
};
use crate::{
    inspect::{
        facts::Facts,
        firewall::{Firewall, Kind, Opening, Path},
        network::is_shared,
    },
    join,
};

/// A connection that the fleet needs.
struct RequiredConnection<'a> {
    port: u16,
    path: Path<'a>,
    /// The source that its rule would name. `None` is everyone.
    rule_source: Option<IpAddr>,
}

impl Planner {
    /// Finds the rules to add on one host, and the needed ports that a rule of the user denies.
    pub(super) fn plan_firewall(&self, plan: &mut Edit, inventory: &Inventory, fronts: &[Front]) {
        let Some(firewall) = &plan.host.facts.firewall else { return };
        let mut ports = BTreeMap::<_, BTreeSet<u16>>::new();
        let mut forbidden = BTreeSet::new();
        let needs = self
            .agent_connections(plan, firewall, inventory)
            .into_iter()
            .chain(site_connections(plan, inventory, fronts));
        for RequiredConnection { port, path, rule_source } in
            needs.filter(|need| !firewall.admits(need.port, need.path))
        {
            // A narrower rule for visitors may be intentional, as for a CDN.
            let is_limited = path.from.is_none() && firewall.has_rule_for(port);
            let zone = firewall.zone(path).cloned();
            let opens_to_all =
                ports.get(&(None, zone.clone())).is_some_and(|open| open.contains(&port));
            if firewall.forbids(port, path) {
                forbidden.insert(port);
            } else if !is_limited && !opens_to_all {
                ports.entry((rule_source, zone)).or_default().insert(port);
            }
        }
        plan.setup.opens_ports =
            self.args.open_ports && firewall.kind == Kind::Ufw && !ports.is_empty();
        plan.setup.openings =
            ports.into_iter().map(|((from, zone), ports)| Opening { ports, from, zone }).collect();
        plan.setup.forbidden_ports = forbidden;
    }

    /// The connections that the agent's port must accept. The agent requires a client certificate,
    /// and laptops and CI have no fixed addresses. So the port is opened to everyone, unless
    /// the user has limited it or uses a tunnel.
    fn agent_connections<'a>(
        &self,
        plan: &'a Edit,
        firewall: &Firewall,
        inventory: &Inventory,
    ) -> Vec<RequiredConnection<'a>> {
        let facts = &plan.host.facts;
        let agent = &plan.settings.agent;
        let port = agent.listen.port();
        let has_tunnel = self.route(&plan.host) == Route::Tunnel;
        let peers = inventory.iter().filter(|(name, _)| *name != agent.host);
        let mut callers: Vec<_> =
            peers.map(|(_, peer)| (peer.ip(), agent.advertise.ip())).collect();
        let is_listening =
            |ip: &IpAddr| agent.listen.ip().is_unspecified() || agent.listen.ip() == *ip;
        if !has_tunnel {
            callers.extend(facts.ssh_client.zip(facts.ssh_address.filter(is_listening)));
        }
        let is_limited = has_tunnel || firewall.has_rule_for(port);
        let need = |(from, to)| RequiredConnection {
            port,
            path: path(facts, Some(from), to),
            rule_source: is_limited.then_some(from),
        };
        callers.into_iter().map(need).collect()
    }

    /// Warns of service ports that let visitors bypass Caddy, or that the firewall closes. Covers
    /// only the services that this run adds to the host or gives a domain.
    pub(super) fn port_warnings(&self, plan: &Edit, fronts: &[Front]) -> BTreeSet<String> {
        let facts = &plan.host.facts;
        let mut warnings = BTreeSet::new();
        for (_, site, backend) in
            sites_of(plan, fronts).filter(|(_, site, backend)| site.is_requested || backend.is_new)
        {
            let service = &site.site.service;
            match (&facts.firewall, facts.public_address()) {
                (Some(firewall), _) => {
                    let visitors = path(facts, None, public_address(plan));
                    let open: Vec<_> = backend.ports.iter().filter(|port| firewall.admits(**port, visitors)).collect();
                    warnings.extend((!open.is_empty()).then(|| {
                        format!(
                            "{} lets anyone bypass Caddy, and reach {service} by plain HTTP at port {}. Limit that to the fleet's hosts",
                            firewall.kind,
                            join(open)
                        )
                    }));
                }
                (None, Some(address)) => drop(warnings.insert(format!(
                    "anyone can bypass Caddy, and reach {service} by plain HTTP at the public address {address}, unless your \
                     provider's firewall closes port {}",
                    join(&backend.ports)
                ))),
                (None, None) => (),
            }
        }
        let Some(firewall) = &facts.firewall else { return warnings };
        for (name, service) in super::checks::added_services(&plan.host, &plan.settings) {
            let Some(port) = service.port() else { continue };
            let has_site = sites_of(plan, fronts).any(|(_, site, _)| site.site.service == *name);
            if !has_site
                && !firewall.has_rule_for(port)
                && !firewall.admits(port, path(facts, None, service.address.ip()))
            {
                warnings.insert(format!(
                    "{} has no rule for port {port}, so allow it for the clients or the load balancer of {name}",
                    firewall.kind
                ));
            }
        }
        warnings
    }
}

fn site_connections<'a>(
    plan: &'a Edit,
    inventory: &Inventory,
    fronts: &[Front],
) -> Vec<RequiredConnection<'a>> {
    let facts = &plan.host.facts;
    let mut needs = Vec::new();
    if let Some(front) =
        fronts.iter().find(|front| front.host.name() == plan.host.name() && !front.sites.is_empty())
    {
        let visitors = path(facts, None, public_address(plan));
        needs.extend(CADDY_PORTS.map(|port| RequiredConnection {
            port,
            path: visitors,
            rule_source: None,
        }));
        for peer in front.sites.iter().flat_map(|site| &site.peers) {
            let from = Some(peer.address.ip());
            let path = path(facts, from, plan.settings.agent.advertise.ip());
            needs.push(RequiredConnection { port: HTTP_PORT, path, rule_source: from });
        }
    }
    for (front, _, backend) in sites_of(plan, fronts) {
        let from =
            inventory.iter().find(|(name, _)| *name == front.host.name() && *name != backend.host);
        let Some(from) = from.map(|(_, address)| address.ip()) else { continue };
        let path = path(facts, Some(from), backend.ip);
        let ports = backend.ports.iter().copied().chain([backend.check.listen.port()]);
        needs.extend(ports.map(|port| RequiredConnection { port, path, rule_source: Some(from) }));
    }
    needs
}

/// The sites for which this host is a backend.
fn sites_of<'a>(
    plan: &Edit,
    fronts: &'a [Front],
) -> impl Iterator<Item = (&'a Front, &'a FrontSite, &'a Backend)> {
    let name = plan.host.name();
    let sites = fronts.iter().flat_map(|front| front.sites.iter().map(move |site| (front, site)));
    sites.filter_map(move |(front, site)| {
        Some((front, site, site.backends.iter().find(|it| it.host == name)?))
    })
}

/// The host's address at which visitors arrive. Behind NAT, that is the private address at which
/// SSH arrives too, unless SSH comes through a VPN.
fn public_address(plan: &Edit) -> IpAddr {
    let facts = &plan.host.facts;
    let behind_nat = facts.ipv4_address().filter(|ip| !is_shared(*ip));
    facts
        .public_address()
        .filter(IpAddr::is_ipv4)
        .or(behind_nat)
        .unwrap_or(plan.settings.agent.advertise.ip())
}

fn path(facts: &Facts, from: Option<IpAddr>, to: IpAddr) -> Path<'_> {
    Path { from, to, interface: facts.interface_of(to) }
}
