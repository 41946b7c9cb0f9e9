//! `setup`: turns hosts with SSH and systemd into a fleet, adds them to one, or puts Caddy in front
//! of a service.
//!
//! Before changing any host, it inspects all hosts, tests the plan, and runs the programs there.

mod install;
mod moves;
pub(crate) mod rebuild;

use std::collections::BTreeMap;

use api::Failure;

use self::moves::Moves;
use crate::{
    Session,
    apply::programs::Programs,
    change::Change,
    check::{self, readiness, serving},
    collect_all,
    edit::{
        fleet_file::{FleetFile, policy},
        from_file,
        site_request::SiteRequest,
    },
    import::store::{Transaction, spare},
    inspect::{Inspection, facts::Host},
    options::Setup,
    plan::{
        Planner,
        summary::{self, Summary},
    },
    record, unchanged,
};

/// Refuses options that contradict each other.
pub fn check_options(args: &Setup) -> Result<(), Failure> {
    if !args.addresses.is_empty() && args.addresses.len() != args.hosts.len() {
        return usage(
            "--address needs one address for each host",
            "list them in the order of the hosts",
        );
    }
    if args.rebuild && args.hosts.len() != 1 {
        return usage(
            "--rebuild takes one host",
            "add the others afterwards: `deployinator setup HOST...`",
        );
    }
    if let Some(name) =
        args.https.fronts.iter().find(|name| args.https.dropped_fronts.contains(name))
    {
        return usage(&format!("both --front and --no-front name {name}"), "omit one of the two");
    }
    if args.port.is_some() && args.service.len() > 1 {
        return usage(
            "--port is for one service",
            "set the ports in deployinator.toml, or run setup once for each service",
        );
    }
    Ok(())
}

pub async fn run(session: &mut Session, args: &Setup) -> Result<Summary, Failure> {
    let summary = Box::pin(apply(session, args)).await?;
    if !args.ssh.dry_run {
        let record = spare(session)?.unwrap_or_default();
        let outages =
            serving::wait(session, &record, &session.local.record.logins(), false).await?;
        outages
            .check(&format!("fleet {} is set up", session.local.fleet), &summary.details[1..])?;
    }
    Ok(summary)
}

/// [`run`] without its last check, for `recover`, which has further steps before the sites serve.
pub(super) async fn apply(session: &mut Session, args: &Setup) -> Result<Summary, Failure> {
    session.timeout = args.timeout;
    let is_new = session.local.record.hosts.is_empty();
    let file = args.file.as_deref().map(FleetFile::read).transpose()?;
    let args = &mut args.clone();
    if let Some(file) = &file {
        args.hosts = from_file::further_hosts(session, file)?;
    } else if is_new || args.rebuild {
        args.imply_services();
    }
    session.is_confirmed.set(session.is_confirmed.get() || args.yes || file.is_some());

    if is_new && args.hosts.is_empty() {
        return usage(
            "a new fleet needs hosts",
            "name them: `deployinator setup root@h1 root@h2 --service web`",
        );
    }
    let needs_service = is_new || (args.rebuild && args.restored.is_none());
    if needs_service && args.service.is_empty() && file.iter().all(|it| it.services.is_empty()) {
        return usage(
            "a new fleet needs a service",
            "run this in a project with a valid deployinator.toml, or add `--service web`",
        );
    }
    if is_new && args.rebuild {
        let text = format!("this machine has no fleet {} to rebuild", session.local.fleet);
        return usage(
            &text,
            "select it with `--fleet NAME`; or omit --rebuild, to create it with a new CA",
        );
    }
    if session.local.record.rebuild.is_some() && !args.rebuild {
        let record = &mut session.local.record;
        let new = record.rebuild.as_ref().and_then(|rebuild| rebuild.host.as_ref());
        if record.hosts.iter().all(|host| Some(&host.ssh) == new) {
            return usage(
                "the rebuild of this fleet is unfinished",
                "repeat the command that had `--rebuild` or `--lost`",
            );
        }
        // The old hosts are still recorded, so the rebuild has started no agent.
        record.rebuild = None;
        record.formed = true;
    }
    let kind = if is_new { "new" } else { "existing" };
    session.progress(&format!("checking the hosts for the {kind} fleet {}", session.local.fleet));
    let backup =
        if args.rebuild { rebuild::begin(session, args).await.map_err(unchanged)? } else { None };
    let (moves, inspection) = Box::pin(inspect_and_move(session, args, file.as_ref())).await?;
    let prepared = Box::pin(prepare(session, args, file, inspection)).await;
    if args.ssh.dry_run {
        let change = prepared.map_err(unchanged)?;
        let mut summary = summary::dry_run(&session.local, &change.planner, &change.plan);
        summary.details.splice(1..1, moves.steps());
        return Ok(summary);
    }
    let mut change = prepared.map_err(|failure| moves.explain(failure))?;

    let sites = Box::pin(install::run(session, &mut change, backup.as_ref())).await?;
    if !std::mem::take(&mut session.local.record.moving).is_empty() {
        session.local.save()?;
    }
    // A service that lacks a file or runc fails by itself when the recovery starts it.
    if !args.restores_folder() {
        readiness::check(session, &change).await?;
    }
    let mut summary = summary::ready(&session.local, &change.planner, &change.plan, sites);
    summary.details.splice(1..1, moves.summary(&change.plan.record, &change.plan.hosts));
    if args.rebuild {
        rebuild::finish(session, &change.planner.args, &mut summary).await?;
    }
    Ok(summary)
}

