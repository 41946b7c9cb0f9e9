//! How a cluster forms, and what is said while it does not.

use std::time::Duration;

use anyhow::{Context, Result};
use api::v1;
use demo::releases::Recipe;
use tests::{OneDaemon, Stage, client, web, within};

/// Half a minute is what a host that does not answer is waited for.
const LATE: Duration = Duration::from_secs(90);

/// A fleet whose agents expect three hosts; none is started.
async fn expecting_three(hosts: usize) -> Result<Stage> {
    let stage = Stage::set(hosts).await?;
    for agent in &stage.fleet.agents {
        let daemon = OneDaemon::new(stage.agent_program(), &agent.config);
        daemon.replace(&format!("bootstrap_expect = {hosts}"), "bootstrap_expect = 3")?;
    }
    Ok(stage)
}

fn has(hosts: usize) -> impl Fn(&v1::StatusResponse) -> bool {
    move |status| web(status).is_some_and(|web| web.hosts.len() == hosts)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "stress test"]
async fn four_of_five_listed_hosts_form_and_serve_and_the_fifth_joins_when_it_starts() -> Result<()> {
    let mut stage = expecting_three(5).await?;
    // Too few to form a cluster while they are asked.
    for number in [0, 4] {
        stage.fleet.start(number)?;
    }
    let asked = stage.fleet.agents[4].address;
    let missing = stage.fleet.agents[2].address;
    let told = [
        format!("h3 at {missing} refuses the connection: its agent is not running, or listens elsewhere"),
        "2 of 5 listed hosts answer: h1, h5".to_owned(),
    ];
    let said = within("one agent says who answers and who does not", async || {
        let shown = client(asked).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        let status = shown.err()?;
        told.iter().all(|told| status.message().contains(told)).then_some(())
    });
    said.await?;
    for number in [1, 3] {
        stage.fleet.start(number)?;
    }

    stage.fleet.wait_for("four hosts have enrolled", LATE, has(4)).await?;
    let first = stage.serve(&Recipe::good("release-1")).await?;
    stage.fleet.start(2)?;
    stage.fleet.wait_for("the fifth has enrolled", LATE, has(5)).await?;
    stage.all_on(&first.release.context("a release")?.id).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_check_warns_of_expecting_half_of_a_fleet_that_is_listed() -> Result<()> {
    const WARNING: &str = "warning: cluster.bootstrap_expect: two clusters can form";
    let stage = expecting_three(6).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[0].config);
    let ended = daemon.checks().await?;
    assert!(ended.code == 0 && ended.said.contains(WARNING), "{ended:#?}");
    daemon.replace("bootstrap_expect = 3", "bootstrap_expect = 4")?;
    let ended = daemon.checks().await?;
    assert!(ended.code == 0 && !ended.said.contains(WARNING), "{ended:#?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_host_of_another_cluster_that_is_listed_too_is_named_with_the_way_out() -> Result<()> {
    let mut stage = Stage::set(2).await?;
    let daemon = OneDaemon::new(stage.agent_program(), &stage.fleet.agents[1].config);
    daemon.replace("name = \"demo\"", "name = \"other\"")?;
    stage.fleet.start_all()?;
    let asked = stage.fleet.agents[0].address;
    let told = [
        "refuses: this agent is configured for cluster other,",
        "list the hosts of only one cluster in inventory.tags",
    ];
    let said = within("one agent says that the other is not of its cluster", async || {
        let shown = client(asked).await.ok()?.cluster_show(v1::ClusterShowRequest {}).await;
        let status = shown.err()?;
        told.iter().all(|told| status.message().contains(told)).then_some(())
    });
    said.await
}
