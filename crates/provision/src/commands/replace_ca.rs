//! `ca replace`: gives a running fleet a new CA and admin, with root's SSH alone.
//!
//! All hosts first trust both CAs, then get new keys, and then drop the old CA. So they accept each
//! other after an interruption at any step.
//!
//! It is no `Change`, because it must also work while a host is outdated and no cluster answers. The
//! next command imports the admin's role.

mod plan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use api::{ClientError, Failure};
use tokio::time::sleep;

pub use self::plan::Plan;
use self::plan::{ClusterView, SurveyedHost};
use crate::{
    Request, Session,
    apply::{
        certificates::{replace_key, trust},
        edits,
    },
    collect_all,
    failures::{incomplete, with_note},
    inspect::facts::Host,
    join,
    local::{CERTIFICATE_DAYS, RecordedHost},
    options::{Destination, ReplaceCa},
    plan::Edit,
    record::files::TLS_DIR,
    session::cluster,
    ssh::request::Action,
};

/// An agent reads its certificate files every 10 s.
const RELOAD_TIME: Duration = Duration::from_secs(12);
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Inspects the hosts, and changes nothing. `is_named` means that the user has chosen the fleet's
/// name on this machine.
pub fn prepare(session: &Session, args: &ReplaceCa, is_named: bool) -> Result<Plan, Failure> {
    let local = &session.local;
    let mut hosts = collect_all(args.hosts.iter().map(|ssh| survey(session, ssh)))?;
    for RecordedHost { name, ssh, .. } in &local.record.hosts {
        if args.without.contains(name) || hosts.iter().any(|it| it.host.name() == *name) {
            continue;
        }
        // A warning is enough here: if the unreachable host is still in the cluster, `Plan::new`
        // fails below.
        match survey(session, ssh) {
            Ok(host) => hosts.push(host),
            Err(failure) => session.warn(&failure.text),
        }
    }
    let admin = args.admin.clone().unwrap_or_else(|| local.own_admin());
    let ca = local.ca_certificate().ok().flatten();
    let plan = Plan::new(hosts, args, admin)?;
    plan.check_folder(&local.fleet, &local.record, ca.as_deref(), is_named)?;
    let is_left_out = |it: &&RecordedHost| {
        !args.without.contains(&it.name) && plan.hosts().all(|name| name != it.name)
    };
    for RecordedHost { name, ssh, .. } in local.record.hosts.iter().filter(is_left_out) {
        session.warn(&format!(
            "{name} is not in the cluster, and keeps the old CA; to include it, name {ssh}"
        ));
    }
    if local.record.hosts.is_empty() {
        local.check_saved_fleet(plan.edits[0].host.facts.ca.as_deref().unwrap_or_default())?;
    }
    Ok(plan)
}

fn survey(session: &Session, ssh: &Destination) -> Result<SurveyedHost, Failure> {
    let host = session.inspect(ssh, None)?;
    let report =
        session.run(ssh, "ask its agent", &[Request::ShowCluster { socket: host.socket() }])?;
    let view =
        report.get("cluster").and_then(|json| serde_json::from_str::<ClusterView>(json).ok());
    Ok(SurveyedHost { host, view })
}

pub async fn install(session: &mut Session, plan: &Plan) -> Result<(), Failure> {
    session.local.begin_ca_replacement(&plan.fleet)?;
    let hosts = plan.edits.iter().map(|edit| recorded_host(session, edit)).collect();
    session.local.record.formed = true;
    session.local.save_hosts(hosts, &session.extra_agents)?;
    let changed = change_hosts(session, plan).await;
    changed.map_err(|failure| incomplete(with_note(failure, "the old CA may still be trusted")))
}

/// Must follow [`install`]. Fails if a host still trusts another CA, such as one that was left out.
pub async fn finish(session: &mut Session, plan: &Plan) -> Result<(), Failure> {
    verify(session, plan).await.map_err(incomplete)?;
    session.local.record.pending_ca = None;
    session.local.save().map_err(incomplete)
}

fn recorded_host(session: &Session, Edit { host, settings, .. }: &Edit) -> RecordedHost {
    let name = host.name();
    let known = session.local.record.host(&name);
    let agent = known.map_or_else(|| session.agent_address(host, settings), |it| it.agent.clone());
    RecordedHost { name, ssh: host.ssh.clone(), agent }
}

