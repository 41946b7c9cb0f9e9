//! Tests a plan on the hosts and their network, and asks the user.

pub(crate) mod comparison;
pub(crate) mod departure;
pub(crate) mod firewalls;
pub(crate) mod ports;
pub(crate) mod readiness;
pub(crate) mod serving;
pub(crate) mod survey;

use api::Failure;

use crate::{
    Session,
    apply::{programs, reload},
    inspect::facts::Host,
    plan::{Plan, Planner, pace::supports_fast_rollouts},
};

pub(crate) fn without_programs(hosts: &[Host]) -> Vec<&Host> {
    hosts.iter().filter(|host| host.needs_programs()).collect()
}

/// Makes and tests the plan. Except in a dry run, it then copies the programs to a temporary
/// folder.
pub(crate) async fn run(session: &Session, planner: &mut Planner) -> Result<Plan, Failure> {
    let is_dry_run = planner.args.ssh.dry_run;
    let draft = plan_addresses(session, planner).await?;
    let comparison =
        planner.file.as_ref().map(|it| comparison::compare(session, it, planner.stored(), &draft));
    let comparison = comparison.transpose()?;

    if !planner.args.rebuild {
        survey::check_jump_host(session, &draft.hosts).await?;
    }
    let host_warnings = draft.hosts.iter().map(|it| (&it.host, &it.setup.warnings));
    for (host, warnings) in
        host_warnings.chain(draft.fronts.iter().map(|it| (&it.host, &it.warnings)))
    {
        warnings.iter().for_each(|warning| session.warn(&format!("{}: {warning}", host.name())));
    }
    planner.findings.missing_files = survey::missing_files(session, planner, &draft.hosts)?;
    planner.findings.missing_files.iter().for_each(|warning| session.warn(warning));
    firewalls::check(session, planner, &draft).await?;

    draft.warnings_to_confirm.iter().for_each(|warning| session.warn(warning));
    let args = &planner.args;
    let borrows_account = args.user.is_none()
        && draft.hosts.iter().any(|it| it.setup.borrows_account && it.setup.copied_from.is_none());
    if !is_dry_run && (borrows_account || !draft.warnings_to_confirm.is_empty()) {
        session.confirm(if args.hosts.is_empty() {
            "change the hosts"
        } else {
            "set up the hosts"
        })?;
    }
    let reloaded = draft.fronts.iter().filter(|front| front.will_reload()).map(|front| &front.host);
    reload::confirm(session, reloaded, !is_dry_run)?;
    if let Some(comparison) = comparison {
        comparison::confirm(session, args, &comparison)?;
        planner.findings.kept = comparison.kept;
    }

    survey::check_packages(session, planner, &draft)?;
    let opens_ports = draft.hosts.iter().any(|host| host.setup.opens_ports);
    if !is_dry_run {
        planner.findings.has_opened_ports = opens_ports;
        firewalls::open(session, &draft)?;
    }
    firewalls::check_visitors(session, &draft, is_dry_run).await;
    // Skip the port test in a dry run that would open ports: they are still closed, so the test
    // would fail.
    let would_open =
        opens_ports && draft.hosts.iter().all(|host| host.setup.forbidden_ports.is_empty());
    if !(is_dry_run && would_open) {
        for front in &draft.fronts {
            ports::check(session, planner, front)?;
        }
    }
    planner.findings.closed_ports.iter().for_each(|warning| session.warn(warning));
    if is_dry_run {
        return planner.plan();
    }

    session.local.initialize()?;
    let bare = without_programs(&planner.hosts);
    let staged = programs::stage(session, &bare, &planner.programs, planner.status.fleet_level)?;
    planner.findings.has_old_programs =
        !staged.iter().filter_map(|report| report.get("version")).all(supports_fast_rollouts);
    planner.plan().inspect_err(|_| programs::discard(session, &bare))
}

/// A plan whose addresses work on this network.
async fn plan_addresses(session: &Session, planner: &mut Planner) -> Result<Plan, Failure> {
    planner.findings.needs_ipv6 = survey::needs_ipv6(session, &planner.plan()?.hosts)?;
    for host in planner.plan()?.hosts {
        planner.findings.routes.insert(host.host.name(), survey::route(session, &host).await);
    }
    planner.plan()
}
