//! Sends requests during a scenario, and checks the results. Half use fakeaws' data plane, and half
//! use HAProxy.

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

/// The maximum age of a connection through an NLB, which does not notify clients when their host
/// leaves.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(1);

/// A running load.
pub(crate) struct Traffic {
    service: &'static str,
    via_fakeaws: Load,
    via_haproxy: Load,
    haproxy: Haproxy,
    calls_at_start: BTreeMap<String, u64>,
}

/// The results of a load.
pub(crate) struct TrafficReport {
    /// Through fakeaws' data plane.
    pub(crate) via_fakeaws: Totals,
    /// Through HAProxy.
    pub(crate) via_haproxy: Totals,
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
        let calls_at_start = api_calls(lab).await?;
        let front =
            *lab.frontends.get(service).with_context(|| format!("{service} has no balancer"))?;
        let via_fakeaws = start_load(lab, front);
        let via_haproxy = start_load(lab, haproxy.frontend);
        tokio::time::sleep(MARGIN).await;
        Ok(Self { service, via_fakeaws, via_haproxy, haproxy, calls_at_start })
    }

    /// How many requests have failed so far.
    pub(crate) fn failed(&self) -> u64 {
        self.via_fakeaws.snapshot().failed + self.via_haproxy.snapshot().failed
    }

    /// Like [`Self::stop`], but checks that no request failed and at least `min_hosts` hosts were
    /// always in service.
    pub(crate) async fn assert_no_outage(
        self,
        lab: &Lab,
        name: &str,
        min_hosts: usize,
        took: Duration,
    ) -> Result<()> {
        let TrafficReport { via_fakeaws, via_haproxy, min_in_service, balancer_failures } =
            self.stop(lab, name, took).await?;
        for (balancer, totals) in [("fakeaws", &via_fakeaws), ("HAProxy", &via_haproxy)] {
            ensure!(totals.failed == 0, "requests by {balancer} failed: {:?}", totals.reasons);
            let kinds = [totals.long_requests, totals.uploads];
            ensure!(
                kinds.iter().all(|kind| *kind > 0),
                "not every kind of request was sent by {balancer}"
            );
        }
        ensure!(balancer_failures == 0, "the balancer saw {balancer_failures} failures");
        ensure!(
            min_in_service >= min_hosts,
            "{min_in_service} hosts were in service, expected at least {min_hosts}"
        );
        Ok(())
    }

    /// Stops the load, and prints figures.
    pub(crate) async fn stop(self, lab: &Lab, name: &str, took: Duration) -> Result<TrafficReport> {
        tokio::time::sleep(MARGIN).await;
        let (via_fakeaws, via_haproxy) =
            tokio::join!(self.via_fakeaws.stop(), self.via_haproxy.stop());
        drop(self.haproxy);
        let counters = lab.cloud.counters(self.service).await.context("read the counters")?;
        let samples = lab.cloud.samples(self.service).await.context("read the samples")?;
        let min_in_service =
            samples.iter().map(|sample| sample.healthy).min().unwrap_or_default() as usize;
        let sum = |field: fn(&Totals) -> u64| field(&via_fakeaws) + field(&via_haproxy);
        let mut calls = api_calls(lab).await?;
        for (action, count) in &mut calls {
            *count =
                count.saturating_sub(self.calls_at_start.get(action).copied().unwrap_or_default());
        }
        calls.retain(|_, count| *count > 0);
        // Count metadata (IMDS) calls separately. They use no API quota, and their number grows
        // with a rollout's duration, because hosts poll every 2 s.
        let metadata: u64 = calls
            .extract_if(.., |action, _| action.starts_with("imds:"))
            .map(|(_, count)| count)
            .sum();
        let by_action: Vec<_> =
            calls.iter().map(|(action, count)| format!("{count} {action}")).collect();
        println!(
            "figures: {name}: {} hosts, {:.1} s, {} requests ({} by HAProxy; {} long, {} uploads), {} failed, {min_in_service} hosts in service at \
             the least, {} calls of AWS ({}), {metadata} of the metadata service",
            lab.hosts.len(),
            took.as_secs_f64(),
            sum(|totals| totals.requests),
            via_haproxy.requests,
            sum(|totals| totals.long_requests),
            sum(|totals| totals.uploads),
            sum(|totals| totals.failed),
            calls.values().sum::<u64>(),
            by_action.join(", "),
        );
        Ok(TrafficReport {
            via_fakeaws,
            via_haproxy,
            min_in_service,
            balancer_failures: counters.failed(),
        })
    }
}

/// Short requests, plus long requests and uploads that last almost a whole drain, on keep-alive
/// connections.
fn start_load(lab: &Lab, front: SocketAddr) -> Load {
    let options = LoadOptions {
        short_workers: 4,
        long_workers: 6,
        think_time: THINK_TIME,
        ..LoadOptions::new(front)
    };
    Load::start(LoadOptions {
        long_ms: lab.long_ms.clone(),
        max_connection_age: lab.lag.map(|_| MAX_CONNECTION_AGE),
        ..options
    })
}

/// The hosts' API calls so far, by action.
async fn api_calls(lab: &Lab) -> Result<BTreeMap<String, u64>> {
    let calls = lab.cloud.calls().await.context("read the calls")?;
    let mut by_action = BTreeMap::new();
    for call in calls {
        *by_action.entry(call.action).or_default() += call.calls;
    }
    Ok(by_action)
}
