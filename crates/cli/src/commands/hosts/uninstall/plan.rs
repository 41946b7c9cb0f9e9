//! Finds the machines to uninstall, and refuses those that the rest of the fleet needs.

use std::collections::BTreeSet;

use model::HostId;
use provision::{
    Change, Host, Scope, Session, check_departure, collect_all, join, lost_host_hint, with_hint,
};

use crate::{
    args::{Destination, Uninstall},
    failure::Failure,
    render::warn,
};

const LIST_HINT: &str = "the fleet's hosts are in `deployinator hosts list`";

/// A machine to uninstall.
pub(super) struct Target {
    /// Stored separately, because an interrupted run may have deleted the file that names the
    /// host.
    pub(super) name: HostId,
    pub(super) host: Host,
    /// Whether it is still in the fleet. If not, another machine may have taken its name.
    pub(super) is_current: bool,
}

pub(super) struct Plan {
    pub(super) targets: Vec<Target>,
    /// The update of the remaining hosts, if there are any.
    pub(super) change: Option<Change>,
    /// The hosts that `--all` skips because SSH cannot reach them. Hosts are skipped only if the
    /// fleet has no majority.
    pub(super) unreached: Vec<HostId>,
    /// The effects, for the confirmation and the dry run.
    pub(super) effects: Vec<String>,
}

pub(super) async fn plan(session: &Session, args: &Uninstall) -> Result<Plan, Failure> {
    let (targets, unreached) = targets(session, args)?;
    let is_target = |name: &HostId| {
        unreached.contains(name) || targets.iter().any(|it| it.is_current && it.name == *name)
    };
    let mut others = session.current_hosts();
    others.retain(|host| !is_target(&host.name));
    let is_whole_fleet =
        others.is_empty() && session.members.iter().flatten().all(|(name, _)| is_target(name));
    let mut effects = Vec::new();
    let mut change = None;
    if is_whole_fleet {
        // A host may have been added from another admin's machine. If the cluster does not answer,
        // only the inventories in the hosts' configuration reveal it.
        let listed = targets
            .iter()
            .flat_map(|it| it.host.facts.files.listed_hosts())
            .filter(|_| session.members.is_err());
        if let Some(unknown) = listed.into_iter().find(|name| !is_target(name)) {
            let text =
                format!("the hosts list {unknown}, but this machine does not know its SSH login");
            let next = "take a current copy of the fleet's folder: `deployinator fleets add FLEET --from FOLDER`";
            return Err(Failure::rejected(text, next));
        }
        effects
            .push("all services stop, and their releases, logs and secrets are deleted".to_owned());
        effects.push(match unreached.is_empty() {
            true => format!("{} is deleted, with the fleet's CA", session.local.folder.display()),
            false => format!("SSH cannot reach {}, which may keep running", join(&unreached)),
        });
    } else {
        session.require_cluster()?;
        // `hosts uninstall` asks its own question.
        session.is_confirmed.set(true);
        let leaving = targets.iter().filter(|it| it.is_current).map(|it| it.name.clone()).collect();
        let prepared =
            Change::prepare(session, &args.ssh, (&[], Scope::Fleet { leaving }), |_, _| Ok(()));
        let others: Vec<Host> =
            change.insert(prepared.await?).edits().iter().map(|it| it.host.clone()).collect();
        for target in &targets {
            effects.extend(effects_of(session, target, &others));
            for site in target
                .host
                .facts
                .caddy
                .sites()
                .filter(|site| runs_elsewhere(site.service.as_str(), &others))
            {
                if let Some(warning) =
                    check_departure(session, &target.host, &site, &others).await?
                {
                    let next = format!(
                        "send its visitors to another front host, and run `deployinator setup --service {} --no-front {}`",
                        site.service, target.name
                    );
                    let own = session.addresses(&target.host).await;
                    for domain in &site.domains {
                        // Refuse while the domain resolves to this host, which may be the active
                        // holder of a floating address.
                        if !provision::resolve(&domain.to_string()).await.is_disjoint(&own) {
                            return Err(target
                                .host
                                .refusal(&format!("{domain} still points to it"), &next));
                        }
                    }
                    warn(&warning);
                }
            }
        }
    }
    for front in targets.iter().filter(|it| it.host.facts.caddy.sites().next().is_some()) {
        // A reload closes WebSocket connections, and so does stopping Caddy, so the reload warning
        // applies here too.
        if !is_whole_fleet || !front.host.facts.caddy.is_ours() {
            provision::reload::warn(session, &front.host);
        }
    }
    let with_caddy = targets.iter().filter(|it| it.host.facts.caddy.is_ours());
    effects.extend(
        with_caddy.map(|it| format!("{}: Caddy is uninstalled, with its certificates", it.name)),
    );
    let data = match args.delete_data {
        true => {
            "the applications' persistent folders, and the accounts that setup created with their homes, are deleted permanently"
        }
        false => {
            "the applications' persistent folders, accounts and homes are kept; writable folders are deleted"
        }
    };
    effects.push(data.to_owned());
    Ok(Plan { targets, change, unreached, effects })
}

