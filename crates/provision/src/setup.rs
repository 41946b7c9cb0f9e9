//! `setup`: turns hosts with SSH and systemd into a fleet, adds them to one, or puts Caddy in front
//! of a service.
//!
//! Before changing any host, it inspects all hosts, tests the plan, and runs the programs there.

mod apply;
mod firewalls;
mod from_file;
mod https;
mod plan;
mod readiness;
mod rebuild;
mod summary;
mod survey;

use std::time::Duration;

use api::{Exit, Failure, v1::StatusResponse};
use model::{HostId, ServiceName};

use self::{
    https::SiteRequest,
    plan::{Findings, Plan, Planner, pace::supports_fast_rollouts},
};
pub use self::{https::check_departure, summary::Summary};
use crate::{
    Session,
    caddy::reload,
    collect_all,
    edits::Edit,
    facts::Host,
    fleet_file::{FleetFile, policy},
    options::Setup,
    programs::{self, Programs},
    record::{self, FleetRecord, Transaction},
    unchanged,
};

/// The `--timeout` of [`update`].
const UPDATE_TIMEOUT: Duration = Duration::from_secs(120);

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

/// `operator` is the name that the fleet's log gets.
pub async fn run(session: &mut Session, args: &Setup, operator: &str) -> Result<Summary, Failure> {
    let is_new = session.local.record.hosts.is_empty();
    let file = args.file.as_deref().map(FleetFile::read).transpose()?;
    let args = &mut args.clone();
    if let Some(file) = &file {
        args.hosts = from_file::further_hosts(session, file)?;
    } else if (is_new || args.rebuild) && args.service.is_empty() {
        args.service = args.project.keys().cloned().collect();
    }
    session.is_confirmed.set(session.is_confirmed.get() || args.yes || file.is_some());

    if is_new && args.hosts.is_empty() {
        return usage(
            "a new fleet needs hosts",
            "name them: `deployinator setup root@h1 root@h2 --service web`",
        );
    }
    let needs_service = is_new || (args.rebuild && !args.restores_record);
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
    let mut inputs = Inputs::gather(session, args, file).await.map_err(unchanged)?;
    let plan = prepare(session, args, &mut inputs).await.map_err(|failure| {
        match inputs.findings.has_opened_ports {
            true => Failure {
                text: format!("{}\n  only the rules of ufw were changed", failure.text),
                ..failure
            },
            false => unchanged(failure),
        }
    })?;
    let kept = inputs.file.iter().flat_map(|file| file.kept(&inputs.transaction.record));
    let mut kept: Vec<String> = kept.map(|line| format!("  {line}")).collect();
    if !kept.is_empty() {
        kept.insert(0, "the fleet keeps these, which the file lacks. To remove one:".to_owned());
    }
    if args.ssh.dry_run {
        let mut summary = summary::dry_run(&session.local, args, &plan);
        summary.details.extend(kept);
        return Ok(summary);
    }

    let mut sites =
        apply::run(session, args, &plan, &mut inputs, backup.as_ref(), operator).await?;
    sites.extend(kept);
    readiness::check(session, args, &plan, &inputs.findings).await?;
    sites.extend(inputs.findings.closed_ports);
    let mut summary = summary::ready(&session.local, &plan, sites, args.service.first());
    if !plan.is_deployed && args.service.iter().any(|name| args.project.contains_key(name)) {
        "deploy this project, or its image: `deployinator push . --wait`"
            .clone_into(&mut summary.next);
    }
    if args.rebuild {
        rebuild::finish(session, args, &mut summary).await?;
    }
    Ok(summary)
}

/// Brings the hosts' inventories and Caddy's sites up to date, after another command has changed
/// the fleet. Returns the warnings about closed ports.
pub async fn update(session: &mut Session, operator: &str) -> Result<Vec<String>, Failure> {
    update_without(session, None, operator).await
}

/// Whether Caddy's files lag behind the hosts', as after an interrupted command.
pub async fn is_update_due(session: &Session) -> Result<bool, Failure> {
    let mut args = Setup::default();
    let inputs = Inputs::gather(session, &mut args, None).await;
    let plan = inputs.and_then(|it| it.plan(session, &args)).map_err(|failure| {
        let text = format!("cannot check that Caddy is up to date: {}", failure.text);
        Failure::new(Exit::Failed, text, Some("fix the cause; then run `deployinator setup`"))
    })?;
    Ok(plan.fronts.iter().any(https::Front::will_reload))
}

