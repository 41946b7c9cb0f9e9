//! `setup`: turns hosts with SSH and systemd into a fleet, or adds them to one.
//!
//! Before changing any host, it inspects all hosts and test-runs the programs there. The plan is derived from the hosts'
//! state, so an interrupted run can be repeated. It does not upgrade agents or renew certificates.

mod apply;
mod cluster;
mod facts;
mod files;
mod local;
mod plan;
mod programs;
mod ssh;
mod summary;

use std::net::{IpAddr, SocketAddr};

use api::Exit;
use model::HostId;

use self::{
    facts::Facts,
    local::{LocalState, RecordedHost, TlsFiles},
    plan::{Host, HostPlan, Planner},
    programs::Program,
    ssh::{Requests, Ssh},
};
use super::shared::connection;
use crate::{
    args::{self, Destination, GlobalOptions, Setup},
    failure::Failure,
    render::{Printer, set_fleet_options, warn},
};

struct Run<'a> {
    printer: &'a mut Printer,
    args: &'a Setup,
    ssh: Ssh,
    local: LocalState,
    /// From `--agent`.
    extra_agents: Vec<String>,
    /// The hosts of the cluster before this run, if it answered.
    members: Option<Vec<(HostId, SocketAddr)>>,
}

pub(super) async fn run(printer: &mut Printer, args: &Setup, common: &GlobalOptions) -> Result<u8, Failure> {
    let usage = |text: &str, next| Err(Failure::new(Exit::Usage, text, Some(next)));
    if common.tls.is_some() || common.oidc.is_some() {
        return usage("setup creates and uses its own certificates", "omit --tls and --oidc");
    }
    if !args.addresses.is_empty() && args.addresses.len() != args.hosts.len() {
        return usage("--address needs one address for each host", "list them in the order of the hosts");
    }
    if args.port.is_some() && 1 < args.service.len() {
        return usage(
            "--port is for one service",
            "set the ports in deployinator.toml, or run setup once for each service",
        );
    }
    let extra_agents = args::agents_from_option(&common.agents).map_err(connection::invalid_agents)?;
    let extra_agents: Vec<String> = extra_agents.iter().map(ToString::to_string).collect();
    let mut local = LocalState::open(connection::saved_fleets()?, common.fleet.as_deref(), args.dry_run)?;
    if args.service.is_empty() && local.record.hosts.is_empty() {
        return usage("a new fleet needs a service", "add `--service web --port 8080 --probe /healthz`");
    }
    if !local.is_default()? {
        set_fleet_options(format!("--fleet {}", local.fleet));
    }
    let kind = if local.record.hosts.is_empty() { "new" } else { "existing" };
    printer.progress(&format!("checking the hosts for the {kind} fleet {}", local.fleet));
    let members = cluster::members(&local, &extra_agents).await?;
    local.record.formed |= members.is_some();

    let ssh = Ssh { config: args.ssh_config.clone() };
    let mut run = Run { printer, args, ssh, local, extra_agents, members };
    let (plans, programs) = run.plan().map_err(unchanged)?;
    let done = if args.dry_run {
        summary::dry_run(&run.local, &plans)
    } else {
        let certificates = run.prepare(&plans, &programs).map_err(unchanged)?;
        run.apply(&plans, &certificates).await?;
        summary::ready(&run.local, &plans, args.service.first())
    };
    printer.done(&done);
    Ok(Exit::Done.code())
}

