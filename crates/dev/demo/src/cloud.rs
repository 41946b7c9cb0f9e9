//! Runs a fleet against a fake AWS on loopback. Hosts are tagged instances behind an ALB that
//! forwards real requests.

use std::{net::SocketAddr, process::Command, time::Duration};

use anyhow::{Context, Result};
use fakeaws::{
    Control, Counters, GroupOptions, GroupView, NewBalancer, NewInstance, NewListener, Options,
    Server, Settings, TargetType,
};

use crate::fleet::{Agent, SERVICE, SERVICE_PORT};

/// Port of the metadata service. Each host has its own listener, so that agents on one machine get
/// distinct identities.
pub const METADATA_PORT: u16 = 7102;

/// The tag that makes an instance a host of the fleet.
pub const TAG: (&str, &str) = ("deployinator:cluster", "demo");

/// A fake AWS account with one load balancer.
pub struct Cloud {
    /// The control API, which launches instances and injects faults.
    pub control: Control,
    /// The address of the load balancer's listener.
    pub listener_address: SocketAddr,
    /// The target group of the service.
    pub group: GroupView,
    server: Server,
}

/// The account settings that an agent needs.
#[derive(Debug, Clone)]
pub struct Account {
    /// The endpoint URL for all AWS APIs.
    pub api: String,
    /// The ARN of the target group.
    pub group: String,
}

/// Removes the user's `AWS_*` variables from a command's environment, so that it uses only the fake
/// account.
pub fn clear_aws_env(command: &mut Command) {
    let names = std::env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"AWS_")) {
        command.env_remove(name);
    }
}

/// Target group options with a short deregistration delay, for tests.
#[must_use]
pub fn fast_group_options() -> GroupOptions {
    GroupOptions {
        target_type: TargetType::Instance,
        port: SERVICE_PORT,
        deregistration_delay: Duration::from_secs(1),
        ..GroupOptions::default()
    }
}

impl Cloud {
    /// Starts an account with one target group behind an ALB.
    pub async fn start(options: &GroupOptions) -> Result<Self> {
        let settings = Settings { pending: Duration::ZERO, ..Settings::default() };
        let server = Server::start(Options { settings, ..Options::default() })
            .await
            .context("start fakeaws")?;
        let control = server.control();
        let group = control.put_group(SERVICE, options).await.context("create a target group")?;
        let balancer = NewBalancer { name: "front".to_owned(), ..NewBalancer::default() };
        control.make_balancer(&balancer).await.context("create a load balancer")?;
        let listener =
            NewListener { address: ([127, 0, 0, 1], 0).into(), group: SERVICE.to_owned() };
        let listener_address =
            control.listen(&balancer.name, &listener).await.context("create a listener")?.address;
        Ok(Self { control, listener_address, group, server })
    }

    #[must_use]
    pub fn account(&self) -> Account {
        Account { api: self.server.api_url(), group: self.group.arn.clone() }
    }

    /// Launches the instance that an agent runs on.
    ///
    /// # Errors
    /// The address is not IPv4, or a control request fails.
    pub async fn launch(&self, agent: &Agent) -> Result<()> {
        let std::net::IpAddr::V4(ip) = agent.address.ip() else {
            anyhow::bail!("{} is not IPv4", agent.address)
        };
        let new = NewInstance {
            id: Some(agent.host.clone()),
            tags: [(TAG.0.to_owned(), TAG.1.to_owned())].into(),
            private_ipv4: Some(ip),
            role: Some("host".to_owned()),
            ..NewInstance::default()
        };
        self.control.launch(&new).await.with_context(|| format!("launch {}", agent.host))?;
        let metadata = SocketAddr::new(agent.address.ip(), METADATA_PORT);
        let opened = self.control.open_metadata(&agent.host, metadata).await;
        opened.map(drop).with_context(|| format!("open the metadata service of {}", agent.host))
    }

    /// The load balancer's request counters.
    pub async fn counters(&self) -> Result<Counters> {
        self.control.counters(SERVICE).await.context("count the requests")
    }

    /// Resets the request counters and the history of target states.
    pub async fn reset_counters(&self) -> Result<()> {
        self.control.reset(SERVICE).await.context("reset the counters")
    }

    /// The minimum number of healthy targets since the last reset.
    ///
    /// # Errors
    /// The control request fails, or there are no samples.
    pub async fn healthy_min(&self) -> Result<u32> {
        let samples =
            self.control.samples(SERVICE).await.context("read the targets' state history")?;
        samples.iter().map(|sample| sample.healthy).min().context("no samples were recorded")
    }
}

impl Account {
    /// Environment variables that direct all AWS calls of the agent at `host` to this account.
    pub(crate) fn environment(&self, host: SocketAddr) -> Vec<(String, String)> {
        let metadata = format!("http://{}", SocketAddr::new(host.ip(), METADATA_PORT));
        let variables = [
            ("AWS_ENDPOINT_URL", self.api.as_str()),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &metadata),
            // The user may have real credentials in these files.
            ("AWS_CONFIG_FILE", "/dev/null"),
            ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec()
    }
}
