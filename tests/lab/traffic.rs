//! Sends requests during a scenario, and checks the results. Half use fakeaws' data plane, and half use HAProxy.

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use demo::load::{Load, LoadOptions, Totals};

use crate::{
    fleet::{Lab, WEB},
    haproxy::Haproxy,
};

/// How long the load runs before and after the operation under test.
const MARGIN: Duration = Duration::from_millis(500);

/// The pause after each request, which leaves most of the CPU to the fleet.
const THINK_TIME: Duration = Duration::from_millis(25);

/// The maximum age of a connection through an NLB, which does not notify clients when their host leaves.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(1);

/// A running load.
pub(crate) struct Traffic {
    service: &'static str,
    by_fakeaws: Load,
    by_haproxy: Load,
    haproxy: Haproxy,
    calls: BTreeMap<String, u64>,
}

/// The results of a load.
pub(crate) struct TrafficReport {
    /// Through fakeaws' data plane.
    pub(crate) by_fakeaws: Totals,
    /// Through HAProxy.
    pub(crate) by_haproxy: Totals,
    /// The fewest hosts that were in service, as the balancer itself noted at each change.
    pub(crate) min_in_service: usize,
    /// Requests that the data plane saw fail.
    pub(crate) balancer_failures: u64,
}

impl Traffic {
    /// Starts a load on the first service.
    pub(crate) async fn start(lab: &Lab) -> Result<Self> {
        Self::start_on(lab, WEB).await
    }

    /// Starts a load on this service.
    pub(crate) async fn start_on(lab: &Lab, service: &'static str) -> Result<Self> {
        let haproxy = Haproxy::start(lab.cloud.clone(), service, lab.lag).await?;
        lab.cloud.reset(service).await.context("reset the counters")?;
        let calls = calls(lab).await?;
        let front = *lab.fronts.get(service).with_context(|| format!("{service} has no balancer"))?;
        let by_fakeaws = load(lab, front);
        let by_haproxy = load(lab, haproxy.front);
        tokio::time::sleep(MARGIN).await;
        Ok(Self { service, by_fakeaws, by_haproxy, haproxy, calls })
    }

    /// How many requests have failed so far.
    pub(crate) fn failed(&self) -> u64 {
        self.by_fakeaws.snapshot().failed + self.by_haproxy.snapshot().failed
    }

    /// Like [`Self::stop`], but checks that no request failed and at least `floor` hosts were always in service.
    pub(crate) async fn verify(self, lab: &Lab, name: &str, floor: usize, took: Duration) -> Result<()> {
        let TrafficReport { by_fakeaws, by_haproxy, min_in_service, balancer_failures } =
            self.stop(lab, name, took).await?;
        for (balancer, totals) in [("fakeaws", &by_fakeaws), ("HAProxy", &by_haproxy)] {
            ensure!(totals.failed == 0, "requests by {balancer} failed: {:?}", totals.reasons);
            let kinds = [totals.long_requests, totals.uploads];
            ensure!(kinds.iter().all(|kind| *kind > 0), "not every kind of request was sent by {balancer}");
        }
        ensure!(balancer_failures == 0, "the balancer saw {balancer_failures} failures");
        ensure!(min_in_service >= floor, "{min_in_service} hosts were in service, expected at least {floor}");
        Ok(())
    }

    /// Stops the load, and prints figures.
    pub(crate) async fn stop(self, lab: &Lab, name: &str, took: Duration) -> Result<TrafficReport> {
        tokio::time::sleep(MARGIN).await;
        let (by_fakeaws, by_haproxy) = tokio::join!(self.by_fakeaws.stop(), self.by_haproxy.stop());
        drop(self.haproxy);
        let counters = lab.cloud.counters(self.service).await.context("read the counters")?;
        let samples = lab.cloud.samples(self.service).await.context("read the samples")?;
        let min_in_service = samples.iter().map(|sample| sample.healthy).min().unwrap_or_default() as usize;
        let sum = |of: fn(&Totals) -> u64| of(&by_fakeaws) + of(&by_haproxy);
        let mut calls = calls(lab).await?;
        for (action, count) in &mut calls {
            *count = count.saturating_sub(self.calls.get(action).copied().unwrap_or_default());
        }
        calls.retain(|_, count| *count > 0);
        // These use no API quota, and grow with a rollout's duration, because hosts poll every 2 s.
        let metadata: u64 =
            calls.extract_if(.., |action, _| action.starts_with("imds:")).map(|(_, count)| count).sum();
        let by_action: Vec<_> = calls.iter().map(|(action, count)| format!("{count} {action}")).collect();
        println!(
            "figures: {name}: {} hosts, {:.1} s, {} requests ({} by HAProxy; {} long, {} uploads), {} failed, {min_in_service} hosts in service at \
             the least, {} calls of AWS ({}), {metadata} of the metadata service",
            lab.hosts.len(),
            took.as_secs_f64(),
            sum(|totals| totals.requests),
            by_haproxy.requests,
            sum(|totals| totals.long_requests),
            sum(|totals| totals.uploads),
            sum(|totals| totals.failed),
            calls.values().sum::<u64>(),
            by_action.join(", "),
        );
        Ok(TrafficReport { by_fakeaws, by_haproxy, min_in_service, balancer_failures: counters.failed() })
    }
}

/// Short requests, plus long requests and uploads that last almost a whole drain, on keep-alive connections.
fn load(lab: &Lab, front: SocketAddr) -> Load {
    let options =
        LoadOptions { short_workers: 4, long_workers: 6, think: THINK_TIME, ..LoadOptions::new(front) };
    Load::start(LoadOptions {
        long_ms: lab.long_ms.clone(),
        keep: lab.lag.map(|_| MAX_CONNECTION_AGE),
        ..options
    })
}

/// The hosts' API calls so far, by action.
async fn calls(lab: &Lab) -> Result<BTreeMap<String, u64>> {
    let calls = lab.cloud.calls().await.context("read the calls")?;
    let mut by_action = BTreeMap::new();
    for call in calls {
        *by_action.entry(call.action).or_default() += call.calls;
    }
    Ok(by_action)
}
