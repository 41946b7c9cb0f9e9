//! The leader of a recovered cluster announces it to all hosts of the old cluster.
//!
//! A host of the old cluster that calls the new one is refused, and the refusal tells it about the
//! recovery. An old majority that is still running makes no such call, so it needs the
//! announcement.

use std::{collections::BTreeSet, net::SocketAddr, sync::Arc, time::Duration};

use api::v1::{SucceedRequest, agent_client::AgentClient};
use futures_util::{StreamExt as _, stream};
use model::forming::Succession;
use tokio::time::timeout;
use tracing::info;

use crate::{
    cluster::link::{Link, VERSION},
    context::Context,
    tasks::Periodic,
};

const CALL_TIMEOUT: Duration = Duration::from_millis(1200);
const MAX_CONCURRENT_CALLS: usize = 32;

/// The leader's task that announces a recovered cluster to all hosts that it has no reports from.
pub(crate) struct Announcement {
    pub(crate) context: Arc<Context>,
    pub(crate) link: Link,
}

impl Periodic for Announcement {
    const NAME: &'static str = "recovery announcement";
    const INTERVAL: Duration = Duration::from_secs(2);

    async fn run_once(&mut self) -> Result<(), String> {
        let Self { context, link } = &*self;
        let fleet = link.node().state().borrow().clone();
        if fleet.predecessors.is_empty() {
            return Ok(());
        }
        let Some(view) = context.leadership.view() else { return Ok(()) };
        let is_reporting = |host| view.hosts.contains_key(host) && !view.silent.contains_key(host);
        let reporting: BTreeSet<SocketAddr> = fleet
            .present()
            .filter(|(host, _)| is_reporting(host))
            .map(|(_, record)| record.address)
            .collect();
        let all = fleet.hosts.values().map(|record| record.address).chain(context.peers.all());
        let others: BTreeSet<SocketAddr> = all
            .filter(|address| !reporting.contains(address) && *address != link.own_address())
            .collect();
        let Some(request) = announcement(context, link) else { return Ok(()) };
        stream::iter(others)
            .for_each_concurrent(MAX_CONCURRENT_CALLS, |address| {
                announce(context, &request, address)
            })
            .await;
        // Lost hosts never respond, so a missing response is not a failure.
        Ok(())
    }
}

fn announcement(context: &Context, link: &Link) -> Option<SucceedRequest> {
    let fleet = link.node().state().borrow().clone();
    let succession = Succession {
        cluster: link.cluster().clone(),
        predecessors: fleet
            .predecessors
            .iter()
            .map(|predecessor| predecessor.cluster.clone())
            .collect(),
    };
    let members = link.member_addresses();
    Some(SucceedRequest {
        version: VERSION,
        name: context.settings.cluster.name.to_string(),
        succession: serde_json::to_vec(&succession).ok()?,
        members: members.iter().map(ToString::to_string).collect(),
    })
}

async fn announce(context: &Context, request: &SucceedRequest, address: SocketAddr) {
    let mut client = AgentClient::new(context.connections.get(address));
    match timeout(CALL_TIMEOUT, client.succeed(request.clone())).await {
        Ok(Ok(answer)) if answer.get_ref().follows => {
            info!(%address, "announced this cluster to a host");
        }
        Ok(Ok(_)) => (),
        Ok(Err(status)) => {
            tracing::debug!(%address, status = status.message(), "cannot announce this cluster");
        }
        Err(_) => tracing::debug!(%address, "no answer"),
    }
}