/// Like [`update`], and deletes the sites of the `removed` services.
pub async fn update_without(
    session: &mut Session,
    removed: Option<Vec<ServiceName>>,
    operator: &str,
) -> Result<Vec<String>, Failure> {
    session.progress("updating the lists of hosts");
    let mut args = Setup { timeout: UPDATE_TIMEOUT, is_update: true, ..Setup::default() };
    args.https.removed = removed;
    let updated = async {
        let mut inputs = Inputs::gather(session, &mut args, None).await?;
        let plan = prepare(session, &args, &mut inputs).await?;
        apply::run(session, &args, &plan, &mut inputs, None, operator).await?;
        for gap in plan.without_front.iter().map(|name| readiness::without_front(&plan, name)) {
            session.warn(&format!("{}; {}", gap.text, gap.next.unwrap_or_default()));
        }
        Ok(inputs.findings.closed_ports)
    };
    let next = "fix the cause; then update the lists of hosts: `deployinator setup`";
    updated.await.map_err(|failure: Failure| Failure::new(Exit::Failed, failure.text, Some(next)))
}

fn usage<T>(text: &str, next: &str) -> Result<T, Failure> {
    Err(Failure::new(Exit::Usage, text, Some(next)))
}

/// The facts from which a plan is made.
struct Inputs {
    fleet: HostId,
    hosts: Vec<Host>,
    programs: Programs,
    ca: Option<String>,
    transaction: Transaction,
    file: Option<FleetFile>,
    sites: Vec<SiteRequest>,
    status: StatusResponse,
    findings: Findings,
}

impl Inputs {
    /// Also completes `args` with the hosts and services that follow from the file or the record.
    async fn gather(
        session: &Session,
        args: &mut Setup,
        file: Option<FleetFile>,
    ) -> Result<Self, Failure> {
        let mut hosts = inspect_all(session, args)?;
        for host in hosts.iter_mut().filter(|host| host.is_new()) {
            let stated = file.as_ref().and_then(|file| file.hosts.get(&host.name())?.address);
            host.requested_address = host.requested_address.or(stated);
        }
        let programs =
            Programs::load(session, args.programs.as_deref(), &without_programs(&hosts)).await?;
        let ca = session.local.ca_certificate()?;
        if ca.is_some() && hosts.iter().any(Host::is_new) {
            // A dry run must also report a CA that cannot issue certificates.
            session.local.authority()?;
        }
        let status = match session.members {
            Ok(_) => session.client.clone().verbatim().status(None).await?,
            Err(_) => StatusResponse::default(),
        };
        let fleet = if args.rebuild {
            session.local.certified_name()?
        } else {
            session.local.fleet.clone()
        };

        let mut transaction = load_record(session, args, &hosts)?;
        if !args.rebuild {
            transaction.observe(|record| policy::observe(session, &status, record));
        }
        if let Some(serial) = file.as_ref().and_then(|file| file.serial.as_ref()) {
            transaction.continue_from(*serial.get_ref());
        }
        let stored = &mut transaction.record;
        for host in hosts.iter().filter(|it| !it.is_new() && !it.is_foreign(ca.as_deref())) {
            if stored.host(&host.name()).is_none() {
                stored.readmit(host);
            }
        }
        let sites = site_requests(session, args, file.as_ref(), &hosts, stored).await?;
        Ok(Self {
            fleet,
            hosts,
            programs,
            ca,
            transaction,
            file,
            sites,
            status,
            findings: Findings::default(),
        })
    }

