//! Tests a draft of the plan against the network and the hosts. The findings shape the final plan.

use std::{collections::BTreeSet, net::SocketAddr};

use api::Failure;

use crate::{
    Request, Session,
    apply::packages,
    collect_all,
    inspect::network::{accepts, is_name_reachable},
    plan::{Edit, Plan, Planner, Route, https::Front},
};

/// Whether a new fleet must stay on IPv6, at which SSH arrives, because its hosts cannot reach each
/// other by IPv4.
pub(crate) fn needs_ipv6(session: &Session, plans: &[Edit]) -> Result<bool, Failure> {
    let is_switched = |Edit { host, settings, .. }: &Edit| {
        host.is_new()
            && host.requested_address.is_none()
            && host.facts.ssh_address != Some(settings.agent.advertise.ip())
    };
    let [first, others @ ..] = plans else { return Ok(false) };
    if others.is_empty() || !plans.iter().all(is_switched) {
        return Ok(false);
    }
    let targets: Vec<_> = others.iter().map(test_addresses).collect();
    let report = session.run(
        &first.host.ssh,
        "reach the other hosts",
        &[Request::Connect(&targets.concat())],
    )?;
    Ok(targets.iter().any(|addresses| addresses.iter().all(|it| report.lists("blocked", it))))
}

/// The addresses that test whether a host is reachable. They include the SSH port, because a
/// firewall may still block the agent's port, but rarely blocks SSH.
pub(crate) fn test_addresses(plan: &Edit) -> Vec<SocketAddr> {
    let agent = plan.settings.agent.advertise;
    plan.host
        .facts
        .ssh_port
        .map(|port| SocketAddr::new(agent.ip(), port))
        .into_iter()
        .chain([agent])
        .collect()
}

/// How this machine will reach the host's agent.
pub(crate) async fn route(session: &Session, plan: &Edit) -> Route {
    let host = &plan.host;
    let agent = plan.settings.agent.advertise;
    let gets_address = host.is_new() || host.facts.files.address() != Some(agent);
    let differs = gets_address && host.facts.ssh_address.is_some_and(|ip| ip != agent.ip());
    if session.ssh.uses_proxy(&host.ssh) {
        return Route::Tunnel;
    }
    if differs && host.requested_address.is_none() {
        return Route::SshAddress;
    }
    if has_tunnel(session) {
        return Route::Tunnel;
    }
    // Test the SSH port at the agent's address, and require an accepted connection. A refused one
    // would prove nothing: the refusal may come from a router, or from another machine with
    // that private address.
    let sshd =
        host.facts.ssh_port.filter(|_| differs).map(|port| SocketAddr::new(agent.ip(), port));
    match sshd {
        Some(sshd) if !accepts(sshd).await => Route::SshAddress,
        _ => Route::Direct,
    }
}

/// Whether this run or an earlier one has named an agent's address with `--agent`.
fn has_tunnel(session: &Session) -> bool {
    let is_recorded =
        |agent: &String| session.local.record.hosts.iter().any(|host| host.agent == *agent);
    !session.extra_agents.is_empty()
        || session.local.saved_fleet().is_ok_and(|saved| !saved.agents.iter().all(is_recorded))
}

pub(crate) async fn reaches_an_agent(session: &Session, plans: &[Edit]) -> bool {
    for plan in plans {
        if is_name_reachable(
            &session.agent_hostname(&plan.host, &plan.settings),
            plan.settings.agent.advertise.port(),
        )
        .await
        {
            return true;
        }
    }
    false
}

/// Refuses a new fleet whose agents this machine could not reach, because only SSH gets through its
/// jump host.
pub(crate) async fn check_jump_host(session: &Session, plans: &[Edit]) -> Result<(), Failure> {
    let is_new = session.local.record.hosts.is_empty() && session.extra_agents.is_empty();
    let Some(first) = plans.first().filter(|_| is_new) else { return Ok(()) };
    if !plans.iter().all(|plan| session.ssh.uses_proxy(&plan.host.ssh))
        || reaches_an_agent(session, plans).await
    {
        return Ok(());
    }
    let address = first.settings.agent.advertise;
    let port = address.port();
    let text = format!(
        "SSH reaches the hosts through a jump host, and this machine cannot reach their port {port}"
    );
    let next = format!(
        "open that port to this machine; or keep a tunnel running, `ssh -N -L {port}:{address} {}`, and add \
         `--agent 127.0.0.1:{port}` to this command",
        first.host.ssh
    );
    Err(Failure::unavailable(text, &next))
}

/// Refuses a front host that cannot get Caddy, and notes the hosts that cannot get runc.
pub(crate) fn check_packages(
    session: &Session,
    planner: &mut Planner,
    plan: &Plan,
) -> Result<(), Failure> {
    let Planner { args, findings, .. } = planner;
    let checked = plan.hosts.iter().map(|Edit { host, setup, .. }| {
        let front = plan.fronts.iter().find(|front| front.host.name() == host.name());
        let mut names = front.map(Front::packages).unwrap_or_default();
        names.extend(setup.installs_runc.then_some("runc"));
        if names.is_empty() {
            return Ok(());
        }
        for missing in packages::missing(session, host, &names, !args.ssh.dry_run)? {
            let warn = |note| {
                session.warn(&format!(
                    "{}: {}{note} {}",
                    host.name(),
                    missing.cause,
                    missing.remedy
                ));
            };
            if args.ssh.dry_run {
                warn(", or its lists are out of date. If it stays missing,");
            } else if missing.name == "runc" {
                warn(". Only container images need it; for them,");
                findings.without_runc.insert(host.name());
            } else {
                return Err(host.refusal(&missing.cause, &missing.remedy));
            }
        }
        Ok(())
    });
    collect_all(checked).map(drop)
}

/// Describes the files that a named host's configuration refers to, and that the host lacks.
pub(crate) fn missing_files(
    session: &Session,
    planner: &Planner,
    plans: &[Edit],
) -> Result<Vec<String>, Failure> {
    let find = |plan: &Edit, paths: &BTreeSet<String>| -> Result<BTreeSet<String>, Failure> {
        if paths.is_empty() {
            return Ok(BTreeSet::new());
        }
        let requests: Vec<_> = paths.iter().map(|path| Request::FindFile(path)).collect();
        Ok(session
            .run(&plan.host.ssh, "find files", &requests)?
            .all("found")
            .map(str::to_owned)
            .collect())
    };
    let mut lines = Vec::new();
    for plan in plans.iter().filter(|plan| planner.args.hosts.contains(&plan.host.ssh)) {
        let mut paths = plan.after.paths();
        paths.retain(|path| !path.starts_with(crate::record::files::TLS_DIR));
        let mut absent = &paths - &find(plan, &paths)?;
        for other in plans.iter().filter(|other| other.host.name() != plan.host.name()) {
            for path in find(other, &(&absent & &other.host.facts.files.paths()))? {
                let name = plan.host.name();
                let owner = other.host.name();
                lines.push(format!(
                    "{name} lacks {path}, which its configuration names. Copy it from {owner} yourself"
                ));
                absent.remove(&path);
            }
        }
        // Of the remaining paths, report only required environment files. The others may be
        // folders, or files that the application creates.
        let required =
            plan.settings.services.values().flat_map(|service| &service.programs.environment_files);
        let required: BTreeSet<String> = required
            .filter(|file| !file.optional)
            .map(|file| file.path.display().to_string())
            .collect();
        for path in &absent & &required {
            lines.push(format!(
                "{} lacks {path}, which its configuration names. Create it there",
                plan.host.name()
            ));
        }
    }
    Ok(lines)
}
