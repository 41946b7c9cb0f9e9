//! Adds or prints the rules that the hosts' firewalls lack.

use std::net::SocketAddr;

use api::{Exit, Failure};

use super::{
    https::CADDY_PORTS,
    plan::{Findings, HostPlan, Plan, Route},
    survey::agent_hostname,
};
use crate::{
    Request, Session,
    firewall::{Kind, Opening},
    network::is_name_reachable,
    options::Setup,
};

fn kind(plan: &HostPlan) -> Option<Kind> {
    plan.host.facts.firewall.as_ref().map(|firewall| firewall.kind).filter(|_| !plan.openings.is_empty())
}

/// Whether this run adds the rules that the host lacks.
pub(super) fn is_opened(args: &Setup, plan: &HostPlan) -> bool {
    args.open_ports && kind(plan) == Some(Kind::Ufw)
}

pub(super) fn commands(plan: &HostPlan) -> Vec<String> {
    kind(plan)
        .into_iter()
        .flat_map(|kind| plan.openings.iter().flat_map(move |it| it.commands(kind)))
        .collect()
}

/// Prints the rules that the user must add. Fails if a test shows that the run cannot succeed without them.
pub(super) async fn check(
    session: &Session,
    args: &Setup,
    plan: &Plan,
    findings: &Findings,
) -> Result<(), Failure> {
    let closed: Vec<_> =
        plan.hosts.iter().filter(|it| !is_opened(args, it)).filter_map(|it| Some((it, kind(it)?))).collect();
    if closed.is_empty() {
        return Ok(());
    }
    let describe = |(host, kind): &(&HostPlan, Kind)| {
        format!("{}: {kind} lacks these rules:\n    {}", host.host.name(), commands(host).join("\n    "))
    };
    let text = closed.iter().map(describe).collect::<Vec<_>>().join("\n  ");
    let next = match closed.iter().all(|(_, kind)| *kind == Kind::Ufw) {
        true => "run them there as root, or give `deployinator setup` the option `--open-ports`",
        false => "run them there as root",
    };
    for (host, _) in closed {
        if is_blocked(session, plan, host, findings).await? {
            return Err(Failure::new(Exit::Rejected, text, Some(next)));
        }
    }
    session.warn(&format!("{text}\n  {next}"));
    Ok(())
}

/// Tests the ports that only a new host or a new domain makes necessary. `https::ports` tests those of the services.
async fn is_blocked(
    session: &Session,
    plan: &Plan,
    host: &HostPlan,
    findings: &Findings,
) -> Result<bool, Failure> {
    let name = host.host.name();
    let agent = host.settings.agent.advertise;
    let lacks = |port: &u16| host.openings.iter().any(|opening| opening.ports.contains(port));
    let is_direct = findings.routes.get(&name) != Some(&Route::Tunnel);
    if is_direct && plan.fronts.iter().any(|front| front.host.name() == name && front.is_requested()) {
        let hostname = session.ssh.hostname(&host.host.ssh).unwrap_or_default();
        // The CA can validate a domain without port 80, but visitors need 443.
        let port = CADDY_PORTS[1];
        if lacks(&port) && !is_name_reachable(&hostname, port).await {
            return Ok(true);
        }
    }
    if !lacks(&agent.port()) {
        return Ok(false);
    }
    if plan.hosts.len() == 1 {
        return Ok(host.host.is_new()
            && is_direct
            && !is_name_reachable(&agent_hostname(session, host), agent.port()).await);
    }
    let peer =
        plan.hosts.iter().find(|it| it.host.name() != name && (it.host.is_new() || host.host.is_new()));
    let Some(peer) = peer else { return Ok(false) };
    let targets: [SocketAddr; 1] = [agent];
    Ok(session
        .run(&peer.host.ssh, "reach the other hosts", &[Request::Connect(&targets)])?
        .lists("blocked", &agent))
}

/// Carries out `--open-ports`.
pub(super) fn open(
    session: &Session,
    args: &Setup,
    plan: &Plan,
    findings: &mut Findings,
) -> Result<(), Failure> {
    for host in plan.hosts.iter().filter(|host| is_opened(args, host)) {
        for command in commands(host) {
            session.progress(&format!("{}: {command}", host.host.name()));
        }
        findings.has_opened_ports = true;
        let rules: Vec<_> =
            host.openings.iter().flat_map(Opening::ufw_rules).map(Request::AllowInUfw).collect();
        session.run(&host.host.ssh, "add rules to ufw", &rules)?;
    }
    Ok(())
}
