//! Blue-green updates on a single host, while its agent and keepers are killed and its power is
//! cut.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Result, ensure};
use demo::{
    fleet::BESIDE_PORT,
    releases::{Defect, Recipe},
};
use fakeaws::{BalancerKind, GroupOptions};
use model::host::{ChangeStep, Ledger, Retirement, Stored};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{
    power_loss::slow_recipe, run_ok, run_with_layout, scale_in, service, start_rollout_on,
    wait_for_release,
};
use crate::{
    fleet::{Lab, WAIT_TIMEOUT, WEB, instance_id},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    machine::kill,
    traffic::Traffic,
};

const POLICY: &str = "soak = \"3s\"\n[deadlines]\nhealthy = \"10s\"\n";

/// The step of the host's change, and the retirement step of the release on the other port.
type State = (Option<ChangeStep>, Option<Retirement>);

/// The states in which power is cut. A service's first blue-green update is a trial, which one
/// setback would halt. The trial is over once the old release drains, so that state comes first.
const POWER_CUT_STATES: [State; 8] = [
    (None, Some(Retirement::Draining)),
    (Some(ChangeStep::Starting), Some(Retirement::Serving)),
    (Some(ChangeStep::Probing), Some(Retirement::Serving)),
    (Some(ChangeStep::Joining), Some(Retirement::Serving)),
    (Some(ChangeStep::Soaking), Some(Retirement::Serving)),
    (Some(ChangeStep::Soaking), Some(Retirement::Leaving)),
    (Some(ChangeStep::Soaking), Some(Retirement::Draining)),
    (None, Some(Retirement::Stopping)),
];

fn group() -> GroupOptions {
    GroupOptions { deregistration_delay: Duration::from_secs(6), ..instance_target_group() }
}

fn layout(kind: BalancerKind) -> Layout {
    let web = ServiceConfig {
        extra_config: format!("beside = {BESIDE_PORT}\n"),
        ..ServiceConfig::balanced(WEB, SERVICE_PORT, group())
    };
    let lag = (kind == BalancerKind::Network).then_some(Duration::from_secs(10));
    Layout { hosts: 1, services: vec![web], kind, lag, long_ms: 500..=2_500, ..Layout::default() }
}

fn ledger(lab: &Lab) -> Result<Ledger> {
    let file = lab.hosts[0].socket().with_file_name("services/web/ledger.json");
    Ok(serde_json::from_slice::<Stored>(&fs::read(file)?)?.into())
}

/// Waits for a matching state by polling the ledger file, which records each state before the host
/// acts on it and is readable while the agent is dead.
async fn wait_for_state(lab: &Lab, predicate: impl Fn(State) -> bool) -> Result<State> {
    let began = Instant::now();
    loop {
        let ledger = ledger(lab)?;
        let state = (
            ledger.change.as_ref().and_then(|change| change.phase.step()),
            ledger.other().map(|it| it.step),
        );
        if predicate(state) {
            return Ok(state);
        }
        ensure!(began.elapsed() < 2 * WAIT_TIMEOUT, "the host stays at {state:?}");
        sleep(Duration::from_millis(if state.0.is_some() { 3 } else { 30 })).await;
    }
}

/// Waits until one release runs, behind one target.
async fn wait_until_settled(lab: &Lab, release: &str) -> Result<()> {
    wait_for_release(lab, release).await?;
    wait_for_state(lab, |state| state == (None, None)).await?;
    // Right after a boot, the fleet and the ledger still show the state from before the power cut.
    lab.wait("one process behind one healthy target", async |lab: &Lab| {
        let targets = lab.cloud.targets(WEB).await?;
        let processes = lab.hosts[0].pids_of("--start-ms")?;
        let states = targets.iter().map(|target| &*target.state);
        let registered = states.filter(|state| !["draining", "unused"].contains(state));
        ensure!(
            registered.eq(["healthy"]) && processes.len() == 1,
            "{processes:?} behind {targets:?}"
        );
        ensure!(!ledger(lab)?.returning, "the host is still returning to service");
        Ok(true)
    })
    .await?;
    wait_for_release(lab, release).await
}

/// Kills the agent and the keepers once in each observed state, until the change has ended and only
/// one release runs.
async fn kill_in_each_state(lab: &mut Lab) -> Result<BTreeSet<State>> {
    let mut killed_in = BTreeSet::new();
    loop {
        let state = wait_for_state(lab, |state| {
            !killed_in.contains(&state) && (state.1.is_some() || !killed_in.is_empty())
        })
        .await?;
        if state == (None, None) {
            eprintln!("killed in {killed_in:?}");
            return Ok(killed_in);
        }
        lab.wait("the agent's process", async |lab: &Lab| {
            lab.hosts[0].signal_agent(Signal::CONT).map(|()| true)
        })
        .await?;
        lab.hosts[0].kill_agent()?;
        for keeper in lab.hosts[0].pids_of("keeper --dir")? {
            // A keeper that the agent was just starting may already have exited.
            let _ = kill(keeper, Signal::KILL);
        }
        lab.start_agent(0)?;
        killed_in.insert(state);
    }
}

