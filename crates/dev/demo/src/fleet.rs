//! Runs a fleet of real agent processes, each on its own loopback address.

mod agent;
mod client;
mod configuration;

use std::{
    ffi::OsStr,
    fs::{self, File},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{self, UnixDatagram},
    },
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use api::v1::StatusResponse;
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

pub use self::agent::Agent;
pub(crate) use self::client::status_at;
pub use crate::programs::Programs;
use crate::{
    cloud::{self, Account},
    failure::{self, missed_deadline},
    trust,
};

/// All agents use the same port, on different addresses.
pub const AGENT_PORT: u16 = 7100;
/// The advertised port of an agent behind a proxy.
pub const PROXY_PORT: u16 = 7101;
/// Port of the service on every host.
pub const SERVICE_PORT: u16 = 8100;
/// The service's second port, if `beside` is configured.
pub const BESIDE_PORT: u16 = 8180;
/// The name of the fleet's service.
pub const SERVICE: &str = "web";

/// The configuration of a test fleet.
#[derive(Debug, Clone, Default)]
pub struct FleetOptions {
    pub hosts: usize,
    /// The hosts get the addresses after this one. The default is a random loopback address.
    pub base_address: Option<Ipv4Addr>,
    /// The URL of the balancer's admin API. With `None`, the service has no load balancer.
    pub balancer: Option<String>,
    /// The fake AWS account for an EC2 inventory. `None` selects a static inventory.
    pub account: Option<Account>,
    /// Disables TLS.
    pub plaintext: bool,
    /// Omits the service's health probe.
    pub unprobed: bool,
    /// Lines to add to the configuration of every host.
    pub extra: String,
    /// Lines to add to the section `agent` of every host.
    pub agent: String,
    /// Lines to add to the service of every host.
    pub service: String,
}

/// A fleet on loopback. Dropping it kills the agents; use [`crate::reaper`] to kill their keepers
/// and services.
#[derive(Debug)]
pub struct Fleet {
    /// The agents, in host order.
    pub agents: Vec<Agent>,
    programs: Programs,
    dir: PathBuf,
    options: FleetOptions,
    net: [u8; 2],
    _reservation: UnixDatagram,
    /// The port that every agent advertises.
    port: u16,
}

/// Picks random values for X and Y in a fleet's addresses, `127.X.Y.*`. The returned abstract
/// socket acts as a lock: no other fleet gets the same values while it is open.
fn reserve_net() -> io::Result<([u8; 2], UnixDatagram)> {
    loop {
        let bytes = [rand::random_range(1..=250), rand::random_range(0..=250)];
        let name = net::SocketAddr::from_abstract_name(format!("deployinator-fleet-{bytes:?}"))?;
        match UnixDatagram::bind_addr(&name) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => return Ok((bytes, bound?)),
        }
    }
}

impl Fleet {
    /// Writes the configuration files in `dir`, without starting agents. Random addresses keep
    /// concurrent fleets apart.
    pub fn new(dir: &Path, options: &FleetOptions, programs: Programs) -> Result<Self> {
        Self::with_advertised_port(AGENT_PORT, dir, options, programs)
    }

    /// Like [`Self::new`], but the agents advertise [`PROXY_PORT`]. The caller must run the
    /// proxies.
    pub fn proxied(dir: &Path, options: &FleetOptions, programs: Programs) -> Result<Self> {
        Self::with_advertised_port(PROXY_PORT, dir, options, programs)
    }

    fn with_advertised_port(
        port: u16,
        dir: &Path,
        options: &FleetOptions,
        programs: Programs,
    ) -> Result<Self> {
        ensure!(
            (1..=200).contains(&options.hosts),
            "a fleet has 1 to 200 hosts, not {}",
            options.hosts
        );
        let (net, _reservation) = reserve_net()?;
        if !options.plaintext {
            trust::person(trust::PERSON, &dir.join(trust::PERSON))?;
        }
        let mut fleet = Self {
            agents: Vec::new(),
            programs,
            dir: dir.to_owned(),
            options: options.clone(),
            net,
            _reservation,
            port,
        };
        let all: Vec<usize> = (1..=options.hosts).collect();
        fleet.agents =
            all.iter().map(|number| fleet.configure(*number, &all)).collect::<Result<_>>()?;
        Ok(fleet)
    }

    /// Adds a stopped host whose inventory lists all hosts. The other inventories are not updated.
    pub fn add(&mut self) -> Result<usize> {
        self.add_with_inventory(&(0..self.agents.len()).collect::<Vec<_>>())
    }

