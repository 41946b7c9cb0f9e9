//! Hosts lose power in each step of a change, one after the other, and boot again.

use std::{cell::RefCell, collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use api::v1::{HostPhase, StatusRequest, StatusResponse};
use demo::{programs::Programs, releases::Recipe};
use tokio::time::{Instant, sleep, timeout};

use super::{POLICY, run_scenario, start_rollout_on, wait_for_release};
use crate::{
    fleet::{Lab, WAIT_TIMEOUT, WEB, instance_id},
    traffic::Traffic,
};

/// In these steps, the host has no requests in flight and receives none.
const DRAINED_PHASES: [HostPhase; 3] =
    [HostPhase::Stopping, HostPhase::Starting, HostPhase::Probing];
/// In these steps, the host may have requests in flight.
const SERVING_PHASES: [HostPhase; 3] =
    [HostPhase::Draining, HostPhase::Joining, HostPhase::Soaking];
/// The maximum number of rollouts needed to observe every step, as some are short.
const ROLLOUTS: usize = 3;
/// The most requests that one power cut may fail: those of the 24 callers in flight, plus those
/// sent until two health checks, 100 ms apart, have failed. A balancer that keeps sending, or a
/// failure on another host, exceeds this.
const MAX_FAILED_REQUESTS: u64 = 60;
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// A host, and the step that it is in.
type HostStep = (usize, HostPhase);

/// Reads a fresh status over gRPC. The CLI would be too slow for short steps.
async fn status(lab: &Lab) -> Result<StatusResponse> {
    for host in (0..lab.hosts.len()).filter(|host| lab.hosts[*host].is_on()) {
        let call = async {
            let mut client = lab.client(host).await?;
            anyhow::Ok(
                client.status(StatusRequest { service: None, brief: false }).await?.into_inner(),
            )
        };
        if let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, call).await
            && !status.stale
        {
            return Ok(status);
        }
    }
    anyhow::bail!("no agent returned a fresh status")
}

/// Waits for a host in one of these steps, or returns `None` if the rollout ends first. Hosts in
/// `rebooted` are skipped unless they are soaking: there are more steps than hosts, so one host
/// must lose power twice.
async fn wait_for_next_step(
    lab: &Lab,
    steps: &BTreeSet<HostPhase>,
    rebooted: &[usize],
) -> Result<Option<HostStep>> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        let status = status(lab).await;
        ensure!(Instant::now() < deadline, "waited for one of {steps:?}: {status:?}");
        if let Ok(status) = &status {
            let web = status
                .services
                .iter()
                .find(|service| service.service == WEB)
                .context("missing service")?;
            let step = |name: &str| {
                let change = web.hosts.iter().find(|host| host.host == name)?.change.as_ref()?;
                steps.contains(&change.phase()).then_some(change.phase())
            };
            let hosts = lab.hosts.iter().enumerate();
            let mut found = hosts
                .filter_map(|(host, machine)| Some((host, step(&instance_id(machine.number))?)));
            let found =
                found.find(|(host, step)| *step == HostPhase::Soaking || !rebooted.contains(host));
            if found.is_some() || web.active.is_none() {
                return Ok(found);
            }
        }
        sleep(Duration::from_millis(5)).await;
    }
}

/// Cuts a host's power, and returns how many requests failed until the balancer noticed. A drained
/// host's link is taken down first, so that it sends no TCP resets. A serving host does reset its
/// connections, so that its requests fail at once and can be counted.
async fn cut_power(lab: &mut Lab, host: usize, step: HostPhase, traffic: &Traffic) -> Result<u64> {
    let before = traffic.failed();
    if DRAINED_PHASES.contains(&step) {
        lab.net.set_link_down(lab.hosts[host].number, true)?;
    }
    lab.hosts[host].power_off();
    let name = instance_id(lab.hosts[host].number);
    lab.wait(&format!("the balancer sends nothing to {name}"), async |lab: &Lab| {
        let targets = lab.cloud.targets(WEB).await?;
        let serves = |state: &str| state == "healthy" || state == "initial";
        Ok(!targets.iter().any(|target| target.id == name && serves(&target.state)))
    })
    .await?;
    // Wait until the callers have seen all failures of requests that were in flight.
    let failed = RefCell::new(vec![traffic.failed()]);
    lab.wait("no more failures", async |_: &Lab| {
        sleep(Duration::from_millis(300)).await;
        failed.borrow_mut().push(traffic.failed());
        Ok(failed.borrow().iter().rev().take(3).collect::<BTreeSet<_>>().len() == 1)
    })
    .await?;
    Ok(traffic.failed() - before)
}

/// A release that starts and stops slowly, so that a test has time to cut power during those steps.
pub(super) fn slow_recipe(name: &str) -> Result<Recipe> {
    let service = Programs::find()?.service;
    let prelude = format!(
        "'{}' --start-ms 1500 & child=$!\ntrap 'sleep 1; kill $child; wait $child; exit 0' TERM\nwait $child\nexit 1",
        service.display()
    );
    Ok(Recipe { prelude, ..Recipe::good(name) })
}

#[tokio::test(flavor = "multi_thread")]
async fn host_finishes_its_change_after_power_loss_in_any_step() -> Result<()> {
    run_scenario(async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let mut steps: BTreeSet<HostPhase> = SERVING_PHASES.into_iter().chain(DRAINED_PHASES).collect();
        let mut expected_failures = 0;
        for round in 1..=ROLLOUTS {
            let name = format!("power-{round}");
            start_rollout_on(lab, WEB, &slow_recipe(&name)?, POLICY).await?;
            let mut rebooted = Vec::new();
            while let Some((host, step)) = wait_for_next_step(lab, &steps, &rebooted).await? {
                let lost = cut_power(lab, host, step, &traffic).await?;
                eprintln!("h{} lost its power while {step:?}: {lost} requests", lab.hosts[host].number);
                ensure!(lost == 0 || SERVING_PHASES.contains(&step), "{lost} requests failed while {step:?}");
                ensure!(
                    lost <= MAX_FAILED_REQUESTS,
                    "{lost} requests failed while {step:?}: more than one host's power cut can explain"
                );
                expected_failures += lost;
                lab.net.set_link_down(lab.hosts[host].number, false)?;
                lab.boot(host)?;
                rebooted.push(host);
                steps.remove(&step);
            }
            wait_for_release(lab, &name).await?;
            if steps.is_empty() {
                break;
            }
        }
        ensure!(steps.is_empty(), "no host was observed in {steps:?}");
        let report = traffic.stop(lab, "power lost in each step", began.elapsed()).await?;
        let failed = report.via_fakeaws.failed + report.via_haproxy.failed;
        let reasons = (&report.via_fakeaws.reasons, &report.via_haproxy.reasons);
        ensure!(
            failed == expected_failures,
            "{failed} requests failed, {expected_failures} of them on hosts that lost their power: {reasons:?}"
        );
        ensure!(report.min_in_service >= lab.hosts.len() - 1, "{} hosts were in service", report.min_in_service);
        Ok(())
    })
    .await
}
