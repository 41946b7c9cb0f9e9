//! `hosts upgrade`: replaces the programs on each host, and restarts its agent. Services keep
//! running.

use std::time::Duration;

use provision::{
    Host, Report, Request, Session, cluster, collect_all,
    files::install_system_files,
    incomplete, join,
    programs::{self, Programs},
    unchanged, version_number,
};

use crate::{
    args::Upgrade,
    commands::{Context, shared::session},
    failure::Failure,
    render::Done,
};

/// The path at which `setup` and the tarball install the agent.
const AGENT_INSTALL_PATH: &str = "/usr/local/bin/deployinatord";
/// How long the cluster may take to recover between two hosts.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(context: &mut Context, args: &Upgrade) -> Result<u8, Failure> {
    let fallback_hint = "otherwise upgrade each host as the guide's page on upgrades describes";
    let session = session::existing(context, &args.ssh, fallback_hint).await?;
    let hosts = session.select(&args.filter.hosts).map_err(unchanged)?;
    let programs = Programs::load(&session, args.programs.as_deref(), &Vec::from_iter(&hosts))
        .await
        .map_err(unchanged)?;
    let (mut outdated, notes) = plan(&session, hosts.clone(), &programs).map_err(unchanged)?;
    if args.ssh.dry_run {
        let mut done = Done::plain("hosts upgrade --dry-run")
            .line(format!("plan for fleet {}", session.local.fleet));
        let leader = cluster::show(&session.client).await.ok().and_then(|it| it.leader);
        outdated.sort_by_key(|host| Some(host.name().to_string()) == leader);
        let steps = outdated.iter().map(|host| {
            let restart = if host.facts.is_running { ", and restart the agent" } else { "" };
            format!(
                "{}: install the programs in place of {}{restart}",
                host.name(),
                installed_version(host)
            )
        });
        done.details.extend(steps.chain(notes));
        if !outdated.is_empty() {
            done = done.line(
                "not checked: whether these programs are a downgrade, or support the fleet's level",
            );
        }
        return context.finish(&session::dry_run(done));
    }
    let staged: Vec<&Host> = outdated.iter().collect();
    let level = match session.client.cluster().await {
        Ok(cluster) => cluster.fleet_level,
        // An upgrade may be the repair of a fleet whose agents do not start.
        Err(_) if session.members.is_err() => 0,
        Err(error) => return Err(unchanged(error)),
    };
    let reports = programs::stage(&session, &staged, &programs, level).map_err(unchanged)?;
    if let Err(failure) = collect_all(
        staged.iter().zip(&reports).map(|(host, report)| check_not_downgrade(host, report, args)),
    ) {
        programs::discard(&session, &staged);
        return Err(unchanged(failure));
    }
    let mut lines = Vec::new();
    while !outdated.is_empty() {
        match upgrade_next(&session, &mut outdated).await {
            Ok(line) => lines.push(line),
            Err(failure) => {
                programs::discard(&session, &outdated.iter().collect::<Vec<_>>());
                lines.insert(0, failure.text);
                if !outdated.is_empty() {
                    lines.push(format!("not upgraded: {}", join(outdated.iter().map(Host::name))));
                }
                let next =
                    failure.next.as_deref().unwrap_or("read `journalctl -t deployinatord` there");
                return Err(incomplete(Failure::failed(lines.join("\n  "), next)));
            }
        }
    }
    for host in
        hosts.iter().filter(|it| it.facts.caddy.sites().any(|it| it.features.has_directives))
    {
        provision::reload::protect_directives(&session, host).map_err(incomplete)?;
    }

    let summary = match lines.len() {
        0 => "no agent was upgraded".to_owned(),
        1 => "upgraded 1 agent".to_owned(),
        count => format!("upgraded {count} agents"),
    };
    let mut done = Done::plain("hosts upgrade").line(summary);
    if !lines.is_empty() {
        done = done.next("see the fleet level: `deployinator cluster show`. Supervisors are upgraded at each service's next rollout");
    }
    done.details.extend(lines.into_iter().chain(notes));
    context.finish(&done)
}

/// Returns the hosts to upgrade, and a line for each other host.
fn plan(
    session: &Session,
    hosts: Vec<Host>,
    programs: &Programs,
) -> Result<(Vec<Host>, Vec<String>), Failure> {
    let mut outdated = Vec::new();
    let mut notes = Vec::new();
    for host in hosts {
        let name = host.name();
        let facts = &host.facts;
        if facts.version.is_some() && facts.program.as_deref() != Some(AGENT_INSTALL_PATH) {
            notes.push(format!(
                "{name} keeps {}, which is from a package: upgrade it with its package manager",
                installed_version(&host)
            ));
            continue;
        }
        let report = session.run(&host.ssh, "inspect the programs", &[Request::InspectPrograms])?;
        let is_installed = programs.for_host(&host)?.is_installed(&report);
        if is_installed && (!facts.is_running || report.get("runs-installed").is_some()) {
            notes.push(format!("{name} already has these programs: {}", installed_version(&host)));
            continue;
        }
        if facts.is_running {
            session.require_cluster()?;
            if report.get("keeps-services").is_none() {
                let next = "set KillMode=process in its deployinatord.service";
                return Err(host.refusal("a restart of its agent would kill its services", next));
            }
        }
        outdated.push(host);
    }
    Ok((outdated, notes))
}

fn installed_version(host: &Host) -> &str {
    host.facts.version.as_deref().unwrap_or("no agent")
}

/// Refuses to downgrade by accident, as from a machine with an old CLI.
fn check_not_downgrade(host: &Host, staged: &Report, args: &Upgrade) -> Result<(), Failure> {
    let old = installed_version(host);
    let new = staged.get("version").unwrap_or_default();
    if args.downgrade || version_number(old) <= version_number(new) {
        return Ok(());
    }
    let next = "name newer programs with `--programs FOLDER`, or add `--downgrade`";
    Err(host.refusal(&format!("it has {old}, and these programs are older: {new}"), next))
}

/// Upgrades one of the hosts, and takes it off the list. The leader goes last, so that there is
/// only one election.
async fn upgrade_next(session: &Session, outdated: &mut Vec<Host>) -> Result<String, Failure> {
    let mut leader = None;
    if session.members.is_ok() {
        let timeout_message =
            ("the cluster does not answer", "find the cause: `deployinator cluster show`");
        leader =
            cluster::poll(session, timeout_message, RECOVERY_TIMEOUT, cluster::show).await?.leader;
    }
    let host = outdated
        .remove(outdated.iter().position(|it| Some(it.name().to_string()) != leader).unwrap_or(0));
    let name = host.name();
    let role = if Some(name.to_string()) == leader { " (the leader)" } else { "" };
    session.progress(&format!("{name}{role}: upgrading; services keep running"));
    let socket = host.facts.is_running.then(|| host.socket());
    let mut requests = install_system_files(&host.missing_system_files());
    requests.push(Request::Upgrade { socket });
    let report = session.run(&host.ssh, "upgrade", &requests)?;
    Ok(match report.get("version") {
        Some(version) => format!("{name} runs {version}"),
        None => format!("{name} has the new programs, but its agent is not running"),
    })
}
