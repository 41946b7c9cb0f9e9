//! `hosts uninstall`: drains hosts, removes them from the cluster, and deletes what `setup` has installed.

use api::{
    Exit, Operation,
    v1::{ClusterShowResponse, RemoveHostRequest, ServiceRequest},
};
use model::{HostId, ServiceName, fleet::Operator};
use tls::Kind;

use super::{declared, drain, pending};
use crate::{
    args::{Destination, Uninstall, WaitFor},
    commands::{
        Context, operator_name, setup,
        shared::{
            confirm,
            provision::{
                self, Session, cluster, collect_all, facts::Host, files::DEFAULT_STATE_DIR, incomplete, join,
                ssh::Requests, unchanged,
            },
            wait::{self, Goal},
        },
    },
    failure::Failure,
    render::{Done, warn},
};

/// A host to uninstall. After an interrupted run, its files may no longer have its name.
struct Target {
    name: HostId,
    host: Host,
}

struct Plan {
    targets: Vec<Target>,
    is_whole_fleet: bool,
    /// The effects, for the confirmation and the dry run.
    effects: Vec<String>,
}

pub(super) async fn run(context: &mut Context, args: &Uninstall) -> Result<u8, Failure> {
    let otherwise = "otherwise stop the services, and remove the package from each host";
    let mut session = Session::existing(context, &args.ssh, otherwise).await?;
    let Plan { targets, is_whole_fleet, effects } = plan(&mut session, args).map_err(unchanged)?;
    let (fleet, names) = (session.local.fleet.clone(), join(targets.iter().map(|it| &it.name)));
    let action = if is_whole_fleet {
        format!("uninstall all of fleet {fleet}: {names}")
    } else {
        format!("uninstall {names} from fleet {fleet}")
    };
    if args.ssh.dry_run {
        let done =
            effects.into_iter().fold(Done::plain("hosts uninstall --dry-run").line(action), Done::line);
        return session.finish(&provision::dry_run(done));
    }
    if !args.yes {
        let text = [action.clone()].into_iter().chain(effects).collect::<Vec<_>>().join("\n  ");
        if !confirm::can_prompt() {
            return Err(Failure::new(Exit::Usage, text, Some("add --yes to confirm")));
        }
        warn(&text);
        confirm::prompt(&action)?;
    }
    if is_whole_fleet && session.members.is_ok() {
        stop_services(&mut session, args).await?;
    }
    let mut done = Done::plain("hosts uninstall").line(format!("uninstalled {names}"));
    for target in &targets {
        if !is_whole_fleet && session.is_member(&target.name) {
            leave_cluster(&mut session, target, args).await?;
        }
        done.details.extend(delete(&mut session, target, args).map_err(incomplete)?);
    }
    if is_whole_fleet {
        session.local.delete().map_err(incomplete)?;
        done = done.line(format!("fleet {fleet} and its CA are deleted from this machine"));
    } else {
        setup::update(&mut session).await?;
    }
    session.finish(&done)
}

