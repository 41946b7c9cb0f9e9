//! Copies new secret values to enough hosts to survive the loss of one or two hosts.

use std::time::{Duration, Instant};

use api::v1;
use futures_util::future::join_all;
use model::ServiceName;

use super::describe;
use crate::{commands::Context, failure::Failure};

const REQUIRED_COPIES: usize = 3;
/// The maximum number of hosts to try, because this machine may be unable to reach most of them.
/// The other hosts fetch the values from the hosts that were reached.
const MAX_TRIED: usize = 12;
const WAIT_LIMIT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// [`REQUIRED_COPIES`], or fewer if the service has fewer granted hosts that are neither silent nor
/// excluded.
fn required_copies(secrets: &v1::ServiceSecrets) -> usize {
    secrets
        .hosts
        .iter()
        .filter(|it| it.granted && !it.silent && !it.excluded)
        .count()
        .clamp(1, REQUIRED_COPIES)
}

/// Sends the values directly to granted hosts, and returns whether enough hosts have stored them.
/// Fails if no host has stored them, or if a host refuses them.
pub(super) async fn send(
    context: &Context,
    service: &ServiceName,
    secrets: &v1::ServiceSecrets,
    values: &[v1::SecretValue],
) -> Result<bool, Failure> {
    let connected = context.client.who_am_i().await?.answered_by;
    let mut hosts: Vec<&v1::SecretHost> = secrets.hosts.iter().filter(|it| it.granted).collect();
    hosts.sort_by_key(|it| (it.silent, it.excluded, it.host != connected));
    let mut hosts = hosts
        .into_iter()
        .filter_map(|it| it.host.parse().ok().zip(it.address.parse().ok()))
        .take(MAX_TRIED);
    let mut copies = 0;
    let mut failure = None;
    loop {
        let next: Vec<_> = hosts.by_ref().take(required_copies(secrets) - copies).collect();
        if next.is_empty() {
            break;
        }
        let calls = next
            .iter()
            .map(|(host, address)| context.client.store_secrets((host, *address), service, values));
        for result in join_all(calls).await {
            match result.ok_or_else(needs_tls)? {
                Ok(()) => copies += 1,
                Err(error @ api::ClientError::Refused { .. }) => {
                    return Err(unchanged(error.into()));
                }
                Err(error) => failure = failure.or(Some(error)),
            }
        }
    }
    match failure {
        _ if copies > 0 => Ok(required_copies(secrets) <= copies),
        Some(error) => {
            let next = format!(
                "agents do not relay secrets: give the address of a granted host of {service} with --agent"
            );
            Err(unchanged(Failure { next: Some(next), ..error.into() }))
        }
        None => {
            let next = format!(
                "grant them to the hosts that you trust: `deployinator secrets grant HOST --service {service}`"
            );
            Err(Failure::rejected(format!("no host may have the secrets of {service}"), &next))
        }
    }
}

fn needs_tls() -> Failure {
    Failure::rejected(
        "secrets need TLS, except on loopback",
        "set transport.tls on all hosts, and use --tls",
    )
}

fn unchanged(failure: Failure) -> Failure {
    Failure { text: format!("{}\n  the secrets were not changed", failure.text), ..failure }
}

/// Waits until enough hosts have fetched the values of an accepted change.
pub(super) async fn wait(context: &mut Context, service: &ServiceName) -> Result<(), Failure> {
    context.printer.progress(&format!("waiting for more hosts of {service} to get the values"));
    let began = Instant::now();
    loop {
        let secrets = describe(context, service).await.unwrap_or_default();
        if required_copies(&secrets)
            <= secrets.hosts.iter().filter(|it| it.complete && !it.silent).count()
        {
            return Ok(());
        }
        if began.elapsed() > WAIT_LIMIT {
            let text =
                format!("the change was accepted, but too few hosts of {service} have the values");
            let next = format!(
                "keep your copy, and see why: `deployinator secrets list --service {service}`"
            );
            return Err(Failure::unavailable(text, &next));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
