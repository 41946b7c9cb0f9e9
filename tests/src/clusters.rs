//! Queries an agent's view of the cluster.

use anyhow::{Context as _, Result};
use api::v1;

use crate::{TestFleet, client, poll_until};

/// The cluster as one agent shows it.
pub async fn cluster_show(fixture: &TestFleet, number: usize) -> Result<v1::ClusterShowResponse> {
    let mut client = client(fixture.fleet.agents[number].address).await?;
    Ok(client.cluster_show(v1::ClusterShowRequest {}).await?.into_inner())
}

/// Waits until an agent shows a cluster that is not `old`, and not stale; returns its name.
pub async fn wait_for_new_cluster(fixture: &TestFleet, number: usize, old: &str) -> Result<String> {
    let host = &fixture.fleet.agents[number].host;
    let description = format!("{host} is in the new cluster");
    let joined = poll_until(&description, async || {
        let response = cluster_show(fixture, number).await.ok()?;
        (response.cluster != old && !response.stale).then_some(response.cluster)
    });
    joined.await.with_context(|| fixture.fleet.log_tail(host))
}
