//! Manages the hosts of a fleet from the user's machine, with SSH and the fleet's CA.
//!
//! A command first inspects the hosts, and derives its plan from their state. So an interrupted run can be repeated.
//! Hosts are handled one at a time, so that SSH prompts do not mix and a majority of the agents keeps running.

pub(crate) mod caddy;
pub(crate) mod certificates;
pub(crate) mod cluster;
pub(crate) mod edits;
pub(crate) mod facts;
pub(crate) mod files;
pub(crate) mod local;
pub(crate) mod programs;
pub(crate) mod ssh;

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
};

use api::Exit;
use model::HostId;

use self::{
    facts::{Facts, Host},
    local::{LocalState, RecordedHost},
    ssh::{Requests, Ssh},
};
use super::connection;
use crate::{
    args::{self, Destination, SshArgs},
    commands::Context,
    failure::Failure,
    render::{Done, set_fleet_options},
};

/// One command's access to a fleet. It holds the lock of the fleet's folder, except in a dry run.
pub(crate) struct Session<'a> {
    /// Its client reaches this fleet, once that has hosts.
    pub(crate) context: &'a mut Context,
    pub(crate) ssh: Ssh,
    pub(crate) local: LocalState,
    /// From `--agent`.
    pub(crate) extra_agents: Vec<String>,
    /// The hosts of the cluster, or the reason why it does not answer.
    pub(crate) members: Result<Vec<(HostId, SocketAddr)>, String>,
}

impl<'a> Session<'a> {
    /// Opens a fleet, which may be new.
    pub(crate) async fn open(context: &'a mut Context, args: &SshArgs) -> Result<Self, Failure> {
        check_options(context)?;
        let local =
            LocalState::open(connection::saved_fleets()?, context.options.fleet.as_deref(), args.dry_run)?;
        Self::new(context, args, local).await
    }

    /// Opens a fleet that `setup` has created. `otherwise` is the advice for any other fleet.
    pub(crate) async fn existing(
        context: &'a mut Context,
        args: &SshArgs,
        otherwise: &str,
    ) -> Result<Self, Failure> {
        let (fleets, name) = (connection::saved_fleets()?, context.options.fleet.as_deref());
        let local = LocalState::open_existing(fleets, name, args.dry_run, otherwise)?;
        check_options(context)?;
        let mut session = Self::new(context, args, local).await?;
        session.progress(&format!("checking the hosts of fleet {}", session.local.fleet));
        Ok(session)
    }

    async fn new(context: &'a mut Context, args: &SshArgs, local: LocalState) -> Result<Self, Failure> {
        let agents = args::agents_from_option::<api::Address>(&context.options.agents)
            .map_err(connection::invalid_agents)?;
        if !local.is_default()? {
            set_fleet_options(format!("--fleet {}", local.fleet));
        }
        let (ssh, members) = (Ssh { config: args.ssh_config.clone() }, Err("it has no hosts".to_owned()));
        let extra_agents = agents.iter().map(ToString::to_string).collect();
        let mut session = Self { context, ssh, local, extra_agents, members };
        if !session.local.record.hosts.is_empty() {
            session.connect().await?;
            session.members = cluster::members(&session.context.client).await;
        }
        session.local.record.formed |= session.members.is_ok();
        Ok(session)
    }

    /// Builds the client from the saved fleet.
    pub(crate) async fn connect(&mut self) -> Result<(), Failure> {
        self.context.client = cluster::connect(&self.local, &self.extra_agents).await?;
        Ok(())
    }

    pub(crate) fn progress(&mut self, text: &str) {
        self.context.printer.progress(text);
    }

    pub(crate) fn is_member(&self, name: &HostId) -> bool {
        self.members.iter().flatten().any(|(member, _)| member == name)
    }

    /// Fails unless the cluster answers.
    pub(crate) fn require_cluster(&self) -> Result<(), Failure> {
        let Err(reason) = &self.members else { return Ok(()) };
        let text = format!("the cluster of fleet {} does not answer: {reason}", self.local.fleet);
        Err(Failure::new(Exit::Unavailable, text, Some("find the cause: `deployinator cluster show`")))
    }

    pub(crate) fn inspect(
        &mut self,
        ssh: &Destination,
        requested_address: Option<IpAddr>,
    ) -> Result<Host, Failure> {
        self.progress(&format!("{ssh}: connecting"));
        let report = self.ssh.run(ssh, "log in", &Requests::single("inspect", ""))?;
        let facts = Facts::parse(&report).map_err(|cause| {
            Failure::new(Exit::Rejected, format!("{ssh}: {cause}"), Some("replace or delete that file"))
        })?;
        Ok(Host { ssh: ssh.clone(), requested_address, facts })
    }

    /// The hosts of earlier runs, unless they have left the cluster.
    pub(crate) fn current_hosts(&self) -> Vec<RecordedHost> {
        let is_current = |host: &&RecordedHost| self.members.is_err() || self.is_member(&host.name);
        self.local.record.hosts.iter().filter(is_current).cloned().collect()
    }

