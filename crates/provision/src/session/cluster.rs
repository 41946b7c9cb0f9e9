//! Queries the cluster, and waits for it.

use std::{net::SocketAddr, time::Duration};

use api::{Client, Exit, Failure, v1::ClusterShowResponse};
use config::Settings;
use model::HostId;
use tokio::time::{Instant, sleep};

use crate::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The cluster's current state, or the reason why it is unknown.
pub async fn show(client: &Client) -> Result<ClusterShowResponse, String> {
    let cluster = client.cluster().await.map_err(|error| Failure::from(error).text)?;
    if cluster.stale { Err(cluster.stale_reason) } else { Ok(cluster) }
}

/// The hosts of the cluster, if there is one and it has a majority.
pub async fn members(client: &Client) -> Result<Vec<(HostId, SocketAddr)>, String> {
    let cluster = show(client).await?;
    let members =
        cluster.hosts.iter().map(|host| host.host.parse().ok().zip(host.address.parse().ok()));
    // A cluster that has only just formed does not list its hosts yet.
    let members = members.collect::<Option<Vec<_>>>().filter(|members| !members.is_empty());
    members.ok_or_else(|| "it lists no host".to_owned())
}

/// Repeats `check` until it succeeds. After `timeout`, fails with `problem` and the last error of
/// `check`, and with `next` as the advice for the user.
pub async fn poll<T>(
    session: &Session,
    (problem, next): (&str, &str),
    timeout: Duration,
    check: impl AsyncFn(&Client) -> Result<T, String>,
) -> Result<T, Failure> {
    let started = Instant::now();
    let mut reported = Instant::now();
    let attempts = async {
        loop {
            let reason = match Box::pin(check(&session.client.without_retries())).await {
                Ok(value) => return Ok(value),
                Err(reason) => reason,
            };
            if timeout <= started.elapsed() {
                let text =
                    format!("{problem} after {}: {reason}", humantime::format_duration(timeout));
                return Err(Failure::new(Exit::GaveUp, text, Some(next)));
            }
            if reported.elapsed() >= PROGRESS_INTERVAL {
                session.progress(&format!("still waiting: {reason}"));
                reported = Instant::now();
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        result = attempts => result,
        Ok(()) = tokio::signal::ctrl_c() => {
            Err(Failure::new(Exit::Interrupted, "interrupted", Some("run the same command again to resume")))
        }
    }
}

/// Waits until every host reports to the leader, with all of its services.
pub(crate) async fn wait(session: &Session, hosts: &[&Settings]) -> Result<(), Failure> {
    session.progress("waiting for the cluster");
    let port = hosts.last().map_or(api::DEFAULT_PORT, |settings| settings.agent.advertise.port());
    let next = format!(
        "read `journalctl -t deployinatord` on the hosts: an agent that has stopped names the \
         repair there. If all agents run, allow TCP port {port} between the hosts and from this \
         machine. Then run the same command again to resume"
    );
    let advice = ("the fleet is not ready", next.as_str());
    poll(session, advice, session.timeout, async |client| check_ready(client, hosts).await).await
}

async fn check_ready(client: &Client, hosts: &[&Settings]) -> Result<(), String> {
    let cluster = show(client).await?;
    let status = client.status(None).await.map_err(|error| Failure::from(error).text)?;
    for settings in hosts {
        let name = settings.agent.host.to_string();
        let Some(host) = cluster.hosts.iter().find(|host| host.host == name) else {
            return Err(format!("{name} has not joined"));
        };
        if host.quiet_ms.is_none() || cluster.silent.contains(&name) {
            return Err(format!("{name} does not report to the leader"));
        }
        if host.address.parse().is_ok_and(|at: SocketAddr| at != settings.agent.advertise) {
            return Err(format!("the cluster still has {name} at {}", host.address));
        }
        for service in settings.services.keys() {
            if status.service(service.as_str()).and_then(|service| service.host(&name)).is_none() {
                return Err(format!("the agent of {name} has not loaded the service {service}"));
            }
        }
    }
    Ok(())
}
