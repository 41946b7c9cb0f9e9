//! A whole lab: a cloud, a cache, a builder, and hosts whose agents find each other by tags.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::v1::deployinator_client::DeployinatorClient;
use demo::{programs::Programs, releases::Recipe};
use fakeaws::{
    AccessKey, Control, NewBalancer, NewInstance, NewKey, NewListener, Options, Server, Settings,
};
use serde_json::Value;
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};
use tonic::transport::Channel;

use crate::{
    builder::{Builder, NIX_CONFIG},
    cache::Cache,
    layout::{Layout, Resources},
    machine::{Machine, MachineOptions},
    net::{self, LAB_ADDRESS, Net},
};

/// The timeout of every wait, long enough for a busy machine.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(150);
/// Behind an NLB, the lab's agents drain for [`Lab::lag`] plus this margin, instead of the usual
/// two minutes. The margin exceeds the longest request.
const NLB_DRAIN_MARGIN: Duration = Duration::from_secs(10);
/// The agents' port.
pub(crate) const AGENT_PORT: u16 = 7100;
/// The balancer's port for the first service. Further services use the following ports.
const FRONTEND_PORT: u16 = 80;
/// The name of a lab's first service, and of its target group.
pub(crate) const WEB: &str = "web";
/// The IAM user who runs the CLI.
pub(crate) const ENGINEER: &str = "engineer";
/// The tag that marks an instance as a host of the fleet.
pub(crate) const TAG: (&str, &str) = ("deployinator:cluster", "lab");

/// The file in the lab's folder where services log their starts and stops.
const TIMELINE: &str = "timeline";

/// A running test environment. Dropping it stops all of its processes.
pub(crate) struct Lab {
    /// The control API of fakeaws.
    pub(crate) cloud: Control,
    /// The binary cache.
    pub(crate) cache: Cache,
    /// The CI job's machine.
    pub(crate) builder: Builder,
    /// The hosts.
    pub(crate) hosts: Vec<Machine>,
    /// The balancer's address for each service that has one.
    pub(crate) frontends: BTreeMap<String, SocketAddr>,
    /// The duration of long requests, in milliseconds.
    pub(crate) long_ms: RangeInclusive<u64>,
    /// How long the NLB keeps using a deregistered target. `None` if HAProxy does not emulate an
    /// NLB.
    pub(crate) lag: Option<Duration>,
    /// The network that connects the hosts.
    pub(crate) net: Net,
    configuration: String,
    access_key: AccessKey,
    programs: Programs,
    server: Server,
    dir: tempfile::TempDir,
}

impl Lab {
    /// Sets up a cloud, with hosts that are off.
    pub(crate) async fn new(layout: Layout) -> Result<Self> {
        let net = Net::new()?;
        let dir = tempfile::Builder::new()
            .prefix("deployinator-lab-")
            .tempdir()
            .context("create a directory")?;
        let at = |port| SocketAddr::from((LAB_ADDRESS, port));
        let options = Options {
            api: at(4566),
            metadata: SocketAddr::from((Ipv4Addr::new(169, 254, 169, 254), 80)),
            control: SocketAddr::from(([127, 0, 0, 1], 0)),
            settings: layout.cloud.clone(),
        };
        let server = Server::start(options).await.context("start the cloud")?;
        let cloud = server.control();
        let front =
            NewBalancer { name: "front".to_owned(), kind: layout.kind, ..NewBalancer::default() };
        cloud.make_balancer(&front).await?;
        let mut frontends = BTreeMap::new();
        let mut arns = BTreeMap::new();
        for (port, service) in (FRONTEND_PORT..).zip(&layout.services) {
            let Some(group) = &service.group else { continue };
            let created =
                cloud.put_group(service.name, group).await.context("create a target group")?;
            arns.insert(service.name, created.arn);
            let listener = NewListener { address: at(port), group: service.name.to_owned() };
            let created = cloud.listen("front", &listener).await.context("create a listener")?;
            frontends.insert(service.name.to_owned(), created.address);
        }
        let access_key =
            cloud.make_key(&NewKey::user(ENGINEER)).await.context("create an access key")?;
        let cache = Cache::start(&dir.path().join("cache"), at(8092)).await?;
        let builder = Builder::new(dir.path())?;
        let programs = Programs::find()?;
        let timeline = dir.path().join(TIMELINE);
        let resources =
            Resources { cache: &cache.url, key: &builder.public_key, timeline: &timeline };
        let configuration = layout.configuration(&resources, &arns);
        let mut lab = Self {
            cloud,
            cache,
            builder,
            hosts: Vec::new(),
            frontends,
            long_ms: layout.long_ms,
            lag: layout.lag,
            net,
            configuration,
            access_key,
            programs,
            server,
            dir,
        };
        for _ in 0..layout.hosts {
            lab.launch(MachineOptions::default()).await?;
        }
        Ok(lab)
    }

