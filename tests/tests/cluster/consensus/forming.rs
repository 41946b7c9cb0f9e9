//! Cluster formation, and the diagnostics when it stalls.

use std::time::Duration;

use anyhow::{Context, Result};
use api::v1;
use demo::releases::Recipe;
use tests::{AgentCommand, TestFleet, client, poll_until, web};

/// Longer than the 30 seconds that agents wait for an unreachable host before they form a cluster
/// without it.
const FORMING_TIMEOUT: Duration = Duration::from_secs(90);

/// A fleet whose agents expect three hosts; none is started.
async fn fleet_expecting_three(hosts: usize) -> Result<TestFleet> {
    let fixture = TestFleet::new(hosts).await?;
    for agent in &fixture.fleet.agents {
        let daemon = AgentCommand::new(fixture.agent_program(), &agent.config);
        daemon.replace(&format!("bootstrap_expect = {hosts}"), "bootstrap_expect = 3")?;
    }
    Ok(fixture)
}

fn has_hosts(hosts: usize) -> impl Fn(&v1::StatusResponse) -> bool {
    move |status| web(status).is_some_and(|web| web.hosts.len() == hosts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn four_of_five_hosts_form_and_fifth_joins_later() -> Result<()> {
    let mut fixture = fleet_expecting_three(5).await?;
    // Start too few hosts to form a cluster, so that the diagnostics can be checked.
    for number in [0, 4] {
        fixture.fleet.start(number)?;
    }
    let address = fixture.fleet.agents[4].address;
    let missing = fixture.fleet.agents[2].address;
    let expected = [
        format!(
            "h3 at {missing} refuses the connection: its agent is not running, or listens elsewhere"
        ),
        "2 of 5 listed hosts answer: h1, h5".to_owned(),
    ];
    let reported = poll_until("an agent lists reachable and unreachable hosts", async || {
        let response = client(address).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        let status = response.err()?;
        expected.iter().all(|text| status.message().contains(text)).then_some(())
    });
    reported.await?;
    for number in [1, 3] {
        fixture.fleet.start(number)?;
    }

    fixture.fleet.wait_for("four hosts have enrolled", FORMING_TIMEOUT, has_hosts(4)).await?;
    let first = fixture.serve(&Recipe::good("release-1")).await?;
    fixture.fleet.start(2)?;
    fixture.fleet.wait_for("the fifth has enrolled", FORMING_TIMEOUT, has_hosts(5)).await?;
    fixture.wait_until_all_serve(&first.release.context("missing release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn check_warns_if_bootstrap_expect_is_below_majority() -> Result<()> {
    const WARNING: &str = "warning: cluster.bootstrap_expect: two clusters can form";
    let fixture = fleet_expecting_three(6).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[0].config);
    let result = daemon.check().await?;
    assert!(result.code == 0 && result.output.contains(WARNING), "{result:#?}");
    daemon.replace("bootstrap_expect = 3", "bootstrap_expect = 4")?;
    let result = daemon.check().await?;
    assert!(result.code == 0 && !result.output.contains(WARNING), "{result:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn host_of_another_cluster_is_reported_with_hint() -> Result<()> {
    let mut fixture = TestFleet::new(2).await?;
    let daemon = AgentCommand::new(fixture.agent_program(), &fixture.fleet.agents[1].config);
    daemon.replace("name = \"demo\"", "name = \"other\"")?;
    fixture.fleet.start_all()?;
    let address = fixture.fleet.agents[0].address;
    let expected = [
        "refuses: this agent is configured for cluster other,",
        "list the hosts of only one cluster in inventory.tags",
    ];
    let reported = poll_until("an agent reports the cluster name mismatch", async || {
        let response = client(address).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        let status = response.err()?;
        expected.iter().all(|text| status.message().contains(text)).then_some(())
    });
    reported.await
}
