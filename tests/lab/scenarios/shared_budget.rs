//! AWS rate-limits the whole account, and another tool uses up the quota.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use fakeaws::{GroupOptions, Settings};
use http_body_util::Full;
use hyper::{Request, body::Bytes};
use localbalancer::http::send;
use tokio::{task::AbortHandle, time::sleep};

use super::{POLICY, push_expecting, run_unbooted, service};
use crate::{
    fleet::{Lab, WEB},
    layout::{Layout, SERVICE_PORT, ServiceConfig, instance_target_group},
    traffic::Traffic,
};

/// The other tool's access key.
const TOOL: &str = "AKIDTERRAFORM";
/// The request that it repeats.
const REQUEST_BODY: &str = "Action=DescribeLoadBalancers&Version=2015-12-01";
/// Its pause after being throttled. Other callers can use the quota that refills meanwhile.
const PAUSE: Duration = Duration::from_millis(100);

/// Another API client in the account. It stops on drop.
struct Tool(AbortHandle);

impl Tool {
    /// Starts the tool, and waits until it is throttled.
    async fn start(lab: &Lab) -> Result<Self> {
        let api = lab.api_url().trim_start_matches("http://").to_owned();
        let tool = Self(tokio::spawn(call_repeatedly(api)).abort_handle());
        lab.wait("the other tool to be throttled", async |lab: &Lab| {
            Ok(CallCounts::count(lab, |caller| caller == TOOL).await?.throttled > 0)
        })
        .await?;
        Ok(tool)
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn call_repeatedly(api: String) {
    let region = Settings::default().region;
    let scope = format!(
        "AWS4-HMAC-SHA256 Credential={TOOL}/20260101/{region}/elasticloadbalancing/aws4_request"
    );
    loop {
        let request = Request::post("/").header("host", &api).header("authorization", &scope);
        let request = request
            .body(Full::new(Bytes::from(REQUEST_BODY)))
            .expect("the request should be valid");
        let accepted =
            send(&api, request).await.is_ok_and(|reply| reply.response.status().is_success());
        if !accepted {
            sleep(PAUSE).await;
        }
    }
}

/// Calls of the API for load balancers.
#[derive(Debug, Clone, Copy)]
struct CallCounts {
    accepted: u64,
    throttled: u64,
}

impl CallCounts {
    async fn count(lab: &Lab, matches_caller: fn(&str) -> bool) -> Result<Self> {
        let calls = lab.cloud.calls().await.context("read the calls")?;
        let calls = calls.iter().filter(|call| call.action.starts_with("elasticloadbalancing:"));
        let calls = calls.filter(|call| matches_caller(&call.caller));
        let (all, throttled) = calls
            .fold((0, 0), |(all, throttled), call| (all + call.calls, throttled + call.throttled));
        Ok(Self { accepted: all - throttled, throttled })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_api_quota_fails_no_request() -> Result<()> {
    let group =
        GroupOptions { deregistration_delay: Duration::from_secs(2), ..instance_target_group() };
    let services = vec![ServiceConfig::balanced(WEB, SERVICE_PORT, group)];
    let layout = Layout { hosts: 3, services, long_ms: 300..=1_500, ..Layout::default() };
    run_unbooted(layout, async |lab: &mut Lab| {
        lab.form_cluster().await?;
        let first = lab.release(&Recipe::good("release-1"))?;
        push_expecting(lab, &first, POLICY, 0).await?;
        // The control: without the other tool, no call is throttled.
        let baseline = CallCounts::count(lab, |caller| caller != TOOL).await?;
        ensure!(
            baseline.throttled == 0,
            "hosts were throttled without another caller: {baseline:?}"
        );

        let traffic = Traffic::start(lab).await?;
        let _tool = Tool::start(lab).await?;
        lab.cloud.reset_calls().await.context("reset the call counters")?;
        let second = lab.release(&Recipe::good("release-2"))?;
        let began = Instant::now();
        push_expecting(lab, &second, POLICY, 0).await?;
        let took = began.elapsed();
        let hosts = CallCounts::count(lab, |caller| caller != TOOL).await?;
        let tool = CallCounts::count(lab, |caller| caller == TOOL).await?;
        println!("figures: shared budget: {hosts:?} of the hosts, {tool:?} of another tool");
        ensure!(hosts.accepted < tool.accepted, "the other tool did not use most of the quota");
        ensure!(hosts.throttled > 0, "no call of a host was throttled");
        let status = lab.status().await?;
        let quarantine = &service(&status, WEB)?["quarantine"];
        ensure!(quarantine.as_array().is_some_and(Vec::is_empty), "in quarantine: {quarantine}");
        traffic.assert_no_outage(lab, "shared budget", lab.hosts.len() - 1, took).await
    })
    .await
}