    /// Launches one more instance, and leaves it off.
    pub(crate) async fn launch(&mut self, mut options: MachineOptions) -> Result<usize> {
        let number = u8::try_from(self.hosts.len() + 1).context("too many hosts")?;
        options.environment.extend([
            ("AWS_ENDPOINT_URL".to_owned(), self.server.api_url()),
            ("NIX_CONFIG".to_owned(), NIX_CONFIG.to_owned()),
            ("RUST_BACKTRACE".to_owned(), "0".to_owned()),
        ]);
        if let Some(lag) = self.lag {
            let drain = (lag + NLB_DRAIN_MARGIN).as_secs().to_string();
            options.environment.push(("DEPLOYINATOR_NLB_DRAIN_SECS".to_owned(), drain));
        }
        let userdata = options.first_boot.as_ref().map(|first| first.userdata.clone());
        let has_public_address = options.has_public_address;
        let machine = Machine::new(&self.net, number, self.dir.path(), options)?;
        let zone = ["a", "b", "c"][usize::from(number) % 3];
        let instance = NewInstance {
            id: Some(instance_id(number)),
            tags: BTreeMap::from([(TAG.0.to_owned(), TAG.1.to_owned())]),
            private_ipv4: Some(machine.address),
            public_ipv4: has_public_address.then(|| net::add_public_address(number)).transpose()?,
            zone: Some(format!("{}{zone}", Settings::default().region)),
            role: Some("host".to_owned()),
            // In a container cloud-init does not see that it is on EC2, and asks for no token.
            tokens_optional: userdata.is_some(),
            user_data: userdata.clone(),
            ..NewInstance::default()
        };
        self.cloud.launch(&instance).await.context("launch an instance")?;
        if userdata.is_none() {
            machine.configure(&self.configuration)?;
        }
        self.hosts.push(machine);
        Ok(self.hosts.len() - 1)
    }

    /// The endpoint of all fakeaws APIs.
    pub(crate) fn api_url(&self) -> String {
        self.server.api_url()
    }

    /// The configuration of each host.
    pub(crate) fn configuration(&self) -> &str {
        &self.configuration
    }

    /// The lab's temporary directory.
    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Switches a host on, and starts its agent.
    pub(crate) fn boot(&mut self, host: usize) -> Result<()> {
        self.hosts[host].power_on()?;
        self.start_agent(host)
    }

    /// Starts the agent of a host that is on.
    pub(crate) fn start_agent(&mut self, host: usize) -> Result<()> {
        self.hosts[host].start_agent(&self.programs.agent)
    }

    /// Boots all hosts, and waits until their agents have formed a cluster.
    pub(crate) async fn form_cluster(&mut self) -> Result<()> {
        for host in 0..self.hosts.len() {
            self.boot(host)?;
        }
        let host_count = self.hosts.len();
        self.wait("all hosts are in the cluster", async |lab: &Self| {
            let status = lab.status().await?;
            let web = &status["services"][0];
            Ok(web["hosts"].as_array().is_some_and(|hosts| hosts.len() == host_count))
        })
        .await
    }

    /// Builds, signs and publishes a release.
    pub(crate) fn release(&self, recipe: &Recipe) -> Result<String> {
        let path = self.builder.build(recipe)?;
        self.builder.sign(&path)?;
        self.builder.publish(&path, &self.cache.folder)?;
        Ok(path)
    }