/// Aborts a release that soaks while the old one drains, so that the old target has to join again.
async fn abort_during_drain(lab: &Lab, release: &str) -> Result<()> {
    start_rollout_on(lab, WEB, &Recipe::good(release), "soak = \"1h\"\n").await?;
    wait_for_state(lab, |(_, other)| other >= Some(Retirement::Draining)).await?;
    run_ok(lab, &["abort", "--service", WEB]).await?;
    wait_for_state(lab, |(step, other)| {
        step != Some(ChangeStep::Soaking) || other < Some(Retirement::Draining)
    })
    .await?;
    // The old release soaks after the revert too, so replace the one-hour soak with a short one.
    run_ok(lab, &["policy", "set", &lab.policy(POLICY)?.display().to_string(), "--service", WEB])
        .await
}

async fn assert_single_host_survives_crashes(kind: BalancerKind) -> Result<()> {
    run_with_layout(layout(kind), async |lab: &mut Lab| {
        let mut live_release = String::new();
        for (number, state) in POWER_CUT_STATES.into_iter().enumerate() {
            live_release = format!("power-{number}");
            start_rollout_on(lab, WEB, &slow_recipe(&live_release)?, POLICY).await?;
            wait_for_state(lab, |(_, other)| other.is_some()).await?;
            // Polling may miss a short state on a busy machine. Power is then cut in a later state.
            let progress = |(step, other): State| (step.is_none(), step, other.is_none(), other);
            let cut_state =
                wait_for_state(lab, |current| progress(state) <= progress(current)).await?;
            eprintln!("power lost in {cut_state:?}");
            lab.hosts[0].power_off();
            lab.boot(0)?;
            wait_until_settled(lab, &live_release).await?;
        }
        abort_during_drain(lab, "back-without-power").await?;
        lab.hosts[0].power_off();
        lab.boot(0)?;
        wait_until_settled(lab, &live_release).await?;

        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let old = lab.hosts[0].pids_of("--start-ms")?;
        abort_during_drain(lab, "back").await?;
        kill_in_each_state(lab).await?;
        wait_until_settled(lab, &live_release).await?;
        ensure!(lab.hosts[0].pids_of("--start-ms")? == old, "the old release was restarted");
        start_rollout_on(
            lab,
            WEB,
            &Recipe { bad: Some(Defect::Health), ..Recipe::good("bad") },
            POLICY,
        )
        .await?;
        kill_in_each_state(lab).await?;
        wait_until_settled(lab, &live_release).await?;
        ensure!(
            service(&lab.status().await?, WEB)?["quarantine"][0].is_object(),
            "the bad release is not quarantined"
        );
        start_rollout_on(lab, WEB, &slow_recipe("good")?, POLICY).await?;
        let killed_in = kill_in_each_state(lab).await?;
        ensure!(killed_in.len() >= 4, "killed only in {killed_in:?}");
        wait_until_settled(lab, "good").await?;
        traffic.assert_no_outage(lab, &format!("one host, {kind:?}"), 1, began.elapsed()).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn single_host_behind_alb_survives_crashes() -> Result<()> {
    assert_single_host_survives_crashes(BalancerKind::Application).await
}

#[tokio::test(flavor = "multi_thread")]
async fn single_host_behind_nlb_survives_crashes() -> Result<()> {
    assert_single_host_survives_crashes(BalancerKind::Network).await
}

#[tokio::test(flavor = "multi_thread")]
async fn second_port_needs_health_check_and_drains_on_scale_in() -> Result<()> {
    run_with_layout(layout(BalancerKind::Application), async |lab: &mut Lab| {
        lab.cloud
            .put_group(WEB, &GroupOptions { health_port: Some(SERVICE_PORT), ..group() })
            .await?;
        start_rollout_on(lab, WEB, &Recipe::good("second"), POLICY).await?;
        lab.wait("a hold", async |lab: &Lab| {
            Ok(lab.status().await?.to_string().contains("traffic-port"))
        })
        .await?;
        lab.cloud.put_group(WEB, &group()).await?;
        wait_until_settled(lab, "second").await?;

        scale_in::make_group(lab).await?;
        scale_in::add_to_group(lab, 0).await?;
        let never_healthy = Recipe { bad: Some(Defect::Health), ..Recipe::good("never") };
        start_rollout_on(lab, WEB, &never_healthy, "[deadlines]\nhealthy = \"1h\"\n").await?;
        wait_for_state(lab, |(step, _)| step == Some(ChangeStep::Probing)).await?;
        lab.cloud.scale_in(&instance_id(lab.hosts[0].number)).await?;
        lab.wait("the drain of the second port", async |lab: &Lab| {
            let targets = lab.cloud.targets(WEB).await?;
            let all_running =
                lab.cloud.instances().await?.iter().all(|instance| instance.state == "running");
            Ok(all_running
                && targets
                    .iter()
                    .any(|target| target.port == BESIDE_PORT && target.state == "draining"))
        })
        .await
    })
    .await
}