/// Inspects the machines. Also returns the hosts that `--all` skips.
fn targets(session: &Session, args: &Uninstall) -> Result<(Vec<Target>, Vec<HostId>), Failure> {
    let find = |ssh: &Destination| {
        let known = session
            .local
            .record
            .hosts
            .iter()
            .find(|it| it.name.as_str() == ssh.to_string() || it.ssh == *ssh);
        known.map_or((None, ssh.clone()), |it| (Some(it.name.clone()), it.ssh.clone()))
    };
    let mut named: Vec<_> = args.hosts.iter().map(find).collect();
    if args.all {
        session.check_all_recorded()?;
        named.extend(session.current_hosts().into_iter().map(|it| (Some(it.name), it.ssh)));
    }
    let ca = session.local.ca_certificate()?;
    let mut results = Vec::new();
    let mut unreached = Vec::new();
    for (name, ssh) in named {
        match (session.inspect(&ssh, None), name) {
            (Ok(host), name) => results.push(target(session, host, name, ca.as_deref())),
            // Skip the unreachable host: the usual remedy, `hosts remove`, does not work without a
            // majority.
            (Err(failure), Some(name)) if args.all && session.members.is_err() => {
                warn(&failure.text);
                unreached.push(name);
            }
            (Err(failure), Some(name)) => {
                results.push(Err(with_hint(failure, &lost_host_hint(&name))));
            }
            (Err(failure), None) => results.push(Err(with_hint(failure, LIST_HINT))),
        }
    }
    let mut targets = collect_all(results.into_iter())?;
    let mut seen = BTreeSet::new();
    targets.retain(|it| !it.is_current || seen.insert(it.name.clone()));
    Ok((targets, unreached))
}

/// Checks that `host` belongs to this fleet, and builds its [`Target`]. `recorded` is the host name
/// that the local fleet record has for its SSH destination.
fn target(
    session: &Session,
    host: Host,
    recorded: Option<HostId>,
    ca: Option<&str>,
) -> Result<Target, Failure> {
    let is_bare = host.facts.ca.is_none() && host.facts.version.is_none();
    let next = "check its name, or select its fleet with `--fleet NAME`";
    if host.is_foreign(ca) {
        return Err(host.foreign_refusal(&session.local.fleet, next));
    }
    if recorded.is_none() && is_bare {
        let cause = format!("it is not a host of fleet {}", session.local.fleet);
        return Err(host.refusal(&cause, next));
    }
    let is_member = host.facts.files.address().is_some_and(|address| {
        session.members.iter().flatten().any(|member| *member == (host.name(), address))
    });
    Ok(Target {
        is_current: recorded.is_some() || is_member,
        name: recorded.unwrap_or_else(|| host.name()),
        host,
    })
}

fn runs_elsewhere(service: &str, others: &[Host]) -> bool {
    others.iter().any(|other| other.facts.files.services().contains(service))
}

fn effects_of(
    session: &Session,
    Target { name, host, is_current }: &Target,
    others: &[Host],
) -> Vec<String> {
    if !(*is_current && session.is_member(name)) {
        return vec![format!(
            "{} has already left the cluster, so its services stop without a drain; its secrets and releases are deleted",
            host.ssh
        )];
    }
    let lost =
        host.facts.files.services().into_iter().filter(|service| !runs_elsewhere(service, others));
    let lost = lost.map(|service| {
        format!(
            "{service} stops, because {name} is its last host; its secrets and releases are deleted"
        )
    });
    [format!("{name} is drained, and leaves the cluster")].into_iter().chain(lost).collect()
}