    /// Adds a stopped host whose inventory lists only itself and `others`.
    pub fn add_with_inventory(&mut self, others: &[usize]) -> Result<usize> {
        let number = self.agents.len() + 1;
        let listed: Vec<usize> = others.iter().map(|other| other + 1).chain([number]).collect();
        let agent = self.configure(number, &listed)?;
        self.agents.push(agent);
        Ok(self.agents.len() - 1)
    }

    /// Writes the configuration of host `number`, with `listed` as its inventory.
    fn configure(&self, number: usize, listed: &[usize]) -> Result<Agent> {
        let bootstrap_expect = self.options.hosts.min(listed.len());
        let [second, third] = self.net;
        let address = |number: usize| {
            let first = self
                .options
                .base_address
                .unwrap_or(Ipv4Addr::new(127, second, third, 10))
                .to_bits();
            IpAddr::V4(Ipv4Addr::from_bits(first + u32::try_from(number).unwrap_or_default()))
        };
        let hosts: Vec<(String, SocketAddr)> = listed
            .iter()
            .map(|number| (self.name(*number), SocketAddr::new(address(*number), self.port)))
            .collect();
        let host = self.name(number);
        let ip = address(number);
        let advertised = SocketAddr::new(ip, self.port);
        let config = self.dir.join(format!("{host}.toml"));
        let state = self.dir.join(format!("{host}.state"));
        let tls = self.dir.join(format!("{host}.tls"));
        if !self.options.plaintext {
            trust::host(&host, &tls)?;
        }
        fs::write(
            &config,
            configuration::render(
                &state,
                &tls,
                &host,
                advertised,
                &hosts,
                bootstrap_expect,
                &self.options,
            ),
        )
        .with_context(|| format!("write {}", config.display()))?;
        let log = self.dir.join(format!("{host}.log"));
        let address = SocketAddr::new(ip, AGENT_PORT);
        let environment = self.options.account.as_ref().map(|account| account.environment(address));
        let environment = environment.unwrap_or_default();
        let wrapper = Vec::new();
        let program = None;
        Ok(Agent {
            host,
            address,
            advertised,
            wrapper,
            program,
            environment,
            config,
            log,
            state,
            child: None,
        })
    }

    /// The name of host `number`, which is an instance id with the fake AWS.
    fn name(&self, number: usize) -> String {
        let [second, third] = self.net;
        match self.options.account {
            Some(_) => format!("i-0{second:02x}{third:02x}{number:012x}"),
            None => format!("h{number}"),
        }
    }

    /// Starts every agent.
    pub fn start_all(&mut self) -> Result<()> {
        (0..self.agents.len()).try_for_each(|number| self.start(number))
    }

    /// Starts one agent.
    ///
    /// # Errors
    /// The agent is already running, or cannot be spawned.
    pub fn start(&mut self, number: usize) -> Result<()> {
        let agent = &mut self.agents[number];
        ensure!(agent.child.is_none(), "the agent of {} is already running", agent.host);
        let log = File::options()
            .create(true)
            .append(true)
            .open(&agent.log)
            .context("open the agent's log")?;
        let program = agent.program.as_ref().unwrap_or(&self.programs.agent);
        let mut argv = agent.wrapper.iter().map(OsStr::new).chain([program.as_os_str()]);
        let mut command = Command::new(argv.next().context("missing program to run")?);
        cloud::clear_aws_env(&mut command);
        // An AWS build must not reach a real metadata service.
        let metadata = SocketAddr::new(agent.address.ip(), cloud::METADATA_PORT);
        command.env("AWS_EC2_METADATA_SERVICE_ENDPOINT", format!("http://{metadata}"));
        command.args(argv).envs(agent.environment.iter().cloned());
        command.arg("run").arg("--config").arg(&agent.config).stdin(Stdio::null());
        command.stdout(log.try_clone().context("share the agent's log")?).stderr(log);
        // A separate process group keeps Ctrl-C from the agent, so that the caller can shut the
        // fleet down cleanly.
        command.process_group(0);
        agent.child =
            Some(command.spawn().with_context(|| format!("start {}", program.display()))?);
        Ok(())
    }

    /// Kills one agent with SIGKILL. Its services keep running.
    pub fn kill(&mut self, number: usize) -> Result<ExitStatus> {
        let agent = &mut self.agents[number];
        let mut child = agent
            .child
            .take()
            .with_context(|| format!("the agent of {} is not running", agent.host))?;
        child.kill().context("kill the agent")?;
        child.wait().context("wait for the agent")
    }

