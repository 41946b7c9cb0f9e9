//! The agent remembers target attributes that deregistration discards.

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase};
use bytes::Bytes;
use demo::{
    cloud::{Cloud, fast_group_options},
    fleet::{SERVICE, SERVICE_PORT},
    releases::Recipe,
};
use fakeaws::{GroupOptions, TargetType};
use http_body_util::Full;
use hyper::Request;
use tests::{TestFleet, WAIT_TIMEOUT, policy};

use crate::host_in_phase;

/// Registers an address manually, as an operator does for hosts outside the group's VPC.
async fn register_by_hand(cloud: &Cloud, ip: &str) -> Result<()> {
    let account = cloud.account();
    let authority = account.api.trim_start_matches("http://");
    let form = format!(
        "Version=2015-12-01&Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id={ip}\
         &Targets.member.1.Port={SERVICE_PORT}&Targets.member.1.AvailabilityZone=all",
        account.group
    );
    let scope = "AWS4-HMAC-SHA256 Credential=AKIDHAND/20260101/eu-central-1/elasticloadbalancing/aws4_request";
    let request = Request::post("/").header("host", authority).header("authorization", scope);
    let request = request.body(Full::new(Bytes::from(form)))?;
    let answer = localbalancer::http::send(authority, request)
        .await
        .context("register the target manually")?;
    ensure!(answer.response.status() == 200, "{:?}", answer.response);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn restarted_agent_reregisters_with_the_same_zone() -> Result<()> {
    let ips = GroupOptions { target_type: TargetType::Ip, ..fast_group_options() };
    let cloud = Cloud::start(&ips).await?;
    let mut fixture = TestFleet::in_cloud(3, &cloud, "").await?;
    fixture.fleet.start_all()?;
    fixture.fleet.wait_until_formed().await?;
    fixture.serve(&Recipe::good("release-1")).await?;
    for agent in &fixture.fleet.agents {
        register_by_hand(&cloud, &agent.address.ip().to_string()).await?;
    }
    // From now on, registration requires a zone.
    cloud.control.put_group(SERVICE, &GroupOptions { outside: true, ..ips }).await?;
    let source = fixture.release(&Recipe { start_ms: 2_000, ..Recipe::good("release-2") })?;
    let push = fixture.push(&source, policy()).await?;
    let phase = HostPhase::Probing;
    let is_probing = |status: &v1::StatusResponse| host_in_phase(status, phase).is_some();
    let status = fixture.fleet.wait_for("a host probes", WAIT_TIMEOUT, is_probing).await?;
    let number = fixture.number(&host_in_phase(&status, phase).context("missing host")?)?;
    fixture.fleet.kill(number)?;
    fixture.fleet.start(number)?;
    let ended = fixture.watch(&push).wait_for_end().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    let targets = cloud.control.targets(SERVICE).await?;
    ensure!(
        targets.len() == 3 && targets.iter().all(|target| target.state == "healthy"),
        "{targets:?}"
    );
    Ok(())
}