fn plan(session: &mut Session<'_>, args: &Uninstall) -> Result<Plan, Failure> {
    let recorded = session.local.record.hosts.clone();
    let find = |ssh: &Destination| {
        let known = recorded.iter().find(|it| it.name.as_str() == ssh.to_string() || it.ssh == *ssh);
        known.map_or((None, ssh.clone()), |it| (Some(it.name.clone()), it.ssh.clone()))
    };
    let mut named: Vec<_> = args.hosts.iter().map(find).collect();
    if args.all {
        session.check_all_recorded()?;
        named.extend(session.current_hosts().into_iter().map(|it| (Some(it.name), it.ssh)));
    }
    let ca = session.local.ca_certificate()?;
    let mut targets = collect_all(named.into_iter().map(|(name, ssh)| {
        let host = session.inspect(&ssh, None).map_err(|failure| without_host(failure, name.as_ref()))?;
        let is_bare = host.facts.ca.is_none() && host.facts.version.is_none();
        if host.is_foreign(ca.as_deref()) || (name.is_none() && is_bare) {
            let cause = format!("it is not a host of fleet {}", session.local.fleet);
            return Err(host.refusal(&cause, "check its name, or select its fleet with `--fleet NAME`"));
        }
        Ok(Target { name: name.unwrap_or_else(|| host.name()), host })
    }))?;
    targets.sort_by(|a, b| a.name.cmp(&b.name));
    targets.dedup_by(|a, b| a.name == b.name);
    let is_target = |name: &HostId| targets.iter().any(|it| it.name == *name);
    let mut others = session.current_hosts();
    others.retain(|host| !is_target(&host.name));
    let is_whole_fleet =
        others.is_empty() && session.members.iter().flatten().all(|(name, _)| is_target(name));
    let mut effects = Vec::new();
    if is_whole_fleet {
        effects.push("all services stop, and their releases, logs and secrets are deleted".to_owned());
        effects.push(format!("{} is deleted, with the fleet's CA", session.local.folder.display()));
    } else {
        session.require_cluster()?;
        // The lists on the other hosts are updated afterwards, so they must be reachable.
        let others = session.inspect_recorded(&others)?;
        for target in &targets {
            effects.extend(check_target(session, target, &others)?);
        }
    }
    let with_caddy = targets.iter().filter(|it| it.host.facts.caddy.is_ours());
    effects.extend(with_caddy.map(|it| format!("{}: Caddy is uninstalled, with its certificates", it.name)));
    effects.push(match args.delete_data {
        true => "the applications' persistent folders, and the accounts that setup created with their homes, are deleted permanently",
        false => "the applications' persistent folders, accounts and homes are kept",
    }.to_owned());
    Ok(Plan { targets, is_whole_fleet, effects })
}

fn without_host(failure: Failure, name: Option<&HostId>) -> Failure {
    let remedy = match name {
        Some(name) => format!("if it is gone: `deployinator hosts remove {name} --reason WHY`"),
        None => "the fleet's hosts are in `deployinator hosts list`".to_owned(),
    };
    Failure {
        next: Some(failure.next.iter().cloned().chain([remedy]).collect::<Vec<_>>().join("; ")),
        ..failure
    }
}

/// Refuses a host that the rest of the fleet cannot do without. Returns the effects of its removal.
fn check_target(
    session: &Session<'_>,
    Target { name, host }: &Target,
    others: &[Host],
) -> Result<Vec<String>, Failure> {
    let is_elsewhere =
        |service: &str| others.iter().any(|other| other.facts.files.services().contains(service));
    let mut effects = vec![format!("{name} is drained, and leaves the cluster")];
    for site in host.facts.caddy.sites().filter(|site| is_elsewhere(site.service.as_str())) {
        let (service, urls) = (&site.service, site.urls());
        if let Some(other) = others.iter().find(|other| other.facts.caddy.site(service).is_some()) {
            effects
                .push(format!("{name} stops serving {urls}; its DNS records must point to {}", other.name()));
            continue;
        }
        let domains: Vec<_> = site.domains.iter().map(ToString::to_string).collect();
        let next = format!(
            "point the DNS records at another host, and start Caddy there: `deployinator setup --service {service} --domain {} --front NAME --install`",
            domains.join(",")
        );
        return Err(host.refusal(&format!("it is the only host that serves {urls}"), &next));
    }
    if session.is_member(name) {
        let lost = host.facts.files.services().into_iter().filter(|service| !is_elsewhere(service));
        effects.extend(lost.map(|service| format!("{service} stops, because {name} is its last host")));
    }
    Ok(effects)
}

fn operator() -> Operator {
    Operator::new(operator_name(None), "uninstall")
}

/// Stops all services in the usual way. What is left after a failure gets SIGTERM with the agent.
async fn stop_services(session: &mut Session<'_>, args: &Uninstall) -> Result<(), Failure> {
    let status = session.context.client.status(None).await?;
    for service in status.services.iter().filter_map(|it| it.service.parse::<ServiceName>().ok()) {
        session.progress(&format!("stopping {service}"));
        let request = ServiceRequest { service: service.to_string(), by: Some(operator().into()) };
        if session.context.client.operate(Operation::Stop(request)).await.is_err() {
            continue;
        }
        let wait = WaitFor { wait: true, timeout: Some(args.timeout) };
        match wait::wait_for_service(session.context, service, &wait, Goal::Out).await {
            Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
            Err(failure) => warn(&failure.text),
            Ok(_) => (),
        }
    }
    Ok(())
}

