//! One command's access to a fleet: its folder, its hosts and its cluster.

pub mod cluster;
pub mod limits;
pub(crate) mod lost_hosts;
mod policies;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    time::Duration,
};

use api::{Client, Failure};
use config::Settings;
use model::{HostId, fleet::Operator};

use crate::{
    HostError, RECOVER_HINT, Report, Request, collect_all,
    inspect::facts::{Facts, Host},
    join,
    local::{LocalState, RecordedHost, failed},
    lost_host_hint,
    options::{Destination, SshArgs},
    resolve,
    ssh::{Ssh, Transport},
    with_hint,
};

/// How long a command without `--timeout` waits for the cluster.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Shows the progress of one transfer. It gets the bytes so far, and the total.
pub type Meter = Box<dyn FnMut(u64, u64) + Send>;

/// The user interface of a command: progress, warnings and prompts.
#[ports::async_trait(?Send)]
pub trait Frontend {
    fn progress(&self, text: &str);
    fn warn(&self, text: &str);
    /// `verb` is a word such as "copied".
    fn meter(&self, verb: &'static str) -> Meter;
    /// Asks for confirmation if the session is interactive, and fails if the user declines.
    fn confirm(&self, action: &str) -> Result<(), Failure>;
    fn is_interactive(&self) -> bool;
    /// A policy as `policy show` prints it.
    fn policy_text(&self, policy: &api::v1::Policy) -> String;
    /// The service's application and that of the current folder, if they differ.
    fn other_owner(
        &self,
        status: &api::v1::StatusResponse,
        service: &model::ServiceName,
    ) -> Option<(String, String)>;
    /// Builds a client from values in the formats of `--agent` and `--tls`.
    async fn client(&self, agents: &[String], tls: &str) -> Result<Client, Failure>;
    /// Limits a client to one host's agent. Hosts in memory have no address that it could call.
    async fn pin(&self, client: &Client, host: &HostId, address: SocketAddr) -> Client {
        client.pinned_to_host(host, address).await
    }
}

/// One command's access to a fleet. It holds the lock of the fleet's folder, except in a dry run.
pub struct Session {
    /// The fleet's API client. Usable once the fleet has hosts.
    pub client: Client,
    pub local: LocalState,
    /// The hosts of the cluster, or the reason why it does not answer.
    pub members: Result<Vec<(HostId, SocketAddr)>, String>,
    pub(crate) frontend: Box<dyn Frontend>,
    pub(crate) ssh: Box<dyn Transport>,
    /// The user, as the fleet's log names them.
    pub(crate) operator: Operator,
    /// How long a step waits for the cluster, or for a certificate.
    pub(crate) timeout: Duration,
    /// From `--agent`.
    pub(crate) extra_agents: Vec<String>,
    has_new_ssh_config: Cell<bool>,
    warnings: RefCell<BTreeSet<String>>,
    /// The mark that each SSH destination must still have.
    claims: RefCell<BTreeMap<String, String>>,
    /// The user has confirmed the whole command, so its steps ask nothing.
    pub is_confirmed: Cell<bool>,
}

impl Session {
    /// A session that has not contacted the cluster.
    pub fn new(
        frontend: Box<dyn Frontend>,
        mut local: LocalState,
        args: &SshArgs,
        extra_agents: Vec<String>,
        user: String,
    ) -> Result<Self, Failure> {
        let remembered = local.record.ssh_config.clone();
        if let Some(file) = &args.ssh_config {
            local.record.ssh_config = ssh_config(file)?;
        }
        let mut config = local.record.ssh_config.clone();
        if let Some(file) = config.take_if(|file| args.ssh_config.is_none() && !is_ssh_config(file))
        {
            frontend.warn(&format!(
                "the fleet's SSH configuration {} is gone. Name another with `--ssh-config FILE`, or pass `--ssh-config default`",
                file.display()
            ));
        }
        Ok(Self {
            client: Client::new(Vec::new()),
            has_new_ssh_config: Cell::new(!args.dry_run && local.record.ssh_config != remembered),
            local,
            members: Err("it has no hosts".to_owned()),
            frontend,
            ssh: Box::new(Ssh::new(config)),
            operator: Operator::new(user, ""),
            timeout: TIMEOUT,
            extra_agents,
            warnings: RefCell::default(),
            claims: RefCell::default(),
            is_confirmed: Cell::new(false),
        })
    }

    /// Asks the cluster for its hosts, if the fleet has any.
    pub async fn with_cluster(mut self) -> Result<Self, Failure> {
        if self.local.record.pending_ca.is_some() {
            self.warn(
                "the replacement of the fleet's CA is unfinished; resume it: `deployinator ca replace`",
            );
        }
        if !self.local.record.hosts.is_empty() {
            self.connect().await?;
            self.members = cluster::members(&self.client).await;
        }
        self.local.record.formed |= self.members.is_ok();
        Ok(self)
    }

