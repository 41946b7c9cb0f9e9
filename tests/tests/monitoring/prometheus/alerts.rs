//! Alerts about real failures.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::releases::{Bad, Recipe};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tests::{Stage, done, enable_metrics, policy, service_pid, signal};

use super::server::{ELECTION_WINDOW, Prometheus};

/// Three healthy hosts without alerts. The service fails to start once the file `broken` exists.
async fn monitored() -> Result<(Stage, Prometheus)> {
    let mut stage = Stage::headless(3, "")?;
    let targets = enable_metrics(&stage)?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    let first = format!("[ ! -e '{}' ] || exit 3", stage.dir().join("broken").display());
    stage.serve(&Recipe { first, ..Recipe::good("release-1") }).await?;
    let prometheus = Prometheus::start(&stage, &targets).await?;
    prometheus.wait_for("deployinator_voters{state='answering'} == 3 unless on () ALERTS").await?;
    Ok((stage, prometheus))
}

/// Waits until the alert fires, and returns when it became active. Any interruption changes that time.
async fn firing_since(prometheus: &Prometheus, labels: &str) -> Result<Value> {
    let query = format!(
        "ALERTS_FOR_STATE and ignoring (alertstate) ALERTS{{alertstate='firing', cluster='demo', {labels}}}"
    );
    Ok(prometheus.wait_for(&query).await?["value"][1].take())
}

/// Kills the leader once the alerts fire, and checks that they continue. Returns its number.
async fn fire_through_a_change_of_leader(
    stage: &mut Stage,
    prometheus: &Prometheus,
    alerts: &[&str],
) -> Result<usize> {
    let mut before = Vec::new();
    for labels in alerts {
        before.push(firing_since(prometheus, labels).await?);
    }
    let leader = stage.leader().await?;
    stage.fleet.kill(leader)?;
    firing_since(prometheus, "alertname='DeployinatorHostsSilent'").await?;
    // From then on, the rules see only the new leader's samples.
    let old = format!("deployinator_leading{{host='{}'}}", stage.fleet.agents[leader].host);
    prometheus.wait_for(&format!("absent_over_time({old}{ELECTION_WINDOW} offset 2s)")).await?;
    for (labels, before) in alerts.iter().zip(before) {
        assert_eq!(firing_since(prometheus, labels).await?, before, "{labels} was interrupted");
    }
    Ok(leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_loop_fires_through_a_change_of_leader_and_a_lost_majority_fires_too() -> Result<()> {
    let (mut stage, prometheus) = monitored().await?;
    fs::write(stage.dir().join("broken"), "")?;
    for agent in &stage.fleet.agents {
        signal(Pid::from_raw(service_pid(agent)?.try_into()?).context("a pid")?, Signal::KILL)?;
    }
    prometheus.wait_for("min(deployinator_service_restarts_total) >= 4").await?;
    let alerts = [
        "alertname='DeployinatorCrashLoop', service='web', host='h1'",
        "alertname='DeployinatorServiceDown', service='web'",
    ];
    let killed = fire_through_a_change_of_leader(&mut stage, &prometheus, &alerts).await?;
    prometheus.wait_for("max(deployinator_service_healthy + deployinator_service_in_service) == 0").await?;

    prometheus.wait_for("absent(ALERTS{alertname='DeployinatorNoLeader'})").await?;
    stage.fleet.kill(stage.other_than(&[killed])?)?;
    firing_since(&prometheus, "alertname='DeployinatorNoLeader'").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_halted_rollout_fires_through_a_change_of_leader_until_it_is_aborted() -> Result<()> {
    let (mut stage, prometheus) = monitored().await?;
    let source = stage.release(&Recipe { bad: Some(Bad::Exit), ..Recipe::good("release-2") })?;
    stage.push(&source, v1::Policy { on_failure: v1::OnFailure::Pause.into(), ..policy() }).await?;
    prometheus.wait_for("deployinator_rollout_phase{phase='halted'}").await?;
    let alert = "alertname='DeployinatorNeedsPerson', service='web'";
    let killed = fire_through_a_change_of_leader(&mut stage, &prometheus, &[alert]).await?;

    stage.fleet.start(killed)?;
    done(&stage, &[stage.other_than(&[killed])?], "abort web").await?;
    prometheus.wait_for("deployinator_state{state='ok'} == 1 unless on () ALERTS").await?;
    let ends = "deployinator_rollout_end_timestamp_seconds";
    let completed_earlier = format!("{ends}{{outcome='completed'}} < on () {ends}{{outcome!='completed'}}");
    prometheus.wait_for(&completed_earlier).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_approval_warns_without_paging() -> Result<()> {
    let (stage, prometheus) = monitored().await?;
    stage.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    done(&stage, &[0], "restart web").await?;
    firing_since(&prometheus, "alertname='DeployinatorGateWaiting', service='web'").await?;
    assert_eq!(prometheus.query("ALERTS{severity='critical'}").await?.first(), None);
    Ok(())
}
