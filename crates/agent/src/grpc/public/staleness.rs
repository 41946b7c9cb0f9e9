//! Explains why a response may be stale.

use std::{net::SocketAddr, time::Duration};

use api::Stale;
use futures_util::{FutureExt as _, future::join_all};
use model::HostId;
use ports::fault::Chain;
use tls::{Expiry, TrustError};
use tokio::time::timeout;
use tonic::Status;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    host_of,
    membership::{
        handle::Membership,
        recovery::survey::{self, SurveyResponse},
    },
};

const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_millis(700);

/// Finds the voters that do not respond, that have lost their log, or whose certificates have
/// expired.
pub(crate) async fn stale(membership: &Membership) -> Stale {
    if let Some(ahead) = &*membership.link.behind().borrow() {
        return Stale::outdated_voter(membership.link.host().as_str(), ahead.as_str());
    }

    let voters = voters(membership).await;
    let count = voters.len();
    let checks = voters
        .into_iter()
        .filter(|(_, address)| *address != membership.link.own_address())
        .map(|(host, address)| async move { (host, check_voter(membership, address).await) });
    let mut missing = Vec::new();
    let mut expired = Vec::new();
    for (host, state) in join_all(checks).await {
        match state {
            VoterState::Present => (),
            VoterState::Missing => missing.push(host.to_string()),
            VoterState::Expired => {
                missing.push(host.to_string());
                expired.push(host.to_string());
            }
            VoterState::Behind(ahead) => {
                return Stale::outdated_voter(host.as_str(), ahead.as_str());
            }
        }
    }

    let stale = Stale::without_leader(missing, count);
    match expiry_reason(membership, expired, stale.is_election()) {
        Some(reason) => Stale { reason, ..stale },
        None => stale,
    }
}

/// After an expiry, the other agents run but refuse each other. Advice to start or remove them
/// would mislead. `expired` are the other voters with expired certificates.
fn expiry_reason(
    membership: &Membership,
    mut expired: Vec<String>,
    has_majority: bool,
) -> Option<String> {
    let own = membership.context.trust.as_ref()?.credentials.all_expiries();
    // Hosts without a certificate need their CA only for users.
    let is_refused = own.certificate?.has_passed();
    // Voters that refuse this host may still answer its health checks.
    if has_majority && !is_refused {
        return None;
    }
    if own.ca.is_some_and(Expiry::has_passed) {
        return Some(Stale::CA_EXPIRED.to_owned());
    }

    expired.extend(is_refused.then(|| membership.link.host().to_string()));
    expired.sort();
    (!expired.is_empty())
        .then(|| format!("{} on {}", Stale::CERTIFICATE_EXPIRED, expired.join(", ")))
}

/// The voters. A host without a replica knows only their addresses, and takes the names from
/// the inventory.
async fn voters(membership: &Membership) -> Vec<(HostId, SocketAddr)> {
    let link = &membership.link;
    let raft = link.node().status().borrow().clone();
    let mut voters: Vec<_> = raft
        .voters
        .iter()
        .filter_map(|(node, address)| Some((host_of(node.as_str())?, *address)))
        .collect();
    if voters.is_empty()
        && let Ok(Ok(listed)) =
            timeout(HEALTH_CHECK_TIMEOUT, membership.context.inventory.list()).await
    {
        let members = link.peers().members();
        voters.extend(
            listed
                .into_iter()
                .filter(|it| members.contains(&it.address))
                .map(|it| (it.host, it.address)),
        );
    }
    // A host that has lost its log is not the voter that it was.
    if !link.is_member() {
        voters.retain(|(_, address)| *address != link.own_address());
    }
    voters
}

enum VoterState {
    Present,
    Missing,
    Expired,
    Behind(HostId),
}

async fn check_voter(membership: &Membership, address: SocketAddr) -> VoterState {
    match check_health(membership, address).await {
        Some(Ok(())) => (),
        Some(Err(error)) if TrustError::is_expiry(&Chain(&error).to_string()) => {
            return VoterState::Expired;
        }
        Some(Err(_)) | None => return VoterState::Missing,
    }
    let link = &membership.link;
    let query = survey::query_one(
        &membership.context,
        link.cluster(),
        address,
        link.connections().get(address),
    );
    let Ok(Some(SurveyResponse::Log { log, .. })) = timeout(HEALTH_CHECK_TIMEOUT, query).await
    else {
        return VoterState::Present;
    };
    if let Ok(ahead) = log.behind().parse() {
        return VoterState::Behind(ahead);
    }

    // After `reset-cluster`, the host answers with a new node id, so the voter that it used to be
    // is missing.
    let raft = link.node().status().borrow().clone();
    let was_reset =
        !raft.voters.is_empty() && raft.voters.keys().all(|node| node.as_str() != log.node);
    if was_reset { VoterState::Missing } else { VoterState::Present }
}

/// Whether an agent responds. Connecting is not enough: the kernel accepts connections even for a
/// stalled agent.
pub(super) fn responds(
    membership: &Membership,
    address: SocketAddr,
) -> impl Future<Output = bool> + use<> {
    check_health(membership, address).map(|response| matches!(response, Some(Ok(()))))
}

/// Returns `None` after a timeout.
fn check_health(
    membership: &Membership,
    address: SocketAddr,
) -> impl Future<Output = Option<Result<(), Status>>> + use<> {
    let mut client = HealthClient::new(membership.link.connections().get(address));
    async move {
        let response =
            timeout(HEALTH_CHECK_TIMEOUT, client.check(HealthCheckRequest::default())).await;
        Some(response.ok()?.map(drop))
    }
}
