//! `setup`: turns hosts with SSH and systemd into a fleet, adds them to one, or puts Caddy in front of a service.
//!
//! Before changing any host, it inspects all hosts and test-runs the programs there.

mod apply;
mod https;
mod plan;
mod summary;

use std::{io::ErrorKind, time::Duration};

use api::{Exit, v1::StatusResponse};
use tokio::{net::TcpStream, time::timeout};

use self::plan::{Findings, HostPlan, Plan, Planner, pace::supports_pace};
use super::{
    Context,
    shared::provision::{
        Session, cluster, collect_all,
        facts::Host,
        incomplete,
        local::RecordedHost,
        programs::{self, Program},
        unchanged,
    },
};
use crate::{
    args::Setup,
    failure::Failure,
    render::{Done, warn},
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The `--timeout` of [`update`].
const UPDATE_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) async fn run(context: &mut Context, args: &Setup) -> Result<u8, Failure> {
    let usage = |text: &str, next| Err(Failure::new(Exit::Usage, text, Some(next)));
    if !args.addresses.is_empty() && args.addresses.len() != args.hosts.len() {
        return usage("--address needs one address for each host", "list them in the order of the hosts");
    }
    if args.port.is_some() && 1 < args.service.len() {
        return usage(
            "--port is for one service",
            "set the ports in deployinator.toml, or run setup once for each service",
        );
    }
    let mut session = Session::open(context, &args.ssh).await?;
    let is_new = session.local.record.hosts.is_empty();
    if is_new && args.hosts.is_empty() {
        return usage(
            "a new fleet needs hosts",
            "name them: `deployinator setup root@h1 root@h2 --service web`",
        );
    }
    if is_new && args.service.is_empty() {
        return usage("a new fleet needs a service", "add `--service web --port 8080 --probe /healthz`");
    }
    let kind = if is_new { "new" } else { "existing" };
    session.progress(&format!("checking the hosts for the {kind} fleet {}", session.local.fleet));
    let (done, _) = converge(&mut session, args).await?;
    session.finish(&done)
}

/// Brings the hosts' inventories and Caddy's sites up to date, after another command has changed the fleet. Returns
/// the warnings about closed ports.
pub(super) async fn update(session: &mut Session<'_>) -> Result<Vec<String>, Failure> {
    session.progress("updating the lists of hosts");
    let updated = converge(session, &Setup { timeout: UPDATE_TIMEOUT, ..Setup::default() }).await;
    updated.map(|(_, findings)| findings.closed_ports).map_err(|failure| {
        let text = failure.text.replace("\n  no host was changed", "");
        Failure::new(
            Exit::Failed,
            text,
            Some("fix the cause; then update the lists of hosts: `deployinator setup`"),
        )
    })
}

async fn converge(session: &mut Session<'_>, args: &Setup) -> Result<(Done, Findings), Failure> {
    let mut inputs = Inputs::gather(session, args).await.map_err(unchanged)?;
    let mut plan = tested_plan(session, args, &mut inputs).await.map_err(unchanged)?;
    if args.ssh.dry_run {
        return Ok((summary::dry_run(&session.local, &plan), inputs.findings));
    }
    let bare: Vec<&Host> = inputs.hosts.iter().filter(|host| host.needs_programs()).collect();
    let staged = session
        .local
        .initialize()
        .and_then(|()| programs::stage(session, &bare, &inputs.programs, plan.fleet_level))
        .map_err(unchanged)?;
    if !staged.iter().filter_map(|report| report.get("version")).all(supports_pace) {
        inputs.findings.has_old_programs = true;
        plan = inputs
            .plan(session, args)
            .inspect_err(|_| programs::discard(session, &bare))
            .map_err(unchanged)?;
    }
    // Caddy goes first: if it rejects a site, no host waits for its health checks.
    for front in &plan.fronts {
        https::apply(session, front).map_err(incomplete)?;
    }
    // Once the hosts have their files, a resumed run could not tell that these services are new.
    session.local.record.pending_policies.extend(plan.fast.iter().cloned());
    apply_to_hosts(session, args, &plan.hosts).await?;
    apply::set_policies(session, args.timeout).await?;
    let mut sites = Vec::new();
    for front in &plan.fronts {
        sites.extend(https::verify(session, front, args.timeout).await?);
    }
    sites.extend(inputs.findings.closed_ports.clone());
    Ok((summary::ready(&session.local, &plan, sites, args.service.first()), inputs.findings))
}

/// The facts from which a plan is made.
struct Inputs {
    hosts: Vec<Host>,
    programs: Vec<Program>,
    ca: Option<String>,
    request: https::Request,
    status: StatusResponse,
    findings: Findings,
}

impl Inputs {
    async fn gather(session: &mut Session<'_>, args: &Setup) -> Result<Self, Failure> {
        let hosts = inspect_all(session, args)?;
        let needs_programs = hosts.iter().any(Host::needs_programs);
        let programs = if needs_programs { programs::load(args.programs.as_deref())? } else { Vec::new() };
        let ca = session.local.ca_certificate()?;
        if ca.is_some() && hosts.iter().any(Host::is_new) {
            // A dry run must also report a CA that cannot issue certificates.
            session.local.authority()?;
        }
        let request = https::Request::prepare(session, args, &hosts).await?;
        let status = match session.members {
            Ok(_) => session.context.client.status(None).await?,
            Err(_) => StatusResponse::default(),
        };
        Ok(Self { hosts, programs, ca, request, status, findings: Findings::default() })
    }

