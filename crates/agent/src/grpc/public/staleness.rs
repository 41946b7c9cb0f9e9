//! Explains why a response may be stale.

use std::{net::SocketAddr, time::Duration};

use api::Stale;
use tokio::time::timeout;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{host_of, membership::handle::Membership};

const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_millis(700);

/// Finds the voters that do not respond.
pub(crate) async fn stale(membership: &Membership) -> Stale {
    let raft = membership.link.node().status().borrow().clone();
    let others = raft.voters.iter().filter(|(_, address)| **address != membership.link.me());
    let checks: Vec<_> = others
        .filter_map(|(node, address)| Some((host_of(node.as_str())?, *address)))
        .map(|(host, address)| {
            let check = responds(membership, address);
            tokio::spawn(async move { (!check.await).then(|| host.to_string()) })
        })
        .collect();
    let mut missing = Vec::new();
    for task in checks {
        missing.extend(task.await.ok().flatten());
    }
    let reason = if missing.is_empty() {
        "no leader is known; an election may be in progress".to_owned()
    } else {
        format!("no leader answers; no answer from {}", missing.join(", "))
    };
    Stale { reason, missing }
}

/// Whether an agent responds. Connecting is not enough, because the kernel also accepts connections for a frozen agent.
pub(super) fn responds(membership: &Membership, address: SocketAddr) -> impl Future<Output = bool> + use<> {
    let mut client = HealthClient::new(membership.link.connections().to(address));
    async move {
        let reached = timeout(HEALTH_CHECK_TIMEOUT, client.check(HealthCheckRequest::default())).await;
        matches!(reached, Ok(Ok(_)))
    }
}
