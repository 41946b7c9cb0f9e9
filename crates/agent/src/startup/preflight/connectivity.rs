//! `deployinatord check --connect`: tests the systems that this host depends on, in the order in
//! which it needs them.

use std::{net::SocketAddr, path::Path, sync::Arc, time::Duration};

use config::Settings;
use futures_util::future::join_all;
use model::ServiceName;
use ports::{Inventory, ListedState, Target, channel::Poll, fault::Chain};
use tokio::{net::TcpStream, time::timeout};

use crate::{adapters::Adapters, configuration::Configuration, services::first_policy, state_dir};

const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A placeholder for a service whose port no release has set yet. The target group checks do not
/// depend on its value.
const ANY_PORT: u16 = 8080;

/// A step's result: a summary, or the cause of its failure and the fix.
type Finding = Result<String, String>;

/// Prints one line for each step. Returns whether all have passed.
pub(crate) async fn check(path: &Path, settings: Settings) -> bool {
    let configuration = Configuration::new(path, settings);
    let settings = configuration.settings();
    let adapters = match Adapters::open(&settings).await {
        Ok(adapters) => adapters,
        Err(error) => return step("identity", async { Err(Chain(&error).to_string()) }).await,
    };
    let inventory = adapters.inventory(&configuration);
    let mut passed = true;
    if let Some(identity) = adapters.identity(&settings, &inventory) {
        passed &= step("identity", identity.check()).await;
    }
    let is_listed = step("inventory", check_inventory(&settings, &inventory)).await;
    passed &= is_listed && step("peers", check_peers(&settings, &inventory)).await;
    passed &= step("cluster", check_cluster(&settings)).await;
    for problem in first_policy::warnings(&settings) {
        passed &= step("first policy", async { Err(problem) }).await;
    }
    for (name, service) in &settings.services {
        if let Some(channel) = &service.channel {
            passed &=
                step("channel", check_channel(&adapters, &configuration, name, &channel.url)).await;
        }
        if let Some(config::Balancer::Aws { .. }) = &service.balancer {
            passed &=
                step("target groups", check_target_groups(&adapters, &settings, name, service))
                    .await;
        }
    }
    passed
}

async fn step(name: &str, check: impl Future<Output = Finding>) -> bool {
    let timed_out = |_| {
        Err(format!(
            "no answer within {} s; check this host's routes and outbound rules",
            STEP_TIMEOUT.as_secs()
        ))
    };
    let finding = timeout(STEP_TIMEOUT, check).await.unwrap_or_else(timed_out);
    let (label, text) = match &finding {
        Ok(text) => ("ok", text),
        Err(text) => ("failed", text),
    };
    let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
    println!("{label}: {name}: {}", model::output::sanitize(&model::output::redact(&line)));
    finding.is_ok()
}

async fn check_inventory(settings: &Settings, inventory: &Arc<dyn Inventory>) -> Finding {
    let mut listed = inventory.list().await.map_err(|fault| Chain(&fault).to_string())?;
    listed.retain(|it| it.state == ListedState::Present);
    let host = &settings.agent.host;
    if listed.iter().any(|it| it.host == *host) {
        return Ok(format!("it lists this host, and {} more", listed.len() - 1));
    }
    Err(match &settings.inventory {
        config::Inventory::Ec2(_) => {
            format!(
                "ec2:DescribeInstances does not list {host}; give the instance all tags in inventory.tags"
            )
        }
        _ => format!("it does not list {host}; add this host, or correct agent.host"),
    })
}

/// Passes if any peer answers: one is enough to join the cluster, and the others may be booting.
async fn check_peers(settings: &Settings, inventory: &Arc<dyn Inventory>) -> Finding {
    let mut peers = inventory.list().await.map_err(|fault| Chain(&fault).to_string())?;
    peers.retain(|it| it.state == ListedState::Present && it.host != settings.agent.host);
    let Some(first) = peers.first() else { return Ok("there are none".into()) };
    let answers = join_all(peers.iter().map(|peer| connect(peer.address))).await;
    let silent: Vec<String> = peers
        .iter()
        .zip(answers)
        .filter_map(|(peer, answer)| {
            Some(format!("{} at {}: {}", peer.host, peer.address, answer.err()?))
        })
        .collect();
    let summary = format!("{} of {} answer", peers.len() - silent.len(), peers.len());
    match silent.first() {
        None => Ok(summary),
        Some(example) if silent.len() < peers.len() => Ok(format!("{summary}; not {example}")),
        Some(example) => Err(format!(
            "{summary} ({example}); start their agents, and allow TCP port {} between the hosts, in the security group and in each host's firewall",
            first.address.port()
        )),
    }
}

async fn connect(address: SocketAddr) -> Result<(), String> {
    let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
    connected.map_err(|_| "timed out".to_owned())?.map(drop).map_err(|error| error.to_string())
}

async fn check_cluster(settings: &Settings) -> Finding {
    let socket = state_dir::socket_in(&settings.agent.state_dir);
    if let Err(error) = tokio::net::UnixStream::connect(&socket).await {
        return Err(format!(
            "connect to {}: {error}; start the agent, and run this as its user. Its log: journalctl -t deployinatord",
            socket.display()
        ));
    }
    let address = socket.display().to_string().parse().map_err(|error| format!("{error}"))?;
    let status =
        api::Client::new(vec![address]).status(None).await.map_err(|error| error.to_string())?;
    if status.stale {
        return Err(format!(
            "no majority: {}. If the peers answer, compare this host's cluster.name, {}, and its role or CA with theirs",
            status.stale_reason, settings.cluster.name
        ));
    }
    let host = settings.agent.host.as_str();
    let has_services = !settings.services.is_empty() || settings.system.is_some();
    if has_services
        && !status.with_system().flat_map(|service| &service.hosts).any(|it| it.host == host)
    {
        return Err(format!(
            "{} has not admitted {host} yet; see journalctl -t deployinatord",
            status.cluster
        ));
    }
    Ok(format!("this host has joined {}, whose leader is {}", status.cluster, status.leader()))
}

async fn check_channel(
    adapters: &Adapters,
    configuration: &Configuration,
    service: &ServiceName,
    address: &ports::channel::Address,
) -> Finding {
    let channel = adapters.channel(address, configuration).await;
    let channel = channel.map_err(|error| format!("{service}: {}", Chain(&error)))?;
    match channel.poll(None).await.map_err(|fault| format!("{service}: {}", Chain(&fault)))? {
        Poll::NotFound => Ok(format!("{service}: nothing is published at {address} yet")),
        Poll::NotModified | Poll::Content(_) => Ok(format!("{service}: {address} is readable")),
    }
}

async fn check_target_groups(
    adapters: &Adapters,
    settings: &Settings,
    name: &ServiceName,
    service: &config::Service,
) -> Finding {
    let mut service = host::checks::definition::serving_settings(settings, name, service);
    if service.port().is_none() {
        service = service
            .with_placement(&config::Definition { port: Some(ANY_PORT), ..Default::default() });
    }
    let Some(config::Balancer::Aws { groups }) = &service.balancer else {
        return Ok(format!("{name} has none"));
    };
    let target = Target { host: settings.agent.host.clone(), address: service.address };
    let checked = adapters.check_target_groups(groups, &target).await;
    checked.map_err(|fault| format!("{name}: {}", Chain(&fault)))?;
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    Ok(format!("{name}: {} can send requests to this host", names.join(", ")))
}