impl Run<'_> {
    fn plan(&mut self) -> Result<(Vec<HostPlan>, Vec<Program>), Failure> {
        let hosts = self.inspect_all()?;
        let needs_programs = hosts.iter().any(Host::needs_programs);
        let programs =
            if needs_programs { programs::load(self.args.programs.as_deref())? } else { Vec::new() };
        let ca = self.local.ca_certificate()?;
        if ca.is_some() && hosts.iter().any(Host::is_new) {
            // A dry run must also report a CA that cannot issue certificates.
            self.local.authority()?;
        }
        let planner = Planner {
            args: self.args,
            fleet: &self.local.fleet,
            record: &self.local.record,
            ca: ca.as_deref(),
            members: self.members.as_deref(),
            programs: &programs,
            hosts: &hosts,
        };
        let plans = planner.plan()?;
        for plan in &plans {
            for warning in &plan.warnings {
                warn(&format!("{}: {warning}", plan.host.name()));
            }
        }
        Ok((plans, programs))
    }

    /// Inspects the named hosts, and those of earlier runs unless they have left the cluster.
    fn inspect_all(&mut self) -> Result<Vec<Host>, Failure> {
        let (args, recorded) = (self.args, self.local.record.hosts.clone());
        let named = args.hosts.iter().enumerate();
        let mut hosts =
            collect_all(named.map(|(index, ssh)| self.inspect(ssh, args.addresses.get(index).copied())))?;
        let names: Vec<HostId> = hosts.iter().map(Host::name).collect();
        let mut others = recorded.clone();
        others.retain(|host| {
            !names.contains(&host.name) && (self.members.is_none() || self.is_member(&host.name))
        });
        hosts.extend(collect_all(others.iter().map(|RecordedHost { name, ssh, .. }| {
            self.inspect(ssh, None).map_err(|failure| {
                let remedy = if self.members.is_some() {
                    format!("if it is gone: `deployinator hosts remove {name} --reason WHY`")
                } else {
                    "if the whole fleet is gone, create another: `--fleet NAME`".to_owned()
                };
                let next = failure.next.into_iter().chain([remedy]).collect::<Vec<_>>().join("; ");
                Failure { next: Some(next), ..failure }
            })
        }))?);
        // The user may have stopped the agent on purpose, so do not start it implicitly.
        if let Some(host) =
            hosts[names.len()..].iter().find(|host| !host.facts.is_running && self.is_member(&host.name()))
        {
            let text = format!("{}: its agent is stopped", host.ssh);
            return Err(Failure::new(
                Exit::Rejected,
                text,
                Some("start it, or name this host too and setup will start it"),
            ));
        }
        hosts.sort_by_cached_key(|host| {
            let name = host.name();
            (host.is_new(), recorded.iter().position(|it| it.name == name).unwrap_or(usize::MAX))
        });
        Ok(hosts)
    }

    fn inspect(&mut self, ssh: &Destination, requested_address: Option<IpAddr>) -> Result<Host, Failure> {
        self.printer.progress(&format!("{ssh}: connecting"));
        let report = self.ssh.run(ssh, "log in", &Requests::single("inspect", ""))?;
        let facts = Facts::parse(&report).map_err(|cause| {
            Failure::new(Exit::Rejected, format!("{ssh}: {cause}"), Some("replace or delete that file"))
        })?;
        Ok(Host { ssh: ssh.clone(), requested_address, facts })
    }

    fn is_member(&self, name: &HostId) -> bool {
        self.members.iter().flatten().any(|(member, _)| member == name)
    }

    /// Runs the fallible steps that leave the hosts unchanged. Returns the TLS files of each host.
    fn prepare(&mut self, plans: &[HostPlan], programs: &[Program]) -> Result<Vec<TlsFiles>, Failure> {
        self.local.initialize()?;
        let issue = |plan: &HostPlan| {
            let agent = &plan.settings.agent;
            if plan.host.is_new() {
                self.local.issue(&agent.host, agent.advertise.ip())
            } else {
                Ok(Vec::new())
            }
        };
        let certificates = plans.iter().map(issue).collect::<Result<_, _>>()?;
        apply::stage(self.printer, &self.ssh, plans, programs)?;
        Ok(certificates)
    }

    async fn apply(&mut self, plans: &[HostPlan], certificates: &[TlsFiles]) -> Result<(), Failure> {
        for (plan, tls) in plans.iter().zip(certificates) {
            self.printer.progress(&summary::installing(plan));
            apply::install(&self.ssh, plan, tls)?;
        }
        // Record the hosts before any agent starts, because a later run must know every host that may be in a cluster.
        let hosts = plans.iter().map(|plan| self.recorded_host(plan)).collect();
        self.local.save_hosts(hosts, &self.extra_agents).map_err(apply::incomplete)?;
        for plan in plans {
            if let Some(text) = summary::activating(plan) {
                self.printer.progress(&text);
            }
            apply::activate(&self.ssh, plan, self.is_member(&plan.host.name()))?;
        }
        cluster::wait(self.printer, &self.local, plans, self.args.timeout).await?;
        self.local.record.formed = true;
        self.local.save().map_err(apply::incomplete)?;
        let named: Vec<_> = plans.iter().filter(|plan| self.args.hosts.contains(&plan.host.ssh)).collect();
        cluster::grant_secrets(self.printer, &self.local, &named, &self.args.service).await
    }

    fn recorded_host(&self, HostPlan { host, settings, .. }: &HostPlan) -> RecordedHost {
        let address = settings.agent.advertise;
        // Behind NAT, this machine reaches the host's address only by the name that SSH uses.
        let shares_ssh_address = host.facts.ssh_address == Some(address.ip());
        let hostname = shares_ssh_address.then(|| self.ssh.hostname(&host.ssh)).flatten();
        let agent = match hostname {
            Some(ipv6) if ipv6.contains(':') => format!("[{ipv6}]:{}", address.port()),
            Some(hostname) => format!("{hostname}:{}", address.port()),
            None => address.to_string(),
        };
        RecordedHost { name: host.name(), ssh: host.ssh.clone(), agent }
    }
}

fn unchanged(failure: Failure) -> Failure {
    Failure { text: format!("{}\n  no host was changed", failure.text), ..failure }
}

/// Like `collect`, but reports every failure, so that the user can fix all hosts at once.
fn collect_all<T>(results: impl Iterator<Item = Result<T, Failure>>) -> Result<Vec<T>, Failure> {
    let (mut values, mut causes, mut remedies, mut exit) = (Vec::new(), Vec::new(), Vec::new(), None);
    for result in results {
        match result {
            Ok(value) => values.push(value),
            Err(failure) => {
                exit.get_or_insert(failure.exit);
                causes.push(failure.text);
                remedies.extend(failure.next);
            }
        }
    }
    let Some(exit) = exit else { return Ok(values) };
    causes.dedup();
    remedies.dedup();
    Err(Failure {
        exit,
        text: causes.join("\n  "),
        next: (!remedies.is_empty()).then(|| remedies.join("\n        ")),
    })
}
