//! Why an answer may be old.

use std::time::Duration;

use api::Stale;
use tokio::time::timeout;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{context::Membership, host_of};

/// Longest wait for a voter to say that it is there.
const REACH: Duration = Duration::from_millis(700);

/// The voters that do not answer now. A connection alone is no answer: the system takes it for a frozen agent, too.
pub(crate) async fn stale(membership: &Membership) -> Stale {
    let group = membership.link.node().status().borrow().clone();
    let others = group.voters.iter().filter(|(_, address)| **address != membership.link.me());
    let asked: Vec<_> = others
        .filter_map(|(node, address)| Some((host_of(node.as_str())?, *address)))
        .map(|(host, address)| {
            let mut client = HealthClient::new(membership.link.connections().to(address));
            tokio::spawn(async move {
                let reached = timeout(REACH, client.check(HealthCheckRequest::default())).await;
                (!matches!(reached, Ok(Ok(_)))).then(|| host.to_string())
            })
        })
        .collect();
    let mut missing = Vec::new();
    for answer in asked {
        missing.extend(answer.await.ok().flatten());
    }
    let reason = if missing.is_empty() {
        "no leader is known; an election may be under way".to_owned()
    } else {
        format!("no leader answers; no answer from {}", missing.join(", "))
    };
    Stale { reason, missing }
}
