//! Downloads a release from a host that has it. Agents do not forward that call, and the saved ones
//! may not run the service.

use api::{Client, ClientError, Download};
use model::{ReleaseId, ServiceName};

use super::run_hosts::Hosts;
use crate::{commands::into_service, failure::Failure};

/// Each host that this machine cannot reach costs a timeout.
const MAX_HOSTS: usize = 5;

/// Asks the known agents first, because they may be the only ones that this machine can reach.
pub(crate) async fn start(
    client: &Client,
    service: &ServiceName,
    release: &ReleaseId,
) -> Result<Download, Failure> {
    let mut causes = match client.download(service, release).await {
        Err(error @ ClientError::Unreachable { .. }) => causes_of(error),
        result => return Ok(result?),
    };

    let status = into_service(client.status(Some(service)).await?, service).unwrap_or_default();
    let mut candidates = status.hosts;
    candidates.sort_by_key(|host| {
        (host.silent_ms.is_some(), !host.staged.iter().any(|id| id == release.as_str()))
    });
    let mut hosts = Hosts::new(client, service).await?;
    for candidate in candidates.iter().take(MAX_HOSTS) {
        match hosts.client(&candidate.host).await {
            Ok(host) => match host.download(service, release).await {
                Ok(download) => return Ok(download),
                Err(error) => causes.extend(causes_of(error)),
            },
            Err(failure) => causes.push(failure.text),
        }
    }

    causes.sort();
    causes.dedup();
    Err(Failure::unavailable(
        format!("download {release}: no host has sent it: {}", causes.join("; ")),
        &format!(
            "this machine must reach a host of {service} that has the release; see them: `deployinator status {service}`"
        ),
    ))
}

/// Leaves out "no agent answers", because an agent that lacks the release has answered.
fn causes_of(error: ClientError) -> Vec<String> {
    match error {
        ClientError::Unreachable { attempts, .. } => attempts
            .iter()
            .map(|attempt| format!("{}: {}", attempt.address, attempt.reason))
            .collect(),
        other => vec![other.to_string()],
    }
}