    fn plan(&self, session: &Session<'_>, args: &Setup) -> Result<Plan, Failure> {
        let planner = Planner {
            args,
            fleet: &session.local.fleet,
            record: &session.local.record,
            ca: self.ca.as_deref(),
            members: session.members.as_deref().ok(),
            programs: &self.programs,
            hosts: &self.hosts,
            https: &self.request,
            status: &self.status,
            findings: &self.findings,
        };
        planner.plan()
    }
}

async fn tested_plan(session: &Session<'_>, args: &Setup, inputs: &mut Inputs) -> Result<Plan, Failure> {
    let draft = inputs.plan(session, args)?;
    check_jump_host(session, &draft.hosts).await?;
    for front in &draft.fronts {
        https::ports::check(session, front, &inputs.status, &mut inputs.findings)?;
    }
    inputs.findings.closed_ports.iter().for_each(|warning| warn(warning));
    let plan = inputs.plan(session, args)?;
    let of_hosts = plan.hosts.iter().map(|it| (&it.host, &it.warnings));
    for (host, warnings) in of_hosts.chain(plan.fronts.iter().map(|it| (&it.host, &it.warnings))) {
        warnings.iter().for_each(|warning| warn(&format!("{}: {warning}", host.name())));
    }
    Ok(plan)
}

/// Inspects the named hosts, and those of earlier runs unless they have left the cluster.
fn inspect_all(session: &mut Session<'_>, args: &Setup) -> Result<Vec<Host>, Failure> {
    let named = args.hosts.iter().enumerate();
    let mut hosts =
        collect_all(named.map(|(index, ssh)| session.inspect(ssh, args.addresses.get(index).copied())))?;
    let mut others = session.current_hosts();
    others.retain(|other| hosts.iter().all(|host| host.name() != other.name));
    let others = session.inspect_recorded(&others)?;
    // The user may have stopped the agent on purpose, so do not start it implicitly.
    if let Some(host) = others.iter().find(|host| !host.facts.is_running && session.is_member(&host.name())) {
        return Err(
            host.refusal("its agent is stopped", "start it, or name this host too and setup will start it")
        );
    }
    hosts.extend(others);
    hosts.sort_by_cached_key(|host| {
        let (name, recorded) = (host.name(), &session.local.record.hosts);
        (host.is_new(), recorded.iter().position(|it| it.name == name).unwrap_or(usize::MAX))
    });
    Ok(hosts)
}

/// Refuses a new fleet whose agents this machine could not reach, because only SSH gets through its jump host.
async fn check_jump_host(session: &Session<'_>, plans: &[HostPlan]) -> Result<(), Failure> {
    let is_new = session.local.record.hosts.is_empty() && session.extra_agents.is_empty();
    let Some(first) = plans.first().filter(|_| is_new) else { return Ok(()) };
    for plan in plans {
        if !session.ssh.uses_proxy(&plan.host.ssh) || is_reachable(&recorded_host(session, plan).agent).await
        {
            return Ok(());
        }
    }
    let (address, ssh) = (first.settings.agent.advertise, &first.host.ssh);
    let port = address.port();
    let text =
        format!("SSH reaches the hosts through a jump host, and this machine cannot reach their port {port}");
    let next = format!(
        "open that port to this machine; or keep a tunnel running, `ssh -N -L {port}:{address} {ssh}`, and add \
         `--agent 127.0.0.1:{port}` to this command"
    );
    Err(Failure::new(Exit::Unavailable, text, Some(&next)))
}

/// Whether packets get to this port. Nothing has to listen there yet.
async fn is_reachable(address: &str) -> bool {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.is_ok_and(|it| it.err().is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused))
}

async fn apply_to_hosts(session: &mut Session<'_>, args: &Setup, plans: &[HostPlan]) -> Result<(), Failure> {
    apply::record_grants(session, plans, args).map_err(incomplete)?;
    for plan in plans {
        if plan.installs_runc {
            apply::install_runc(session, &plan.host).map_err(incomplete)?;
        }
        session.progress(&summary::installing(plan));
        apply::install(session, plan).map_err(incomplete)?;
    }
    // Record the hosts before any agent starts, because a later run must know every host that may be in a cluster.
    let hosts = plans.iter().map(|plan| recorded_host(session, plan)).collect();
    session.local.save_hosts(hosts, &session.extra_agents).map_err(incomplete)?;
    for plan in plans {
        if let Some(text) = summary::activating(plan) {
            session.progress(&text);
        }
        apply::activate(session, plan).map_err(incomplete)?;
    }
    session.connect().await?;
    cluster::wait(session, &plans.iter().map(|plan| &plan.settings).collect::<Vec<_>>(), args.timeout)
        .await?;
    session.local.record.formed = true;
    session.local.save().map_err(incomplete)?;
    apply::grant_secrets(session, plans).await?;
    session
        .local
        .record
        .pending_grants
        .retain(|(host, _)| plans.iter().all(|plan| plan.host.name() != *host));
    session.local.save().map_err(incomplete)
}

fn recorded_host(session: &Session<'_>, HostPlan { host, settings, .. }: &HostPlan) -> RecordedHost {
    let (name, address) = (host.name(), settings.agent.advertise);
    // Behind NAT, this machine reaches the host's address only by the name that SSH uses.
    let shares_ssh_address = host.facts.ssh_address == Some(address.ip());
    let hostname = shares_ssh_address.then(|| session.ssh.hostname(&host.ssh)).flatten();
    let agent = match hostname {
        Some(ipv6) if ipv6.contains(':') => format!("[{ipv6}]:{}", address.port()),
        Some(hostname) => format!("{hostname}:{}", address.port()),
        None => address.to_string(),
    };
    RecordedHost { name, ssh: host.ssh.clone(), agent }
}
