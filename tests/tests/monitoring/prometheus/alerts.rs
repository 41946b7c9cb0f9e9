//! Alerts about real failures.

use std::fs;

use anyhow::{Context, Result};
use api::v1;
use demo::releases::{Defect, Recipe};
use rustix::process::{Pid, Signal};
use serde_json::Value;
use tests::{TestFleet, enable_metrics, policy, run_ok, service_pid, signal};

use super::server::{ELECTION_WINDOW, Prometheus};

/// Three healthy hosts without alerts. The service fails to start once the file `broken` exists.
async fn monitored_fleet() -> Result<(TestFleet, Prometheus)> {
    let mut fixture = TestFleet::headless(3, "")?;
    let targets = enable_metrics(&fixture)?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    let prelude = format!("[ ! -e '{}' ] || exit 3", fixture.dir().join("broken").display());
    fixture.serve(&Recipe { prelude, ..Recipe::good("release-1") }).await?;
    let prometheus = Prometheus::start(&fixture, &targets).await?;
    prometheus.wait_for("deployinator_voters{state='answering'} == 3 unless on () ALERTS").await?;
    Ok((fixture, prometheus))
}

/// Waits until the alert fires, and returns when it became active. Any interruption changes that
/// time.
async fn firing_since(prometheus: &Prometheus, labels: &str) -> Result<Value> {
    let query = format!(
        "ALERTS_FOR_STATE and ignoring (alertstate) ALERTS{{alertstate='firing', cluster='demo', {labels}}}"
    );
    Ok(prometheus.wait_for(&query).await?["value"][1].take())
}

/// Kills the leader once the alerts fire, and checks that they keep firing. Returns the killed
/// host's index.
async fn assert_alerts_survive_failover(
    fixture: &mut TestFleet,
    prometheus: &Prometheus,
    alerts: &[&str],
) -> Result<usize> {
    let mut before = Vec::new();
    for labels in alerts {
        before.push(firing_since(prometheus, labels).await?);
    }
    let leader = fixture.leader().await?;
    fixture.fleet.kill(leader)?;
    firing_since(prometheus, "alertname='DeployinatorHostsSilent'").await?;
    // Wait until the old leader's samples have left the rules' time window, so that only the new
    // leader's count.
    let old = format!("deployinator_leading{{host='{}'}}", fixture.fleet.agents[leader].host);
    prometheus.wait_for(&format!("absent_over_time({old}{ELECTION_WINDOW} offset 2s)")).await?;
    for (labels, before) in alerts.iter().zip(before) {
        assert_eq!(firing_since(prometheus, labels).await?, before, "{labels} was interrupted");
    }
    Ok(leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn crash_loop_and_lost_majority_fire_alerts() -> Result<()> {
    let (mut fixture, prometheus) = monitored_fleet().await?;
    fs::write(fixture.dir().join("broken"), "")?;
    for agent in &fixture.fleet.agents {
        signal(
            Pid::from_raw(service_pid(agent)?.try_into()?).context("missing pid")?,
            Signal::KILL,
        )?;
    }
    prometheus.wait_for("min(deployinator_service_restarts_total) >= 4").await?;
    let alerts = [
        "alertname='DeployinatorCrashLoop', service='web', host='h1'",
        "alertname='DeployinatorServiceDown', service='web'",
    ];
    let killed = assert_alerts_survive_failover(&mut fixture, &prometheus, &alerts).await?;
    prometheus
        .wait_for("max(deployinator_service_healthy + deployinator_service_in_service) == 0")
        .await?;

    prometheus.wait_for("absent(ALERTS{alertname='DeployinatorNoLeader'})").await?;
    fixture.fleet.kill(fixture.other_than(&[killed])?)?;
    firing_since(&prometheus, "alertname='DeployinatorNoLeader'").await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn halted_rollout_alert_lasts_until_abort() -> Result<()> {
    let (mut fixture, prometheus) = monitored_fleet().await?;
    let source =
        fixture.release(&Recipe { bad: Some(Defect::Exit), ..Recipe::good("release-2") })?;
    fixture
        .push(&source, v1::Policy { on_failure: v1::OnFailure::Pause.into(), ..policy() })
        .await?;
    prometheus.wait_for("deployinator_rollout_phase{phase='halted'}").await?;
    let alert = "alertname='DeployinatorNeedsPerson', service='web'";
    let killed = assert_alerts_survive_failover(&mut fixture, &prometheus, &[alert]).await?;

    fixture.fleet.start(killed)?;
    run_ok(&fixture, &[fixture.other_than(&[killed])?], "abort web").await?;
    prometheus.wait_for("deployinator_state{state='ok'} == 1 unless on () ALERTS").await?;
    let end_metric = "deployinator_rollout_end_timestamp_seconds";
    let completed_earlier =
        format!("{end_metric}{{outcome='completed'}} < on () {end_metric}{{outcome!='completed'}}");
    prometheus.wait_for(&completed_earlier).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_approval_warns_without_paging() -> Result<()> {
    let (fixture, prometheus) = monitored_fleet().await?;
    fixture.set_policy("[[gate]]\nname = 'review'\napprovals = 1").await?;
    run_ok(&fixture, &[0], "restart web").await?;
    firing_since(&prometheus, "alertname='DeployinatorGateWaiting', service='web'").await?;
    assert_eq!(prometheus.query("ALERTS{severity='critical'}").await?.first(), None);
    Ok(())
}
