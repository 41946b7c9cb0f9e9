//! Adds or prints the rules that the hosts' firewalls lack.

use std::{collections::BTreeSet, net::SocketAddr};

use api::Failure;

use super::survey::reaches_an_agent;
use crate::{
    Request, Session,
    inspect::{
        firewall::{Kind, Opening},
        network::{is_name_reachable, is_reachable},
    },
    join,
    plan::{Edit, Plan, Planner, Route, https::CADDY_PORTS},
    resolve,
};

fn kind(plan: &Edit) -> Option<Kind> {
    plan.host.facts.firewall.as_ref().map(|firewall| firewall.kind)
}

pub(crate) fn commands(plan: &Edit) -> Vec<String> {
    kind(plan)
        .into_iter()
        .flat_map(|kind| plan.setup.openings.iter().flat_map(move |it| it.commands(kind)))
        .collect()
}

/// The needed ports that the host's firewall will not admit.
fn closed_ports(Edit { setup, .. }: &Edit) -> BTreeSet<u16> {
    let missing = setup.openings.iter().filter(|_| !setup.opens_ports).flat_map(|it| &it.ports);
    missing.chain(&setup.forbidden_ports).copied().collect()
}

/// Prints the rules that the user must change. Fails if a test shows that the run cannot succeed
/// otherwise.
pub(crate) async fn check(
    session: &Session,
    planner: &Planner,
    plan: &Plan,
) -> Result<(), Failure> {
    let mut lines = Vec::new();
    let mut remedies = BTreeSet::new();
    let mut is_fatal = false;
    for host in &plan.hosts {
        let Some(kind) = kind(host) else { continue };
        let name = host.host.name();
        if !host.setup.openings.is_empty() && !host.setup.opens_ports {
            lines.push(format!(
                "{name}: {kind} lacks these rules:\n    {}",
                commands(host).join("\n    ")
            ));
            remedies.insert(match kind {
                Kind::Ufw => {
                    "add the rules for ufw as root, or give `deployinator setup` the option `--open-ports`"
                }
                Kind::Firewalld => "add the rules for firewalld as root",
            });
        }
        if !host.setup.forbidden_ports.is_empty() {
            lines.push(format!(
                "{name}: a rule of {kind} denies port {}, which the fleet needs",
                join(&host.setup.forbidden_ports)
            ));
            remedies.insert("remove or narrow the rule that denies it, which `ufw status numbered` lists; then repeat this command");
        }
        is_fatal = is_fatal || is_blocked(session, planner, plan, host).await?;
    }
    let text = lines.join("\n  ");
    let next = Vec::from_iter(remedies).join("; ");
    if is_fatal {
        return Err(Failure::rejected(text, &next));
    }
    if !lines.is_empty() {
        session.warn(&format!("{text}\n  {next}"));
    }
    Ok(())
}

/// Tests the closed ports that a new host or a new domain needs. `check::ports` tests those of
/// the services.
async fn is_blocked(
    session: &Session,
    planner: &Planner,
    plan: &Plan,
    host: &Edit,
) -> Result<bool, Failure> {
    let closed = closed_ports(host);
    let name = host.host.name();
    let agent = host.settings.agent.advertise;
    let is_direct = planner.route(&host.host) != Route::Tunnel;
    // The CA can validate a domain without port 80, but visitors need 443.
    let [_, https] = CADDY_PORTS;
    if is_direct
        && closed.contains(&https)
        && plan.fronts.iter().any(|it| it.host.name() == name && it.is_requested())
    {
        let hostname = session.ssh.hostname(&host.host.ssh).unwrap_or_default();
        if !is_name_reachable(&hostname, https).await {
            return Ok(true);
        }
    }
    if !closed.contains(&agent.port()) {
        return Ok(false);
    }
    // One agent that this machine reaches is enough.
    if is_direct
        && plan.hosts.iter().all(|it| it.host.is_new())
        && !reaches_an_agent(session, &plan.hosts).await
    {
        return Ok(true);
    }
    let peer = plan
        .hosts
        .iter()
        .find(|it| it.host.name() != name && (it.host.is_new() || host.host.is_new()));
    let Some(peer) = peer else { return Ok(false) };
    Ok(session
        .run(&peer.host.ssh, "reach the other hosts", &[Request::Connect(&[agent])])?
        .lists("blocked", &agent))
}

/// Warns if this machine cannot reach port 80 or 443 of a new domain, although the host's known
/// firewall rules allow it. The provider's firewall is a likely cause.
pub(crate) async fn check_visitors(session: &Session, plan: &Plan, is_dry_run: bool) {
    for host in &plan.hosts {
        let name = host.host.name();
        let fronts = plan.fronts.iter().filter(|front| front.host.name() == name);
        let sites = fronts.flat_map(|front| &front.sites).filter(|site| site.is_requested);
        let is_reported = |port: &u16| {
            let is_pending =
                is_dry_run && host.setup.openings.iter().any(|it| it.ports.contains(port));
            is_pending || closed_ports(host).contains(port)
        };
        for domain in sites.flat_map(|site| &site.site.domains) {
            // Test only the first address, because this machine may lack either IPv4 or IPv6.
            let own = &resolve(&domain.to_string()).await & &session.addresses(&host.host).await;
            let Some(ip) = own.first() else { continue };
            for port in CADDY_PORTS.into_iter().filter(|port| !is_reported(port)) {
                if !is_reachable(SocketAddr::new(*ip, port)).await {
                    session.warn(&format!(
                        "this machine cannot reach port {port} of {domain}: open it in the firewall of {name}, or of its provider"
                    ));
                }
            }
        }
    }
}

/// Carries out `--open-ports`.
pub(crate) fn open(session: &Session, plan: &Plan) -> Result<(), Failure> {
    for host in plan.hosts.iter().filter(|host| host.setup.opens_ports) {
        for command in commands(host) {
            session.progress(&format!("{}: {command}", host.host.name()));
        }
        let rules: Vec<_> = host
            .setup
            .openings
            .iter()
            .flat_map(Opening::ufw_rules)
            .map(Request::AllowInUfw)
            .collect();
        session.run(&host.host.ssh, "add rules to ufw", &rules)?;
    }
    Ok(())
}
