//! `hosts uninstall`: drains hosts, removes them from the cluster, and deletes what `setup` has
//! installed.

mod plan;

use std::{collections::BTreeSet, time::Duration};

use api::{
    Exit, Operation,
    v1::{ClusterShowResponse, RemoveHostRequest, ServiceRequest},
};
use model::{HostId, ServiceName, advice::RemoveHost};
use provision::{Request, Session, cluster, files::DEFAULT_STATE_DIR, incomplete, join, unchanged};
use tls::Kind;

use self::plan::{Plan, Target};
use super::{declared_services, drain, pending};
use crate::{
    args::{Uninstall, WaitFor},
    commands::{
        Context, check_quorum,
        shared::{
            confirm, host_data, session,
            wait::{self, Goal},
        },
    },
    failure::Failure,
    render::{Done, warn},
};

const REASON: &str = "uninstall";
/// How long a change of the voters may take.
const VOTERS_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) async fn run(context: &mut Context, args: &Uninstall) -> Result<u8, Failure> {
    let fallback_hint = "this command cannot uninstall a fleet that was installed by hand";
    let mut session = session::existing(context, &args.ssh, fallback_hint).await?;
    context.client = session.client.clone();
    let Plan { targets, mut change, unreached, effects } =
        plan::plan(&session, args).await.map_err(unchanged)?;
    let is_whole_fleet = change.is_none();
    if session.members.is_ok() {
        let status = context.client.status(None).await?;
        check_quorum(&status, "uninstall")?;
        let leaves = |_: &str, host: &str| {
            targets.iter().any(|it| it.is_current && it.name.as_str() == host)
        };
        host_data::warn_of_only_copies(context, &status, leaves).await;
        if !is_whole_fleet && !args.ssh.dry_run {
            host_data::check_moved(&status, leaves)?;
        }
    }
    let fleet = session.local.fleet.clone();
    let names = join(targets.iter().map(|it| &it.name));
    let action = if is_whole_fleet {
        format!("uninstall all of fleet {fleet}: {names}")
    } else {
        format!("uninstall {names} from fleet {fleet}")
    };
    if args.ssh.dry_run {
        let done = effects
            .into_iter()
            .fold(Done::plain("hosts uninstall --dry-run").line(action), Done::line);
        return context.finish(&session::dry_run(done));
    }
    if !args.yes {
        let text = [action.clone()].into_iter().chain(effects).collect::<Vec<_>>().join("\n  ");
        if !confirm::can_prompt() {
            return Err(Failure::usage(text, "add --yes to confirm"));
        }
        warn(&text);
        confirm::prompt(&action)?;
    }
    if let Some(change) = &mut change {
        change.begin(&session).await?;
    } else if session.members.is_ok() {
        stop_services(context, &session, args).await?;
    }
    let summary = if targets.is_empty() {
        "no host was uninstalled".to_owned()
    } else {
        format!("uninstalled {names}")
    };
    let mut done = Done::plain("hosts uninstall").line(summary);
    for target in &targets {
        if !is_whole_fleet && target.is_current && session.is_member(&target.name) {
            leave_cluster(context, &mut session, target, args).await?;
        }
        done.details.extend(delete(&session, target, args).map_err(incomplete)?);
    }
    if !unreached.is_empty() {
        let text =
            format!("{}\n  not uninstalled: {}", done.details.join("\n  "), join(&unreached));
        let next = format!(
            "run the same command when SSH reaches them. If they are gone, run `deployinator fleets remove {fleet}`, and delete {}",
            session.local.folder.display()
        );
        return Err(Failure::failed(text, &next));
    }
    if let Some(mut change) = change {
        let next = "fix the cause; then update the lists of hosts: `deployinator setup`";
        let failed = |failure: Failure| Failure::failed(failure.text, next);
        change.finish(&mut session).await.map_err(failed)?;
        change.verify(&session).await.map_err(failed)?;
    } else {
        session.local.delete().map_err(incomplete)?;
        done = done.line(format!("fleet {fleet} and its CA are deleted from this machine"));
    }
    context.finish(&done)
}

/// Stops all services gracefully. A service that fails to stop gets SIGTERM later, together with
/// the agent.
async fn stop_services(
    context: &mut Context,
    session: &Session,
    args: &Uninstall,
) -> Result<(), Failure> {
    let status = session.client.status(None).await?;
    for service in status.services.iter().filter_map(|it| it.service.parse::<ServiceName>().ok()) {
        session.progress(&format!("stopping {service}"));
        let by = Some(session.by(REASON).into());
        let request = ServiceRequest { service: service.to_string(), by };
        if session.client.operate(Operation::Stop(request)).await.is_err() {
            continue;
        }
        let wait = WaitFor { wait: true, timeout: Some(args.timeout) };
        match wait::wait_for_service(context, service, &wait, Goal::Out).await {
            Err(failure) if failure.exit == Exit::Interrupted => return Err(failure),
            Err(failure) => warn(&failure.text),
            Ok(_) => (),
        }
    }
    Ok(())
}