    /// A CLI command that knows the addresses of all agents.
    pub(crate) fn cli(&self, arguments: &[&str]) -> Command {
        let agents: Vec<String> =
            self.hosts.iter().map(|host| format!("{}:{AGENT_PORT}", host.address)).collect();
        let mut command = Command::new(&self.programs.cli);
        command.args(arguments).env("DEPLOYINATOR_AGENTS", agents.join(",")).stdin(Stdio::null());
        // The user has AWS credentials and no other configuration.
        command.env("DEPLOYINATOR_TLS", "aws:lab").env("HOME", self.dir.path());
        command
            .env("AWS_ENDPOINT_URL", self.server.api_url())
            .env("AWS_REGION", Settings::default().region);
        command
            .env("AWS_ACCESS_KEY_ID", &self.access_key.id)
            .env("AWS_SECRET_ACCESS_KEY", &self.access_key.secret);
        command.kill_on_drop(true);
        command
    }

    /// Connects to an agent's root-only socket, which needs neither the CLI nor AWS.
    pub(crate) async fn client(&self, host: usize) -> Result<DeployinatorClient<Channel>> {
        let socket = self.hosts[host].socket().display().to_string();
        DeployinatorClient::connect(format!("unix://{socket}"))
            .await
            .with_context(|| format!("connect to {socket}"))
    }

    /// Runs the CLI to completion.
    pub(crate) async fn run_cli(&self, arguments: &[&str]) -> Result<Output> {
        let result = timeout(Duration::from_secs(300), self.cli(arguments).output()).await;
        result
            .with_context(|| format!("deployinator {} timed out", arguments.join(" ")))?
            .context("run the CLI")
    }

    /// Like [`Self::push_to`], for the first service.
    pub(crate) async fn push(&self, path: &str, policy: &str) -> Result<(i32, String)> {
        self.push_to(WEB, path, policy).await
    }

    /// Pushes a release and waits for the rollout. Returns the exit code and the output.
    pub(crate) async fn push_to(
        &self,
        service: &str,
        path: &str,
        policy: &str,
    ) -> Result<(i32, String)> {
        let policy = self.policy(policy)?.display().to_string();
        let output = self
            .run_cli(&["push", path, "--service", service, "--policy", &policy, "--wait"])
            .await?;
        let text = format!(
            "{}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        Ok((output.status.code().unwrap_or(-1), text))
    }

    /// The file where services log their starts and stops.
    pub(crate) fn timeline(&self) -> PathBuf {
        self.dir.path().join(TIMELINE)
    }

    /// Writes a policy.
    pub(crate) fn policy(&self, text: &str) -> Result<PathBuf> {
        // Use a unique file, because two services may be pushed at once.
        let file =
            tempfile::Builder::new().prefix("policy-").suffix(".toml").tempfile_in(self.dir.path());
        let (_, path) = file.context("create a policy")?.keep().context("keep a policy")?;
        fs::write(&path, text).context("write a policy")?;
        Ok(path)
    }

    /// The JSON output of `status`.
    pub(crate) async fn status(&self) -> Result<Value> {
        let output = self.run_cli(&["status", "--output", "json"]).await?;
        ensure!(
            output.status.success(),
            "status: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        serde_json::from_slice(&output.stdout).context("read the status")
    }

    /// Polls until `condition` is true. Errors are retried.
    pub(crate) async fn wait(
        &self,
        description: &str,
        condition: impl AsyncFn(&Self) -> Result<bool>,
    ) -> Result<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let last = match condition(self).await {
                Ok(true) => return Ok(()),
                Ok(false) => "not yet".to_owned(),
                Err(error) => format!("{error:#}"),
            };
            ensure!(
                Instant::now() < deadline,
                "waited {} s for: {description}; last: {last}",
                WAIT_TIMEOUT.as_secs()
            );
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// The tails of the agents' logs, for diagnosing a failure.
    pub(crate) fn logs(&self) -> String {
        log_tails(&self.hosts)
    }
}

/// The last lines of each host's log.
pub(crate) fn log_tails(hosts: &[Machine]) -> String {
    let mut text = String::new();
    for host in hosts {
        let log = fs::read_to_string(host.log()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let last = lines[lines.len().saturating_sub(40)..].join("\n");
        text.push_str(&format!("--- h{}\n{last}\n", host.number));
    }
    text
}

/// A host's instance id.
pub(crate) fn instance_id(number: u8) -> String {
    format!("i-{number:017x}")
}
