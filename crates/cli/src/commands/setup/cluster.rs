//! Queries the cluster with the saved addresses and certificate, as the user's next command will.

use std::{net::SocketAddr, time::Duration};

use api::{Client, Exit, v1::ClusterShowResponse};
use model::HostId;
use tokio::time::{Instant, sleep};

use super::{local::LocalState, plan::HostPlan};
use crate::{
    args::parse_agents,
    credentials::{TlsSource, login},
    failure::Failure,
    render::Printer,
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