/// Prepares a rebuild as [`apply`] will, and changes nothing.
pub(super) async fn preview(
    session: &mut Session,
    args: &Setup,
    host: &Host,
    replaces_ca: bool,
) -> Result<Change, Failure> {
    let mut args = args.clone();
    args.ssh.dry_run = true;
    let inspection = Inspection { hosts: vec![host.clone()], unreached: BTreeMap::new() };
    let saved = (session.local.record.clone(), session.local.folder.clone());
    session.local.record.formed = false;
    if replaces_ca {
        // The new CA does not exist yet, so plan as for a new fleet, with an empty folder.
        session.local.record.hosts.clear();
        session.local.folder.push("next");
    }
    let prepared = Box::pin(prepare(session, &args, None, inspection)).await;
    (session.local.record, session.local.folder) = saved;
    prepared
}

fn usage<T>(text: &str, next: &str) -> Result<T, Failure> {
    Err(Failure::usage(text, next))
}

async fn prepare(
    session: &Session,
    args: &Setup,
    file: Option<FleetFile>,
    inspection: Inspection,
) -> Result<Change, Failure> {
    let mut hosts = require_running(session, args, inspection)?;
    for host in hosts.iter_mut().filter(|host| host.is_new()) {
        let stated = file.as_ref().and_then(|file| file.hosts.get(&host.name())?.address);
        host.requested_address = host.requested_address.or(stated);
    }
    let bare = check::without_programs(&hosts);
    let programs = Programs::load(session, args.programs.as_deref(), &bare).await?;
    let ca = session.local.ca_certificate()?;
    if ca.is_some() && hosts.iter().any(Host::is_new) {
        // A dry run must also report a CA that cannot issue certificates.
        session.local.authority()?;
    }
    let status = session.status().await?;

    let mut transaction = load_record(session, args, &hosts)?;
    if !args.rebuild {
        transaction.observe(|record| policy::observe(session, &status, record));
    }
    if let Some(serial) = file.as_ref().and_then(|file| file.serial.as_ref()) {
        transaction.continue_from(*serial.get_ref());
    }
    transaction.readmit(hosts.iter().filter(|it| it.is_set_up(ca.as_deref())));
    moves::record_logins(&mut transaction.record, &hosts);

    let planner = Planner::new(session, args.clone(), transaction)?;
    let mut planner = Planner { programs, file, status, ..planner };
    request_sites(session, &mut planner).await?;
    planner.imply_hosts();
    planner.into_change(session).await
}

/// Carries out the moves of `--address`, and returns the hosts as they are afterwards.
async fn inspect_and_move(
    session: &mut Session,
    args: &Setup,
    file: Option<&FleetFile>,
) -> Result<(Moves, Inspection), Failure> {
    let mut inspection = inspect_all(session, args).map_err(unchanged)?;
    if args.rebuild {
        return Ok((Moves::default(), inspection));
    }
    let moves = Moves::plan(session, &inspection.hosts).await.map_err(unchanged)?;
    if args.ssh.dry_run {
        moves.pretend(&mut inspection.hosts);
    } else if !moves.is_empty() {
        // A host that works must not lose its sites to a run that is then refused.
        if moves.interrupts_a_host() {
            moves.pretend(&mut inspection.hosts);
            let mut trial = args.clone();
            trial.ssh.dry_run = true;
            Box::pin(prepare(session, &trial, file.cloned(), inspection))
                .await
                .map_err(unchanged)?;
        }
        moves.apply(session).await?;
        inspection = inspect_all(session, args).map_err(|failure| moves.explain(failure))?;
    }
    Ok((moves, inspection))
}

