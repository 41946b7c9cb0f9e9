//! What a target group forgets of a target, and the agent does not.

use anyhow::{Context, Result, ensure};
use api::v1::{self, HostPhase};
use bytes::Bytes;
use demo::{
    cloud::{Cloud, quick},
    fleet::{SERVICE, SERVICE_PORT},
    releases::Recipe,
};
use fakeaws::{GroupOptions, TargetType};
use http_body_util::Full;
use hyper::Request;
use tests::{PATIENCE, Stage, policy};

use crate::in_phase;

/// Registers an address as an operator does it whose hosts are outside of the group's VPC.
async fn register_by_hand(cloud: &Cloud, ip: &str) -> Result<()> {
    let account = cloud.account();
    let authority = account.api.trim_start_matches("http://");
    let form = format!(
        "Version=2015-12-01&Action=RegisterTargets&TargetGroupArn={}&Targets.member.1.Id={ip}\
         &Targets.member.1.Port={SERVICE_PORT}&Targets.member.1.AvailabilityZone=all",
        account.group
    );
    let scope =
        "AWS4-HMAC-SHA256 Credential=AKIDHAND/20260101/eu-central-1/elasticloadbalancing/aws4_request";
    let request = Request::post("/").header("host", authority).header("authorization", scope);
    let request = request.body(Full::new(Bytes::from(form)))?;
    let answer = localbalancer::http::send(authority, request).await.context("register by hand")?;
    ensure!(answer.response.status() == 200, "{:?}", answer.response);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_that_is_killed_while_its_host_is_out_registers_it_with_its_zone() -> Result<()> {
    let ips = GroupOptions { target_type: TargetType::Ip, ..quick() };
    let cloud = Cloud::start(&ips).await?;
    let mut stage = Stage::in_cloud(3, &cloud, "").await?;
    stage.fleet.start_all()?;
    stage.fleet.formed().await?;
    stage.serve(&Recipe::good("release-1")).await?;
    for agent in &stage.fleet.agents {
        register_by_hand(&cloud, &agent.address.ip().to_string()).await?;
    }
    // From now on nobody is taken without a zone.
    cloud.control.put_group(SERVICE, &GroupOptions { outside: true, ..ips }).await?;
    let source = stage.release(&Recipe { start_ms: 2_000, ..Recipe::good("release-2") })?;
    let push = stage.push(&source, policy()).await?;
    let phase = HostPhase::Probing;
    let probes = |status: &v1::StatusResponse| in_phase(status, phase).is_some();
    let status = stage.fleet.wait_for("a host probes", PATIENCE, probes).await?;
    let number = stage.number(&in_phase(&status, phase).context("the host")?)?;
    stage.fleet.kill(number)?;
    stage.fleet.start(number)?;
    let ended = stage.watch(&push).ended().await?;
    ensure!(ended.exit_code == 0, "{ended:#?}");
    let targets = cloud.control.targets(SERVICE).await?;
    ensure!(targets.len() == 3 && targets.iter().all(|target| target.state == "healthy"), "{targets:?}");
    Ok(())
}