    /// Inspects hosts of earlier runs. An error says how to go on without a host that is gone.
    pub(crate) fn inspect_recorded(&mut self, hosts: &[RecordedHost]) -> Result<Vec<Host>, Failure> {
        collect_all(hosts.iter().map(|RecordedHost { name, ssh, .. }| {
            self.inspect(ssh, None).map_err(|failure| {
                let remedy = if self.members.is_ok() {
                    if_gone(name)
                } else {
                    "if the whole fleet is gone, create another: `--fleet NAME`".to_owned()
                };
                let next = failure.next.into_iter().chain([remedy]).collect::<Vec<_>>().join("; ");
                Failure { next: Some(next), ..failure }
            })
        }))
    }

    /// Refuses a cluster with a host that this folder does not know, because a command would silently leave it out.
    pub(crate) fn check_all_recorded(&self) -> Result<(), Failure> {
        let is_recorded = |name: &HostId| self.local.record.hosts.iter().any(|host| host.name == *name);
        let Some((name, _)) = self.members.iter().flatten().find(|(name, _)| !is_recorded(name)) else {
            return Ok(());
        };
        let text =
            format!("{name} is in fleet {}, but this machine does not know its SSH login", self.local.fleet);
        Err(Failure::new(Exit::Rejected, text, Some(&format!("record it: `deployinator setup USER@{name}`"))))
    }

    /// Inspects the named hosts, or all hosts if none is named.
    pub(crate) fn select(&mut self, names: &[HostId]) -> Result<Vec<Host>, Failure> {
        let mut selected = self.current_hosts();
        if let Some(unknown) = names.iter().find(|name| selected.iter().all(|host| host.name != **name)) {
            let known = join(selected.iter().map(|host| &host.name));
            let text = format!("{unknown} is not a host that setup has added to fleet {}", self.local.fleet);
            return Err(Failure::new(Exit::Rejected, text, Some(&format!("name one of these: {known}"))));
        }
        if names.is_empty() {
            self.check_all_recorded()?;
        }
        selected.retain(|host| names.is_empty() || names.contains(&host.name));
        if selected.is_empty() {
            let text = format!("fleet {} has no hosts", self.local.fleet);
            return Err(Failure::new(Exit::Rejected, text, Some("add them: `deployinator setup HOST...`")));
        }
        let (hosts, ca) = (self.inspect_recorded(&selected)?, self.local.ca_certificate()?);
        collect_all(hosts.into_iter().zip(&selected).map(|(host, RecordedHost { name, .. })| {
            if host.is_new() || host.is_foreign(ca.as_deref()) || host.name() != *name {
                let next = format!("if {name} is gone: `deployinator hosts remove {name} --reason WHY`");
                return Err(host.refusal(&format!("it is no longer the host {name} of this fleet"), &next));
            }
            Ok(host)
        }))
    }

    /// The addresses of a host's interfaces, and those of the name that SSH uses, which may be in front of NAT.
    pub(crate) async fn addresses(&self, host: &Host) -> BTreeSet<IpAddr> {
        let mut addresses = resolve(&self.ssh.hostname(&host.ssh).unwrap_or_default()).await;
        addresses.extend(&host.facts.addresses);
        addresses
    }

    /// The argument with which the script waits for a restarted agent to rejoin. It is empty if it may have no cluster to rejoin.
    pub(crate) fn rejoin_socket(&self, host: &Host) -> String {
        if self.is_member(&host.name()) { host.socket() } else { String::new() }
    }

    pub(crate) fn finish(&mut self, done: &Done) -> Result<u8, Failure> {
        self.context.printer.done(done);
        Ok(Exit::Done.code())
    }
}

fn check_options(context: &Context) -> Result<(), Failure> {
    if context.options.tls.is_none() && context.options.oidc.is_none() {
        return Ok(());
    }
    let text = "this command uses the certificates of the saved fleet";
    Err(Failure::new(Exit::Usage, text, Some("omit --tls and --oidc")))
}

/// Looks up a DNS name from this machine. Empty if that fails.
pub(crate) async fn resolve(name: &str) -> BTreeSet<IpAddr> {
    tokio::net::lookup_host((name, 0)).await.into_iter().flatten().map(|address| address.ip()).collect()
}

/// The advice for a host that SSH cannot reach.
pub(crate) fn if_gone(name: &HostId) -> String {
    format!(
        "if `deployinator hosts list` shows it as unreachable, and it is gone: `deployinator hosts remove {name} --reason WHY`"
    )
}

/// Ends the output of a dry run.
pub(crate) fn dry_run(done: Done) -> Done {
    done.line("nothing was changed (dry run)").next("run the same command without --dry-run")
}

pub(crate) fn join<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// A failure before the first change to a host.
pub(crate) fn unchanged(failure: Failure) -> Failure {
    Failure { text: format!("{}\n  no host was changed", failure.text), ..failure }
}

/// A failure after the first change to a host.
pub(crate) fn incomplete(failure: Failure) -> Failure {
    let next = format!(
        "{}; then run the same command again to resume",
        failure.next.as_deref().unwrap_or("fix the cause")
    );
    Failure::new(Exit::Failed, failure.text, Some(&next))
}

/// Like `collect`, but reports every failure, so that the user can fix all hosts at once.
pub(crate) fn collect_all<T>(results: impl Iterator<Item = Result<T, Failure>>) -> Result<Vec<T>, Failure> {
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