async fn change_hosts(session: &mut Session, plan: &Plan) -> Result<(), Failure> {
    let ca = session.local.authority()?.certificate().to_owned();
    for Edit { host, .. } in plan.edits.iter().filter(|edit| edit.host.is_foreign(Some(&ca))) {
        session.progress(&format!("{}: adding the new CA", host.name()));
        let both = format!("{ca}{}", host.facts.ca.as_deref().unwrap_or_default());
        session.run(&host.ssh, "add the new CA", &[trust(&both)])?;
    }
    wait_for_reload(session, plan).await;

    for Edit { host, settings, .. } in &plan.edits {
        session.progress(&format!("{}: replacing its key and certificate", host.name()));
        replace_key(
            session,
            host,
            (TLS_DIR, settings.agent.advertise.ip()),
            CERTIFICATE_DAYS,
            None,
        )?;
    }
    session.local.replace_people(&plan.admin)?;
    // An agent cannot check a configuration while its only CA has expired, so this comes after the
    // certificates.
    edits::check(session, &plan.edits)?;
    for edit in &plan.edits {
        edit.write(session)?;
    }
    wait_for_reload(session, plan).await;

    for edit in &plan.edits {
        // An agent that kept exiting because of an expired CA may be running by now.
        let host = session.inspect(&edit.host.ssh, None)?;
        remove_old_ca(session, &host, &ca, plan.keeps_majority).await?;
    }
    Ok(())
}

/// Gives the agents time to reload their certificate files. An agent that takes longer only loses
/// contact with the others until it has read them.
async fn wait_for_reload(session: &Session, plan: &Plan) {
    if plan.edits.len() > 1 {
        session.progress("waiting until the agents have read their files");
        sleep(RELOAD_TIME).await;
    }
}

/// Makes the host trust only `ca`, and restarts its agent. The restart also closes the connections
/// that the agent has opened to holders of old certificates.
async fn remove_old_ca(
    session: &Session,
    host: &Host,
    ca: &str,
    can_rejoin: bool,
) -> Result<(), Failure> {
    let name = host.name();
    let mut requests = vec![trust(ca), Request::Check];
    if host.facts.is_running {
        session.progress(&format!(
            "{name}: removing the old CA, and restarting the agent; services keep running"
        ));
        let socket = can_rejoin.then(|| host.socket());
        requests.extend([Request::Schedule(Action::RestartAgent), Request::Refresh { socket }]);
    } else {
        session.warn(&format!(
            "{name}: its agent is stopped; to start it: `deployinator setup {}`",
            host.ssh
        ));
    }
    if session.run(&host.ssh, "remove the old CA", &requests)?.get("not-restarted").is_some() {
        session.warn(&format!(
            "{name}: its agent is only reloaded, because its unit lacks KillMode=process"
        ));
        sleep(RELOAD_TIME).await;
    }
    Ok(())
}

/// Connects as the new admin, and checks that every member has the new CA. A host may have joined
/// since planning.
async fn verify(session: &mut Session, plan: &Plan) -> Result<(), Failure> {
    session.connect().await?;
    session.progress("waiting for the cluster");
    let timeout_message = (
        "the hosts have the new CA, but the cluster does not answer",
        "find the cause: `deployinator status`. Behind a jump host, name a tunnel with `--agent ADDRESS`",
    );
    let answer = cluster::poll(session, timeout_message, READY_TIMEOUT, async |client| {
        match client.cluster().await {
            // Keep waiting for a majority, unless the cluster may have none without the skipped
            // hosts.
            Ok(cluster) if cluster.stale && (plan.keeps_majority || plan.skipped.is_empty()) => {
                Err(cluster.stale_reason)
            }
            answer @ (Ok(_) | Err(ClientError::Refused { .. })) => Ok(answer),
            Err(error) => Err(error.to_string()),
        }
    });
    let cluster = answer.await?.map_err(|error| {
        let next = format!("if {} is banned, choose another name: `--admin NAME`", plan.admin);
        Failure::failed(error.to_string(), &next)
    })?;
    let members = cluster.hosts.iter().filter_map(|it| it.host.parse().ok());
    let mut remaining = plan.skipped.clone();
    // Only a current answer shows that a skipped host has been removed since.
    remaining.retain(|_| cluster.stale);
    remaining.extend(members.filter(|name| plan.hosts().all(|changed| changed != *name)));
    let Some(first) = remaining.first() else { return Ok(()) };
    let text = format!(
        "{} can manage the fleet, but the old CA is still trusted by {}",
        plan.admin,
        join(&remaining)
    );
    let next = match cluster.stale {
        true => format!(
            "if {first} is gone, and powered off: `deployinator recover --lost {first} --replace-ca`"
        ),
        false => format!(
            "name each as USER@HOST; or if it is gone, remove it: `deployinator recover --lost {first} --replace-ca`"
        ),
    };
    Err(Failure::failed(text, &next))
}