/// Inspects the named hosts, and those of earlier runs unless they have left the cluster.
fn inspect_all(session: &Session, args: &Setup) -> Result<Inspection, Failure> {
    let named = args.hosts.iter().enumerate();
    let named = named.map(|(index, ssh)| session.inspect(ssh, args.addresses.get(index).copied()));
    let hosts = collect_all(named)?;
    if args.rebuild {
        return Ok(Inspection { hosts, unreached: BTreeMap::new() });
    }
    Inspection::complete(session, hosts)
}

fn require_running(
    session: &Session,
    args: &Setup,
    inspection: Inspection,
) -> Result<Vec<Host>, Failure> {
    let hosts = inspection.require_all()?;

    // The user may have stopped the agent on purpose, so do not start it implicitly.
    let mut others = hosts.iter().filter(|host| !args.hosts.contains(&host.ssh));
    if let Some(host) = others.find(|it| !it.facts.is_running && session.is_member(&it.name())) {
        let next = "start it, or name this host too and setup will start it";
        return Err(host.refusal("its agent is stopped", next));
    }
    Ok(hosts)
}

fn load_record(session: &Session, args: &Setup, hosts: &[Host]) -> Result<Transaction, Failure> {
    Transaction::load(session, hosts, |record| {
        if let Some(restored) = &args.restored {
            return record.clone_from(&restored.record);
        }
        record.retain_hosts(|name| {
            !args.rebuild && hosts.iter().any(|it| !it.is_new() && it.name() == *name)
        });
        if args.rebuild {
            record.was_rebuilt = true;
            let names = crate::join(record.current_services());
            if !names.is_empty() {
                session.warn(&format!(
                    "--rebuild uses your options, and not the recorded settings of {names}, except for directives. To get all back, use `deployinator recover` instead, or apply your export afterwards"
                ));
            }
            record.files.0.clear();
            record.services.values_mut().for_each(record::ServiceRecord::remove);
        }
    })
}

/// Also completes the options with the hosts and services that follow from the file or the record.
async fn request_sites(session: &Session, planner: &mut Planner) -> Result<(), Failure> {
    let mut sites = Vec::from_iter(SiteRequest::from_flags(&planner.args, planner.stored())?);
    for request in &sites {
        request.check_owner(session, planner)?;
    }

    let Planner { args, file, hosts, transaction: Transaction { record: stored, .. }, .. } =
        planner;
    if let Some(file) = file {
        from_file::check_hosts(file, hosts, stored)?;
        sites = from_file::site_requests(file, stored)?;
        // These count as named, so they get their grants, and are checked for readiness.
        let runs_services = |host: &&Host| !file.services_of(&host.name()).is_empty();
        args.hosts.extend(hosts.iter().filter(runs_services).map(|host| host.ssh.clone()));
    }
    if args.restored.is_some() {
        args.service = stored.current_services().cloned().collect();
        for name in args.service.iter().filter(|name| stored.site(name).is_some()) {
            let mut request = SiteRequest::new(name.clone());
            request.options.fronts = hosts.iter().map(Host::name).collect();
            sites.push(request);
        }
    }
    for name in stored.placed_services() {
        let Some(site) = stored.site(name) else { continue };
        let bare = hosts.iter().filter(|it| it.facts.caddy.site(name).is_none()).map(Host::name);
        let mut request = SiteRequest::new(name.clone());
        let fronts = &mut request.options.fronts;
        fronts.extend(bare.filter(|it| site.fronts.contains(it)));
        fronts.extend(args.spare_front.clone().filter(|_| site.fronts.is_empty()));
        if !fronts.is_empty() && sites.iter().all(|it| it.service != *name) {
            sites.push(request);
        }
    }

    for request in &mut sites {
        request.prepare(session, planner).await?;
    }
    planner.sites = sites;
    Ok(())
}