    /// Simulates the permanent loss of a host: kills all its processes and deletes its state
    /// directory.
    ///
    /// # Errors
    /// The agent is not running, a log contains a panic, or the directory cannot be deleted.
    pub fn destroy_host(&mut self, number: usize) -> Result<()> {
        self.kill(number)?;
        let Agent { state, log, .. } = &self.agents[number];
        crate::reaper::kill_using_dir(state);
        let panics = failure::panics(log, state);
        ensure!(panics.is_empty(), "{}", panics.join("\n"));
        atomicfile::remove_tree(state).with_context(|| format!("remove {}", state.display()))
    }

    /// The pid of one agent.
    pub fn pid(&self, number: usize) -> Result<Pid> {
        let agent = &self.agents[number];
        let child = agent
            .child
            .as_ref()
            .with_context(|| format!("the agent of {} is not running", agent.host))?;
        i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("invalid process id")
    }

    /// Sends a signal to one agent.
    pub fn signal(&self, number: usize, signal: Signal) -> Result<()> {
        Ok(kill_process(self.pid(number)?, signal)?)
    }

    /// Sends SIGTERM to one agent and waits for it to exit.
    ///
    /// # Errors
    /// The agent is not running, or does not exit in time.
    pub async fn stop(&mut self, number: usize) -> Result<ExitStatus> {
        self.signal(number, Signal::TERM)?;
        let deadline = Instant::now() + Duration::from_secs(15);
        loop {
            let agent = &mut self.agents[number];
            let exited = agent
                .child
                .as_mut()
                .map(Child::try_wait)
                .transpose()
                .context("wait for the agent")?
                .flatten();
            if let Some(status) = exited {
                agent.child = None;
                return Ok(status);
            }
            ensure!(
                Instant::now() < deadline,
                missed_deadline(format!("waited 15 s until the agent of {} stopped", agent.host))
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// The host and exit status of the first agent that has exited on its own.
    pub fn first_exited(&mut self) -> Option<(String, ExitStatus)> {
        self.agents
            .iter_mut()
            .find_map(|agent| Some((agent.host.clone(), agent.child.as_mut()?.try_wait().ok()??)))
    }

    /// Takes the exit status of an agent that has exited on its own, so that it can be started
    /// again.
    pub fn take_exit_status(&mut self, number: usize) -> Option<ExitStatus> {
        let child = &mut self.agents[number].child;
        let status = child.as_mut()?.try_wait().ok()??;
        *child = None;
        Some(status)
    }

    /// The agents' addresses, for the command line.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        self.agents.iter().map(|agent| agent.address.to_string()).collect()
    }

    /// The index of `host` in [`Self::agents`].
    #[must_use]
    pub fn index_of(&self, host: &str) -> Option<usize> {
        self.agents.iter().position(|agent| agent.host == host)
    }

    /// Polls the status until `condition` returns true. Errors quote `description`.
    pub async fn wait_for(
        &mut self,
        description: &str,
        within: Duration,
        mut condition: impl FnMut(&StatusResponse) -> bool,
    ) -> Result<StatusResponse> {
        let deadline = Instant::now() + within;
        loop {
            if let Some((host, status)) = self.first_exited() {
                bail!(
                    "waited until {description}, but the agent of {host} exited: {status} {}\n{}",
                    status.signal().unwrap_or(0),
                    self.log_tail(&host)
                );
            }
            let status = self.status().await;
            match status {
                Ok(status) if condition(&status) => return Ok(status),
                Ok(status) if Instant::now() > deadline => {
                    bail!(missed_deadline(format!(
                        "waited {within:?} until {description}; the status is {status:#?}"
                    )))
                }
                Err(error) if Instant::now() > deadline => {
                    bail!(missed_deadline(format!(
                        "waited {within:?} until {description}: {error:#}"
                    )))
                }
                Ok(_) | Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    /// Waits until every host has enrolled.
    pub async fn wait_until_formed(&mut self) -> Result<()> {
        let hosts = self.agents.len();
        // The fleet level rises one log entry after the last voter enrols. With older agents, it
        // may stay at 1.
        let has_older_agent = self.agents.iter().any(|agent| agent.program.is_some());
        let is_formed = |status: &StatusResponse| {
            (has_older_agent || status.fleet_level != 1)
                && status
                    .services
                    .iter()
                    .any(|service| service.service == SERVICE && service.hosts.len() == hosts)
        };
        self.wait_for("every host has enrolled", Duration::from_secs(60), is_formed).await.map(drop)
    }

    /// The last 20 lines of an agent's log.
    #[must_use]
    pub fn log_tail(&self, host: &str) -> String {
        let agent = self.agents.iter().find(|agent| agent.host == host);
        let text = agent.and_then(|agent| fs::read_to_string(&agent.log).ok()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for agent in &mut self.agents {
            if let Some(child) = &mut agent.child {
                // The agent may have exited already.
                let _: io::Result<()> = child.kill();
                let _ = child.wait();
            }
        }
    }
}