    /// Builds the client from the saved fleet, as the user's next command will.
    pub(crate) async fn connect(&mut self) -> Result<(), Failure> {
        let saved = self.local.saved_fleet()?;
        let agents = [self.extra_agents.clone(), saved.agents].concat();
        self.client = self.frontend.client(&agents, &saved.tls.unwrap_or_default()).await?;
        Ok(())
    }

    /// The user, with the reason of one step.
    pub fn by(&self, reason: &str) -> Operator {
        Operator::new(self.operator.name.as_str(), reason)
    }

    pub fn progress(&self, text: &str) {
        self.frontend.progress(text);
    }

    /// Each warning appears once, although a command may test its plan several times.
    pub(crate) fn warn(&self, text: &str) {
        if self.warnings.borrow_mut().insert(text.to_owned()) {
            self.frontend.warn(text);
        }
    }

    /// Runs the requests as root, in one connection. `action` names them in an error.
    pub fn run(
        &self,
        host: &Destination,
        action: &str,
        requests: &[Request<'_>],
    ) -> Result<Report, HostError> {
        let claims = self.claims.borrow();
        let guard = claims.get(&host.to_string()).map(|mark| Request::ExpectClaim(mark));
        let requests = [guard.as_slice(), requests].concat();
        self.ssh.run(host, action, &requests, self.frontend.meter("copied"))
    }

    pub(crate) fn expect_claim(&self, host: &Destination, mark: Option<String>) {
        let mut claims = self.claims.borrow_mut();
        claims.remove(&host.to_string());
        claims.extend(mark.map(|mark| (host.to_string(), mark)));
    }

    pub(crate) fn confirm(&self, action: &str) -> Result<(), Failure> {
        if self.is_confirmed.get() { Ok(()) } else { self.frontend.confirm(action) }
    }

    pub fn is_member(&self, name: &HostId) -> bool {
        self.members.iter().flatten().any(|(member, _)| member == name)
    }

    /// The cluster's status, unsanitized. Empty if the cluster did not answer at the start.
    pub(crate) async fn status(&self) -> Result<api::v1::StatusResponse, Failure> {
        match self.members {
            Ok(_) => Ok(self.client.clone().verbatim().status(None).await?),
            Err(_) => Ok(Default::default()),
        }
    }

    /// Fails unless the cluster answers.
    pub fn require_cluster(&self) -> Result<(), Failure> {
        let Err(reason) = &self.members else { return Ok(()) };
        let text = format!("the cluster of fleet {} does not answer: {reason}", self.local.fleet);
        Err(Failure::unavailable(text, "find the cause: `deployinator cluster show`"))
    }

    pub fn inspect(
        &self,
        ssh: &Destination,
        requested_address: Option<IpAddr>,
    ) -> Result<Host, Failure> {
        self.progress(&format!("{ssh}: connecting"));
        let report = self.run(ssh, "log in", &[Request::Inspect])?;
        let mut facts = Facts::parse(&report).map_err(|cause| {
            Failure::rejected(format!("{ssh}: {cause}"), "replace or delete that file")
        })?;
        if facts.record.is_none() && report.get("record").is_some_and(|text| !text.is_empty()) {
            self.warn(&format!(
                "{ssh}: its record.json is damaged, and is ignored. Saving the fleet's record replaces it"
            ));
        }
        facts.saved_as = self.local.fleets.owner_of(&facts, self.local.fleet.as_str());

        // Save a new `--ssh-config` only now that a login with it has succeeded.
        if self.has_new_ssh_config.take() && !self.local.record.hosts.is_empty() {
            self.local.save()?;
        }
        Ok(Host { ssh: ssh.clone(), requested_address, facts })
    }

    /// The hosts of earlier runs, unless they have left the cluster.
    pub fn current_hosts(&self) -> Vec<RecordedHost> {
        let is_current = |host: &&RecordedHost| self.members.is_err() || self.is_member(&host.name);
        self.local.record.hosts.iter().filter(is_current).cloned().collect()
    }

    /// Inspects a host of earlier runs. An error says how to go on if it is gone.
    pub fn inspect_known(&self, host: &RecordedHost) -> Result<Host, Failure> {
        let mut hint = lost_host_hint(&host.name);
        // A login by name follows the host to its new address.
        if host.ssh.name.as_str().replace('-', ":").parse::<std::net::IpAddr>().is_ok() {
            hint += "; if it has a new address: `deployinator setup USER@IP --address IP`";
        }
        self.inspect(&host.ssh, None).map_err(|failure| with_hint(failure, &hint))
    }

    /// Fails if the cluster has a host that `setup.json` does not list, because a command would
    /// silently skip that host.
    pub fn check_all_recorded(&self) -> Result<(), Failure> {
        let mut names = self.members.iter().flatten().map(|(name, _)| name);
        let Some(name) = names.find(|it| self.local.record.host(it).is_none()) else {
            return Ok(());
        };
        let text = format!(
            "{name} is in fleet {}, but this machine does not know its SSH login",
            self.local.fleet
        );
        Err(Failure::rejected(text, &format!("record it: `deployinator setup USER@{name}`")))
    }

    /// Inspects the named hosts, or all hosts if none is named.
    pub fn select(&self, names: &[HostId]) -> Result<Vec<Host>, Failure> {
        let mut selected = self.current_hosts();
        if let Some(unknown) =
            names.iter().find(|name| selected.iter().all(|host| host.name != **name))
        {
            let known = join(selected.iter().map(|host| &host.name));
            let text = format!(
                "{unknown} is not a host that setup has added to fleet {}",
                self.local.fleet
            );
            return Err(Failure::rejected(text, &format!("name one of these: {known}")));
        }
        if names.is_empty() {
            self.check_all_recorded()?;
        }
        selected.retain(|host| names.is_empty() || names.contains(&host.name));
        if selected.is_empty() {
            let text = format!("fleet {} has no hosts", self.local.fleet);
            return Err(Failure::rejected(text, "add them: `deployinator setup HOST...`"));
        }
        let hosts = collect_all(selected.iter().map(|host| self.inspect_known(host)))?;
        let ca = self.local.ca_certificate()?;
        collect_all(hosts.into_iter().zip(&selected).map(|(host, RecordedHost { name, .. })| {
            if !host.is_set_up(ca.as_deref()) || host.name() != *name {
                let next = match self.members {
                    Ok(_) => lost_host_hint(name),
                    Err(_) if host.is_new() => RECOVER_HINT.to_owned(),
                    Err(_) => {
                        "if another admin has replaced the CA, ask them for a copy of the fleet's folder"
                            .to_owned()
                    }
                };
                let mut cause = format!("it is no longer the host {name} of fleet {}", self.local.fleet);
                if host.is_foreign(ca.as_deref()) {
                    cause = format!("{cause}: it has another CA, and belongs to {}", host.describe_fleet());
                }
                return Err(host.refusal(&cause, &next));
            }
            Ok(host)
        }))
    }

    /// The addresses of a host's interfaces, and those of the name that SSH uses, which may be in
    /// front of NAT.
    pub async fn addresses(&self, host: &Host) -> BTreeSet<IpAddr> {
        let mut addresses = resolve(&self.ssh.hostname(&host.ssh).unwrap_or_default()).await;
        addresses.extend(host.facts.ips());
        addresses
    }

    /// The name or address at which this machine reaches the agent's port.
    pub(crate) fn agent_hostname(&self, host: &Host, settings: &Settings) -> String {
        let agent = &settings.agent;
        // Behind NAT, this machine reaches the host's address only by the name that SSH uses.
        let is_at_ssh_address = agent.listen.ip().is_unspecified()
            || host.facts.ssh_address == Some(agent.advertise.ip());
        let hostname = is_at_ssh_address.then(|| self.ssh.hostname(&host.ssh)).flatten();
        hostname.unwrap_or_else(|| agent.advertise.ip().to_string())
    }

    /// [`Self::agent_hostname`] with the port, in the format of `--agent`.
    pub(crate) fn agent_address(&self, host: &Host, settings: &Settings) -> String {
        let port = settings.agent.advertise.port();
        match self.agent_hostname(host, settings) {
            ipv6 if ipv6.contains(':') => format!("[{ipv6}]:{port}"),
            hostname => format!("{hostname}:{port}"),
        }
    }

    /// The agent's socket, through which a restart waits for the agent to rejoin. `None` if the
    /// host is not known to be a member, because it may then have no cluster to rejoin.
    pub(crate) fn rejoin_socket(&self, host: &Host) -> Option<String> {
        self.is_member(&host.name()).then(|| host.socket())
    }
}

/// The value of `--ssh-config`, as it is remembered.
fn ssh_config(value: &Path) -> Result<Option<PathBuf>, Failure> {
    match value.to_str() {
        Some("default") if !value.exists() => Ok(None),
        Some("none") => Ok(Some(value.to_owned())),
        _ => std::path::absolute(value).map(Some).map_err(failed("find", value)),
    }
}

/// With `none`, `ssh` reads no configuration.
fn is_ssh_config(file: &Path) -> bool {
    file.exists() || file == Path::new("none")
}