async fn leave_cluster(
    session: &mut Session<'_>,
    Target { name, host }: &Target,
    args: &Uninstall,
) -> Result<(), Failure> {
    let status = session.context.client.status(None).await?;
    let services = declared(&status, name, None, false).map(|(services, _)| services).unwrap_or_default();
    let is_drained = pending(&status, name, &services, Goal::Out).is_ok_and(|waiting| waiting.is_empty());
    if !is_drained {
        if !host.facts.is_running {
            let next = format!(
                "start it; or accept that requests may fail, and first run `deployinator hosts remove {name} --reason WHY`"
            );
            return Err(host.refusal("its agent is stopped, so it cannot drain", &next));
        }
        session.progress(&format!("{name}: draining"));
        drain(session.context, &services, &operator(), name).await?;
        let is_pending = |status: &_| pending(status, name, &services, Goal::Out);
        wait::until(session.context, name.as_str(), Some(args.timeout), is_pending).await?;
    }
    let goal = ("the cluster cannot do without this host", "see its voters: `deployinator cluster show`");
    cluster::poll(session, goal, args.timeout, async |client| {
        keeps_majority(&cluster::show(client).await?, name)
    })
    .await?;
    // An agent that still runs would join again as a new host.
    session.progress(&format!("{name}: stopping the agent, and removing the host from the cluster"));
    session.ssh.run(&host.ssh, "stop the agent", &Requests::single("stop-agent", "")).map_err(incomplete)?;
    let goal = ("the host is not removed", "run the same command again to resume");
    let members = cluster::poll(session, goal, args.timeout, async |client| {
        if cluster::members(client).await?.iter().any(|(member, _)| member == name) {
            let request = RemoveHostRequest { host: name.to_string(), by: Some(operator().into()) };
            client
                .operate(Operation::RemoveHost(request))
                .await
                .map_err(|error| Failure::from(error).text)?;
        }
        // The next host may stop only once this one has lost its vote.
        if cluster::show(client).await?.voters.iter().any(|voter| voter.host == name.as_str()) {
            return Err(format!("{name} is still a voter"));
        }
        cluster::members(client).await
    });
    session.members = Ok(members.await?);
    Ok(())
}

/// Checks that the other voters are a majority. A drained voter hands its vote over, which takes a moment.
fn keeps_majority(cluster: &ClusterShowResponse, leaving: &HostId) -> Result<(), String> {
    let remaining =
        cluster.voters.iter().filter(|it| it.host != leaving.as_str() && !cluster.silent.contains(&it.host));
    if cluster.voters.len() < 2 * remaining.count() && cluster.learners.is_empty() {
        Ok(())
    } else {
        Err(format!("the voters would have no majority without {leaving}"))
    }
}

/// Deletes our processes and files. Returns a line for each thing that stays.
fn delete(
    session: &mut Session<'_>,
    Target { name, host }: &Target,
    args: &Uninstall,
) -> Result<Vec<String>, Failure> {
    session.progress(&format!("{name}: uninstalling"));
    let mut requests = Requests::default();
    host.facts.caddy.remove_sites(&mut requests);
    requests.push("uninstall", if args.delete_data { "data" } else { "" });
    let report = session.ssh.run(&host.ssh, "uninstall", &requests)?;
    session.local.forget(Kind::Host, name)?;
    // The user has chosen that folder, and may keep other files in it.
    let custom = Some(host.facts.files.state_dir()).filter(|folder| folder != DEFAULT_STATE_DIR);
    let kept: Vec<&str> = report.all("kept").chain(custom.as_deref()).collect();
    let kept = (!kept.is_empty()).then(|| format!("{name} keeps {}", join(kept)));
    let package =
        report.get("package").map(|_| format!("{name} has the package; remove it with its package manager"));
    Ok(kept.into_iter().chain(package).collect())
}