async fn leave_cluster(
    context: &mut Context,
    session: &mut Session,
    Target { name, host, .. }: &Target,
    args: &Uninstall,
) -> Result<(), Failure> {
    let status = session.client.status(None).await?;
    let services = declared_services(&status, name, None, false)
        .map(|(services, _)| services)
        .unwrap_or_default();
    let is_drained =
        pending(&status, name, &services, Goal::Out).is_ok_and(|waiting| waiting.is_empty());
    if !is_drained {
        if !host.facts.is_running {
            let next = format!(
                "start it; or accept that requests may fail, and first run `{}`",
                RemoveHost(name.as_str())
            );
            return Err(host.refusal("its agent is stopped, so it cannot drain", &next));
        }
        session.progress(&format!("{name}: draining"));
        drain(context, &services, &session.by(REASON), name).await?;
        let is_pending = |status: &_| pending(status, name, &services, Goal::Out);
        wait::until(context, name.as_str(), Some(args.timeout), is_pending).await?;
    }
    let next = "bring back the unreachable hosts of `deployinator cluster show`. Only a drain moves a vote, so first give a \
                host without services one: `deployinator setup HOST --service NAME`";
    let timeout_message = ("the host's vote has not moved", next);
    cluster::poll(session, timeout_message, VOTERS_TIMEOUT, async |client| {
        check_majority_without(&cluster::show(client).await?, name)
    })
    .await?;
    // An agent that still runs would join again as a new host.
    session
        .progress(&format!("{name}: stopping the agent, and removing the host from the cluster"));
    session.run(&host.ssh, "stop the agent", &[Request::StopAgent]).map_err(incomplete)?;
    let timeout_message = ("the host is not removed", "run the same command again to resume");
    let members = cluster::poll(session, timeout_message, VOTERS_TIMEOUT, async |client| {
        if cluster::members(client).await?.iter().any(|(member, _)| member == name) {
            let by = Some(session.by(REASON).into());
            let request = RemoveHostRequest { host: name.to_string(), by };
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

/// Checks that the reachable voters other than `leaving` are a majority. Callers poll this, because
/// the leader needs a moment to replace a drained voter.
fn check_majority_without(cluster: &ClusterShowResponse, leaving: &HostId) -> Result<(), String> {
    let remaining = cluster
        .voters
        .iter()
        .filter(|it| it.host != leaving.as_str() && !cluster.silent.contains(&it.host));
    // A cluster with one voter keeps one learner permanently. Otherwise, a learner means that the
    // voters are changing.
    let is_settled =
        cluster.learners.is_empty() || (cluster.voters.len() == 1 && cluster.learners.len() == 1);
    if cluster.voters.len() < 2 * remaining.count() && is_settled {
        Ok(())
    } else {
        Err(format!("the voters would have no majority without {leaving}"))
    }
}

/// Removes Deployinator's processes and files from the host. Returns notes about what is left
/// there.
fn delete(session: &Session, target: &Target, args: &Uninstall) -> Result<Vec<String>, Failure> {
    let Target { name, host, is_current } = target;
    session.progress(&format!("{name}: uninstalling"));
    provision::reload::remove_sites(session, host)?;
    let requests = [Request::Uninstall { deletes_data: args.delete_data }];
    let report = session.run(&host.ssh, "uninstall", &requests)?;
    if *is_current {
        session.local.forget(Kind::Host, name)?;
    }
    let files = &host.facts.files;
    // A custom state directory is kept, because the user may have other files in it.
    let custom = Some(files.state_dir()).filter(|folder| folder != DEFAULT_STATE_DIR);
    let services =
        files.settings().into_iter().flat_map(|settings| settings.services.into_values());
    let mut accounts: BTreeSet<String> =
        services.filter_map(|service| service.programs.user).collect();
    accounts.retain(|account| {
        account != "root" && report.all("deleted").all(|deleted| deleted != account)
    });
    let accounts = accounts.iter().map(|account| format!("the account {account}"));
    let rules = host.facts.has_firewall().then(|| "the rules of its firewall".to_owned());
    let kept: Vec<String> =
        report.all("kept").map(str::to_owned).chain(custom).chain(accounts).chain(rules).collect();
    let kept = (!kept.is_empty()).then(|| format!("{name} keeps {}", join(kept)));
    let package = report
        .get("package")
        .map(|_| format!("{name} has the package; remove it with its package manager"));
    Ok(kept.into_iter().chain(package).collect())
}
