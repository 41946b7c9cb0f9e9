//! Finds the rules that the hosts' firewalls lack, and the ports that are open too far.

use std::{collections::BTreeSet, net::IpAddr};

use super::{HostPlan, Inventory, Planner, Route};
use crate::{
    facts::Facts,
    firewall::{Firewall, Opening, Path},
    join,
    setup::https::{Backend, CADDY_PORTS, Front, FrontSite},
};

impl Planner<'_> {
    /// The rules to add on one host. Empty if it has no firewall that we know.
    pub(super) fn openings(&self, plan: &HostPlan, inventory: &Inventory, fronts: &[Front]) -> Vec<Opening> {
        let facts = &plan.host.facts;
        let Some(firewall) = &facts.firewall else { return Vec::new() };
        let mut closed = self.closed_agent_port(plan, firewall, inventory);
        if fronts.iter().any(|front| front.host.name() == plan.host.name() && !front.sites.is_empty()) {
            let visitors = path(facts, None, public_address(plan));
            // A narrower rule may be meant, as for a CDN.
            let is_closed = |port: &u16| !firewall.admits(*port, visitors) && !firewall.has_rule_for(*port);
            closed.extend(CADDY_PORTS.into_iter().filter(is_closed).map(|port| (None, port)));
        }
        for (front, _, backend) in sites_of(plan, fronts) {
            let from = inventory.iter().find(|(name, _)| *name == front.host.name() && *name != backend.host);
            let Some(from) = from.map(|(_, address)| address.ip()) else { continue };
            let ports = backend.ports.iter().copied().chain([backend.check.listen.port()]);
            let ports = ports.filter(|port| !firewall.admits(*port, path(facts, Some(from), backend.ip)));
            closed.extend(ports.map(|port| (Some(from), port)));
        }
        let sources: BTreeSet<Option<IpAddr>> = closed.iter().map(|(from, _)| *from).collect();
        let ports_of = |from| closed.iter().filter(|(it, _)| *it == from).map(|(_, port)| *port).collect();
        sources.into_iter().map(|from| Opening { ports: ports_of(from), from }).collect()
    }

    /// The port needs a certificate, and laptops and CI have no fixed addresses. So it is opened to everyone, unless the
    /// user has limited it.
    fn closed_agent_port(
        &self,
        plan: &HostPlan,
        firewall: &Firewall,
        inventory: &Inventory,
    ) -> Vec<(Option<IpAddr>, u16)> {
        let facts = &plan.host.facts;
        let agent = &plan.settings.agent;
        let port = agent.listen.port();
        let peers = inventory.iter().filter(|(name, _)| *name != agent.host);
        let mut callers: Vec<_> = peers.map(|(_, peer)| (peer.ip(), agent.advertise.ip())).collect();
        let is_listening = |ip: &IpAddr| agent.listen.ip().is_unspecified() || agent.listen.ip() == *ip;
        if self.route(&plan.host) != Route::Tunnel {
            callers.extend(facts.ssh_client.zip(facts.ssh_address.filter(is_listening)));
        }
        callers.retain(|(from, to)| !firewall.admits(port, path(facts, Some(*from), *to)));
        callers.into_iter().map(|(from, _)| (firewall.has_rule_for(port).then_some(from), port)).collect()
    }

    /// Warns of the ports of services that this run adds to the host, or gives a domain.
    pub(super) fn port_warnings(&self, plan: &HostPlan, fronts: &[Front]) -> BTreeSet<String> {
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

/// The sites that this host serves requests of.
fn sites_of<'a>(
    plan: &HostPlan,
    fronts: &'a [Front],
) -> impl Iterator<Item = (&'a Front, &'a FrontSite, &'a Backend)> {
    let name = plan.host.name();
    let sites = fronts.iter().flat_map(|front| front.sites.iter().map(move |site| (front, site)));
    sites.filter_map(move |(front, site)| {
        Some((front, site, site.backends.iter().find(|it| it.host == name)?))
    })
}

/// Behind NAT, visitors arrive at the private address.
fn public_address(plan: &HostPlan) -> IpAddr {
    plan.host.facts.public_address().filter(IpAddr::is_ipv4).unwrap_or(plan.settings.agent.advertise.ip())
}

fn path(facts: &Facts, from: Option<IpAddr>, to: IpAddr) -> Path<'_> {
    Path { from, to, interface: facts.interface_of(to) }
}
