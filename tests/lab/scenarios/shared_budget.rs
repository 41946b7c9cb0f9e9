//! AWS counts the calls of a whole account, and another tool in it makes as many as it is let.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use demo::releases::Recipe;
use fakeaws::{GroupOptions, Settings};
use http_body_util::Full;
use hyper::{Request, body::Bytes};
use localbalancer::http::send;
use tokio::{task::AbortHandle, time::sleep};

use super::{POLICY, expect, play_from_nothing, service};
use crate::{
    fleet::{Lab, WEB},
    layout::{Declared, Layout, SERVICE, instances},
    traffic::Traffic,
};

/// The other tool's access key.
const TOOL: &str = "AKIDTERRAFORM";
/// What it asks for, again and again.
const QUESTION: &str = "Action=DescribeLoadBalancers&Version=2015-12-01";
/// Its pause after it was throttled: it leaves to others what is saved meanwhile.
const PAUSE: Duration = Duration::from_millis(100);

/// Another tool of the account. Dropping it ends it.
struct Tool(AbortHandle);

impl Tool {
    /// Starts it, and waits until it has used up what was saved.
    async fn start(lab: &Lab) -> Result<Self> {
        let api = lab.api().trim_start_matches("http://").to_owned();
        let tool = Self(tokio::spawn(calls_on(api)).abort_handle());
        lab.wait("the other tool to be throttled", async |lab: &Lab| {
            Ok(Calls::of(lab, |caller| caller == TOOL).await?.throttled > 0)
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

async fn calls_on(api: String) {
    let region = Settings::default().region;
    let scope =
        format!("AWS4-HMAC-SHA256 Credential={TOOL}/20260101/{region}/elasticloadbalancing/aws4_request");
    loop {
        let request = Request::post("/").header("host", &api).header("authorization", &scope);
        let request = request.body(Full::new(Bytes::from(QUESTION))).expect("a request");
        let is_let = send(&api, request).await.is_ok_and(|answer| answer.response.status().is_success());
        if !is_let {
            sleep(PAUSE).await;
        }
    }
}

/// Calls of the API for load balancers.
#[derive(Debug, Clone, Copy)]
struct Calls {
    carried_out: u64,
    throttled: u64,
}

impl Calls {
    async fn of(lab: &Lab, is_wanted: fn(&str) -> bool) -> Result<Self> {
        let calls = lab.cloud.calls().await.context("read the calls")?;
        let calls = calls.iter().filter(|call| call.action.starts_with("elasticloadbalancing:"));
        let calls = calls.filter(|call| is_wanted(&call.caller));
        let (all, throttled) =
            calls.fold((0, 0), |(all, throttled), call| (all + call.calls, throttled + call.throttled));
        Ok(Self { carried_out: all - throttled, throttled })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn s11_an_account_whose_calls_another_tool_uses_up_costs_time_and_no_request() -> Result<()> {
    let group = GroupOptions { deregistration_delay: Duration::from_secs(2), ..instances() };
    let services = vec![Declared::behind(WEB, SERVICE, group)];
    let layout = Layout { hosts: 3, services, long_ms: 300..=1_500, ..Layout::default() };
    play_from_nothing(layout, async |lab: &mut Lab| {
        lab.form().await?;
        let first = lab.release(&Recipe::good("release-1"))?;
        expect(lab, &first, POLICY, 0).await?;
        // The control: it is the other tool that makes the difference.
        let alone = Calls::of(lab, |caller| caller != TOOL).await?;
        ensure!(alone.throttled == 0, "nobody else calls, and hosts were throttled: {alone:?}");

        let traffic = Traffic::start(lab).await?;
        let _tool = Tool::start(lab).await?;
        lab.cloud.reset_calls().await.context("count calls anew")?;
        let second = lab.release(&Recipe::good("release-2"))?;
        let began = Instant::now();
        expect(lab, &second, POLICY, 0).await?;
        let took = began.elapsed();
        let hosts = Calls::of(lab, |caller| caller != TOOL).await?;
        let tool = Calls::of(lab, |caller| caller == TOOL).await?;
        println!("figures: shared budget: {hosts:?} of the hosts, {tool:?} of another tool");
        ensure!(hosts.carried_out < tool.carried_out, "the other tool leaves most of it to the hosts");
        ensure!(hosts.throttled > 0, "no call of a host was throttled");
        let status = lab.status().await?;
        let quarantine = &service(&status, WEB)?["quarantine"];
        ensure!(quarantine.as_array().is_some_and(Vec::is_empty), "in quarantine: {quarantine}");
        traffic.end(lab, "shared budget", lab.hosts.len() - 1, took).await
    })
    .await
}
