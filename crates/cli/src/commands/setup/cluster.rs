//! Queries the cluster with the saved addresses and certificate, as the user's next command will.

use std::{net::SocketAddr, time::Duration};

use api::{
    Client, Exit, Operation,
    v1::{ClusterShowResponse, GrantSecretsRequest},
};
use model::{
    HostId, ServiceName,
    fleet::{LEVEL_4, Operator},
};
use tokio::time::{Instant, sleep};

use super::{local::LocalState, plan::HostPlan};
use crate::{
    args::parse_agents,
    commands::operator_name,
    credentials::{TlsSource, login},
    failure::Failure,
    render::{Printer, warn},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

async fn connect(local: &LocalState, extra_agents: &[String]) -> Result<Client, Failure> {
    let saved = local.saved_fleet()?;
    let agents =
        parse_agents("the saved fleet", extra_agents.iter().chain(&saved.agents).map(String::as_str));
    let agents = agents.map_err(|error| Failure::new(Exit::Usage, error, None))?;
    let credentials = login(&TlsSource::read(&saved.tls.unwrap_or_default()), None, &[])?.prepare().await?;
    Ok(Client::over_tls(agents, credentials).for_printing())
}

async fn show(client: &Client) -> Result<ClusterShowResponse, String> {
    let cluster = client.cluster().await.map_err(|error| Failure::from(error).text)?;
    if cluster.stale { Err(cluster.stale_reason) } else { Ok(cluster) }
}

/// The hosts of the cluster, if there is one and it has a majority.
pub(super) async fn members(
    local: &LocalState,
    extra_agents: &[String],
) -> Result<Option<Vec<(HostId, SocketAddr)>>, Failure> {
    if local.record.hosts.is_empty() {
        return Ok(None);
    }
    let Ok(cluster) = show(&connect(local, extra_agents).await?).await else { return Ok(None) };
    let members = cluster.hosts.iter().map(|host| host.host.parse().ok().zip(host.address.parse().ok()));
    // A cluster that has only just formed does not list its hosts yet.
    Ok(members.collect::<Option<Vec<_>>>().filter(|members| !members.is_empty()))
}

/// Waits until every host reports to the leader, with all of its services.
pub(super) async fn wait(
    printer: &mut Printer,
    local: &LocalState,
    plans: &[HostPlan],
    timeout: Duration,
) -> Result<(), Failure> {
    printer.progress("waiting for the cluster");
    let client = connect(local, &[]).await?;
    let (started, mut reported) = (Instant::now(), Instant::now());
    while let Err(reason) = check_ready(&client, plans).await {
        if timeout <= started.elapsed() {
            let text =
                format!("the fleet is not ready after {}: {reason}", humantime::format_duration(timeout));
            let port = plans.last().map_or(api::DEFAULT_PORT, |plan| plan.settings.agent.advertise.port());
            let next = format!(
                "allow TCP port {port} between the hosts and from this machine, and read \
                 `journalctl -t deployinatord` on the hosts; then run the same command again to resume"
            );
            return Err(Failure::new(Exit::GaveUp, text, Some(&next)));
        }
        if PROGRESS_INTERVAL <= reported.elapsed() {
            printer.progress(&format!("still waiting: {reason}"));
            reported = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Grants secrets to the `named` hosts: those of all its services to a new host, and otherwise those of the `added`
/// ones. An existing host could have declared any other service by itself.
pub(super) async fn grant_secrets(
    printer: &mut Printer,
    local: &LocalState,
    named: &[&HostPlan],
    added: &[ServiceName],
) -> Result<(), Failure> {
    let client = connect(local, &[]).await?;
    if client.status(None).await?.fleet_level < LEVEL_4 {
        return Ok(());
    }
    let services = client.secrets(None).await?.services;
    for service in &services {
        let Ok(name) = service.service.parse::<ServiceName>() else { continue };
        let own = named.iter().filter(|plan| plan.host.is_new() || added.contains(&name));
        let mut hosts: Vec<String> = own.map(|plan| plan.host.name().to_string()).collect();
        hosts.retain(|host| service.hosts.iter().any(|it| it.host == *host && !it.granted));
        if hosts.is_empty() {
            continue;
        }
        if service.in_use {
            printer.progress(&format!("{}: granting the secrets of {name}", hosts.join(", ")));
            let by = Some(Operator::new(operator_name(None), "setup").into());
            let request = GrantSecretsRequest { service: name.to_string(), by, hosts, ..Default::default() };
            client.operate(Operation::GrantSecrets(request)).await?;
        } else if services.iter().any(|other| !other.secrets.is_empty()) {
            warn(&format!(
                "{name} has no secrets, unlike other services. If it needs some: `deployinator secrets import FILE --service {name}`"
            ));
        }
    }
    Ok(())
}

async fn check_ready(client: &Client, plans: &[HostPlan]) -> Result<(), String> {
    let cluster = show(client).await?;
    let status = client.status(None).await.map_err(|error| Failure::from(error).text)?;
    for HostPlan { settings, .. } in plans {
        let name = settings.agent.host.to_string();
        let Some(host) = cluster.hosts.iter().find(|host| host.host == name) else {
            return Err(format!("{name} has not joined"));
        };
        if host.quiet_ms.is_none() || cluster.silent.contains(&name) {
            return Err(format!("{name} does not report to the leader"));
        }
        for service in settings.services.keys() {
            if status.service(service.as_str()).and_then(|service| service.host(&name)).is_none() {
                return Err(format!("the agent of {name} has not loaded the service {service}"));
            }
        }
    }
    Ok(())
}
