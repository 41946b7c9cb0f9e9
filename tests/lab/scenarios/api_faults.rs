//! The load balancer API fails in each step of a host's change. The rollout takes longer, but no
//! request fails.

use std::{
    collections::BTreeSet,
    env,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use api::v1::{HostPhase, StatusRequest};
use demo::releases::Recipe;
use fakeaws::{Credentials, Fault, FaultKind, GroupOptions, Settings};
use tokio::time::sleep;

use super::{run_with_layout, start_rollout_on, wait_for_release};
use crate::{
    fleet::{Lab, WEB, instance_id},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    traffic::Traffic,
};

/// With three slots, five hosts take two waves. The soak is long enough for polling to observe it.
/// The deadlines allow for several one-minute faults in one step.
const POLICY: &str = "max_unavailable = 3\ncanary = 2\nsoak = \"3s\"\n[deadlines]\nhealthy = \"10s\"\njoin = \"10m\"\ndrain = \"10m\"\n";
const SLOTS: usize = 3;
/// The steps of a change.
const STEPS: [&[HostPhase]; 4] = [
    &[HostPhase::Draining],
    &[HostPhase::Stopping, HostPhase::Starting, HostPhase::Probing],
    &[HostPhase::Joining],
    &[HostPhase::Soaking],
];
/// Short enough to observe brief steps.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// On a busy machine, polling can still miss a step. It is then tried again, in up to this many
/// rollouts.
const ROLLOUTS: usize = 3;

/// Hosts in the order observed, each with the steps in which a fault was injected.
type Coverage = Vec<(String, BTreeSet<usize>)>;

#[derive(Debug, Clone, Copy)]
enum Outage {
    /// All load balancer calls fail, in a different way for each host.
    PerHost([FaultKind; 5]),
    /// All instance credentials are expired, including new ones.
    Credentials,
}

impl Outage {
    /// Whether the outage affects all hosts at once, so that one injection for each step is enough.
    fn is_global(self) -> bool {
        matches!(self, Self::Credentials)
    }

    /// Starts the outage for a host. `host_index` is the number of hosts affected earlier.
    async fn start(
        self,
        lab: &Lab,
        host_index: usize,
        host: &str,
        duration: Duration,
    ) -> Result<()> {
        match self {
            Self::PerHost(kinds) => {
                let kind = kinds[host_index % kinds.len()];
                let fault =
                    Fault::new("elasticloadbalancing:*", kind).for_caller(host).lasting(duration);
                lab.cloud.add_fault(&fault).await.context("inject a fault")
            }
            Self::Credentials => lab
                .cloud
                .set_credentials(Credentials::Expired)
                .await
                .context("expire the credentials"),
        }
    }

    async fn end(self, lab: &Lab) -> Result<()> {
        match self {
            // These faults expire after their duration.
            Self::PerHost(_) => Ok(()),
            Self::Credentials => {
                lab.cloud.set_credentials(Credentials::Valid).await.context("renew the credentials")
            }
        }
    }
}

/// A fleet whose drains are short, and whose targets take a while to be in service, so that no step
/// is missed.
fn layout() -> Layout {
    let group =
        GroupOptions { deregistration_delay: Duration::from_secs(2), ..instance_target_group() };
    Layout {
        services: vec![ServiceConfig::balanced(WEB, SERVICE_PORT, group)],
        cloud: Settings { registration: Duration::from_secs(2), ..Settings::default() },
        long_ms: 300..=1_500,
        ..Layout::default()
    }
}

/// Runs rollouts until every step has had the outage.
async fn roll_out_during(name: &'static str, outage: Outage) -> Result<()> {
    let full = env::var_os("LAB_FULL").is_some();
    let duration = Duration::from_secs(if full { 60 } else { 5 });
    run_with_layout(layout(), async |lab: &mut Lab| {
        let traffic = Traffic::start(lab).await?;
        let began = Instant::now();
        let before = faulted_calls(lab, None).await?;
        let mut coverage = Coverage::new();
        for number in 1..=ROLLOUTS {
            let release = format!("{name}-{number}");
            start_rollout_on(
                lab,
                WEB,
                &Recipe { start_ms: 2_000, ..Recipe::good(&release) },
                POLICY,
            )
            .await?;
            inject_in_each_step(lab, &release, outage, duration, &mut coverage).await?;
            wait_for_release(lab, &release).await?;
            if coverage.iter().map(|(_, steps)| steps.len()).sum::<usize>()
                == lab.hosts.len() * STEPS.len()
            {
                break;
            }
            ensure!(
                number < ROLLOUTS,
                "{release} ended with only these steps covered: {coverage:?}"
            );
        }
        let affected = faulted_calls(lab, None).await? - before;
        println!("figures: {name}: {affected} calls hit a fault");
        ensure!(affected >= STEPS.len() as u64, "{name}: only {affected} calls hit a fault");
        // A global outage affects only the hosts that make a call during it.
        for host in lab.hosts.iter().filter(|_| !outage.is_global()) {
            let host_calls = faulted_calls(lab, Some(&instance_id(host.number))).await?;
            ensure!(host_calls > 0, "{name}: no call of h{} hit a fault", host.number);
        }
        traffic.assert_no_outage(lab, name, lab.hosts.len() - SLOTS, began.elapsed()).await
    })
    .await
}

/// Injects an outage in each step not yet covered. A global one starts when the first host reaches
/// the step.
async fn inject_in_each_step(
    lab: &Lab,
    name: &str,
    outage: Outage,
    duration: Duration,
    coverage: &mut Coverage,
) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(120) + 16 * duration;
    let mut agent = lab.client(0).await?;
    let mut outage_end = None;
    let mut finished = false;
    while !finished || outage_end.is_some() {
        ensure!(Instant::now() < deadline, "waited for the end of {name}; seen: {coverage:?}");
        if outage_end.is_some_and(|outage_end| outage_end < Instant::now()) {
            outage.end(lab).await?;
            outage_end = None;
        }
        let status =
            agent.status(StatusRequest::default()).await.context("ask an agent")?.into_inner();
        let web = status
            .services
            .iter()
            .find(|service| service.service == WEB)
            .context("missing service")?;
        for host in &web.hosts {
            let Some(change) = &host.change else { continue };
            let Some(step) = STEPS.iter().position(|step| step.contains(&change.phase())) else {
                continue;
            };
            let number =
                coverage.iter().position(|(known, _)| *known == host.host).unwrap_or_else(|| {
                    coverage.push((host.host.clone(), BTreeSet::new()));
                    coverage.len() - 1
                });
            let first = coverage.iter().all(|(_, steps)| !steps.contains(&step));
            if coverage[number].1.insert(step) && (first || !outage.is_global()) {
                outage.start(lab, number, &host.host, duration).await?;
                outage_end = Some(Instant::now() + duration);
            }
        }
        finished = web.completed.as_ref().is_some_and(|release| release.id.contains(name));
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The number of calls that hit a fault so far.
async fn faulted_calls(lab: &Lab, host: Option<&str>) -> Result<u64> {
    let calls = lab.cloud.calls().await.context("read the calls")?;
    let host_calls = calls.iter().filter(|call| host.is_none_or(|host| call.caller == host));
    Ok(host_calls.map(|call| call.faulted + call.expired).sum())
}

#[tokio::test(flavor = "multi_thread")]
async fn api_errors_and_delays_fail_no_request() -> Result<()> {
    let kinds = [
        FaultKind::Throttle,
        FaultKind::Error,
        FaultKind::Html,
        FaultKind::Slow { ms: 4_000 },
        FaultKind::Stale { ms: 3_000 },
    ];
    roll_out_during("api-fails", Outage::PerHost(kinds)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_api_responses_fail_no_request() -> Result<()> {
    let kinds = [
        FaultKind::LoseAnswer,
        FaultKind::CutAnswer,
        FaultKind::Drop,
        FaultKind::Unavailable,
        FaultKind::Expired,
    ];
    roll_out_during("answers-lost", Outage::PerHost(kinds)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn expired_credentials_fail_no_request() -> Result<()> {
    roll_out_during("credentials-expired", Outage::Credentials).await
}