    fn plan(&self, session: &Session, args: &Setup) -> Result<Plan, Failure> {
        let planner = Planner {
            args,
            fleet: &self.fleet,
            record: &session.local.record,
            ca: self.ca.as_deref(),
            members: session.members.as_deref().ok(),
            programs: &self.programs,
            hosts: &self.hosts,
            stored: &self.transaction.record,
            file: self.file.as_ref(),
            sites: &self.sites,
            status: &self.status,
            findings: &self.findings,
        };
        let checked = planner.plan().and_then(|plan| {
            // Unlike the other flags, these can change any key.
            if self.file.is_some() || !args.unset.is_empty() {
                for host in plan.hosts.iter().filter(|it| !it.host.is_new()) {
                    Edit::new(
                        host.host.clone(),
                        host.after.clone(),
                        session.local.own_name().as_deref(),
                    )?;
                }
            }
            Ok(plan)
        });
        checked.map_err(|failure| match &self.file {
            Some(file) => file.locate(failure),
            None => failure,
        })
    }
}

fn load_record(session: &Session, args: &Setup, hosts: &[Host]) -> Result<Transaction, Failure> {
    Transaction::load(session, hosts, |record| {
        record.retain_hosts(|name| {
            !args.rebuild && hosts.iter().any(|it| !it.is_new() && it.name() == *name)
        });
        if args.rebuild && !args.restores_record {
            let services = record.services.iter().filter(|(_, it)| !it.is_removed());
            let names = crate::join(services.map(|(name, _)| name));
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

async fn site_requests(
    session: &Session,
    args: &mut Setup,
    file: Option<&FleetFile>,
    hosts: &[Host],
    stored: &FleetRecord,
) -> Result<Vec<SiteRequest>, Failure> {
    let mut sites = Vec::from_iter(SiteRequest::from_flags(args, stored)?);
    if let Some(file) = file {
        from_file::check_hosts(file, hosts, stored)?;
        sites = from_file::site_requests(file, stored)?;
        // These count as named, so they get their grants, and are checked for readiness.
        let runs_services = |host: &&Host| !file.services_of(&host.name()).is_empty();
        args.hosts.extend(hosts.iter().filter(runs_services).map(|host| host.ssh.clone()));
    }
    if args.restores_record {
        args.service = stored
            .services
            .iter()
            .filter(|(_, it)| !it.is_removed())
            .map(|(name, _)| name.clone())
            .collect();
        for name in args.service.iter().filter(|name| stored.site(name).is_some()) {
            let mut request = SiteRequest::new(name.clone());
            request.options.fronts = hosts.iter().map(Host::name).collect();
            sites.push(request);
        }
    }
    for (name, service) in stored.services.iter().filter(|(_, it)| !it.hosts.is_empty()) {
        let Some(site) = service.active_site() else { continue };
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
        let added = match file {
            Some(file) => file.services[&request.service].hosts.clone(),
            None => {
                hosts.iter().filter(|it| args.hosts.contains(&it.ssh)).map(Host::name).collect()
            }
        };
        request.prepare(session, args, hosts, stored, &added).await?;
    }
    Ok(sites)
}

fn without_programs(hosts: &[Host]) -> Vec<&Host> {
    hosts.iter().filter(|host| host.needs_programs()).collect()
}

/// Makes and tests the plan. Except in a dry run, it then copies the programs to a temporary
/// folder.
async fn prepare(session: &Session, args: &Setup, inputs: &mut Inputs) -> Result<Plan, Failure> {
    let draft = plan_addresses(session, args, inputs).await?;
    let stored = &inputs.transaction.record;
    let difference = inputs
        .file
        .as_ref()
        .map(|file| from_file::difference(session, file, stored, &draft))
        .transpose()?;
    for name in inputs.file.iter().flat_map(FleetFile::missing_attachments) {
        session.progress(&format!(
            "{} is not on this machine, so the fleet keeps its copy",
            name.display()
        ));
    }
    survey::check_jump_host(session, &draft.hosts).await?;
    let host_warnings = draft.hosts.iter().map(|it| (&it.host, &it.warnings));
    for (host, warnings) in
        host_warnings.chain(draft.fronts.iter().map(|it| (&it.host, &it.warnings)))
    {
        warnings.iter().for_each(|warning| session.warn(&format!("{}: {warning}", host.name())));
    }
    inputs.findings.missing_files = survey::missing_files(session, args, &draft.hosts)?;
    inputs.findings.missing_files.iter().for_each(|warning| session.warn(warning));
    firewalls::check(session, args, &draft, &inputs.findings).await?;
    draft.warnings_to_confirm.iter().for_each(|warning| session.warn(warning));
    let borrows_account = args.user.is_none()
        && draft.hosts.iter().any(|it| it.borrows_account && it.copied_from.is_none());
    if !args.ssh.dry_run && (borrows_account || !draft.warnings_to_confirm.is_empty()) {
        session.confirm("set up the hosts")?;
    }
    let reloaded = draft.fronts.iter().filter(|front| front.will_reload()).map(|front| &front.host);
    reload::confirm(session, reloaded, !args.ssh.dry_run && !args.is_update)?;
    if let Some(lines) = difference {
        from_file::confirm(session, args, &lines)?;
    }
    survey::check_packages(session, args, &draft, &mut inputs.findings)?;
    if !args.ssh.dry_run {
        firewalls::open(session, args, &draft, &mut inputs.findings)?;
    }
    firewalls::check_visitors(session, args, &draft).await;
    // Skip the port test in a dry run that would open ports: they are still closed, so the test
    // would fail.
    let would_open = draft.hosts.iter().any(|host| firewalls::will_open_ports(args, host))
        && draft.hosts.iter().all(|host| host.forbidden_ports.is_empty());
    if !(args.ssh.dry_run && would_open) {
        for front in &draft.fronts {
            https::ports::check(session, &args.https, front, &inputs.status, &mut inputs.findings)?;
        }
    }
    inputs.findings.closed_ports.iter().for_each(|warning| session.warn(warning));
    if args.ssh.dry_run {
        return inputs.plan(session, args);
    }
    session.local.initialize()?;
    let bare = without_programs(&inputs.hosts);
    let staged = programs::stage(session, &bare, &inputs.programs, draft.fleet_level)?;
    inputs.findings.has_old_programs =
        !staged.iter().filter_map(|report| report.get("version")).all(supports_fast_rollouts);
    inputs.plan(session, args).inspect_err(|_| programs::discard(session, &bare))
}

/// A plan whose addresses work on this network.
async fn plan_addresses(
    session: &Session,
    args: &Setup,
    inputs: &mut Inputs,
) -> Result<Plan, Failure> {
    inputs.findings.needs_ipv6 = survey::needs_ipv6(session, &inputs.plan(session, args)?.hosts)?;
    for host in inputs.plan(session, args)?.hosts {
        inputs.findings.routes.insert(host.host.name(), survey::route(session, &host).await);
    }
    inputs.plan(session, args)
}

/// Inspects the named hosts, and those of earlier runs unless they have left the cluster.
fn inspect_all(session: &Session, args: &Setup) -> Result<Vec<Host>, Failure> {
    let named = args.hosts.iter().enumerate();
    let mut hosts = collect_all(
        named.map(|(index, ssh)| session.inspect(ssh, args.addresses.get(index).copied())),
    )?;
    let mut others = if args.rebuild { Vec::new() } else { session.current_hosts() };
    others.retain(|other| hosts.iter().all(|host| host.name() != other.name));
    let others = session.inspect_recorded(&others)?;
    // The user may have stopped the agent on purpose, so do not start it implicitly.
    if let Some(host) =
        others.iter().find(|host| !host.facts.is_running && session.is_member(&host.name()))
    {
        return Err(host.refusal(
            "its agent is stopped",
            "start it, or name this host too and setup will start it",
        ));
    }
    hosts.extend(others);

    // Without the hosts that a colleague has added, Caddy would lose them.
    let ca = session.local.ca_certificate()?;
    let stored = FleetRecord::choose(
        record::spare(session)?,
        &hosts
            .iter()
            .filter(|it| !it.is_new() && !it.is_foreign(ca.as_deref()))
            .collect::<Vec<_>>(),
    );
    for known in stored.hosts.iter().filter(|it| session.is_member(&it.name)) {
        if hosts.iter().all(|host| host.name() != known.name) {
            let next = format!("name your own login: `deployinator setup USER@{}`", known.name);
            hosts.push(
                session
                    .inspect(&known.ssh, None)
                    .map_err(|failure| Failure { next: Some(next), ..failure })?,
            );
        }
    }

    hosts.sort_by_cached_key(|host| {
        let name = host.name();
        let recorded = &session.local.record.hosts;
        (host.is_new(), recorded.iter().position(|it| it.name == name).unwrap_or(usize::MAX))
    });
    Ok(hosts)
}
