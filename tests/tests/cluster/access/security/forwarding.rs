//! Calls that one agent forwards to another, and the audit trail.

use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use api::{
    Call,
    v1::{self, agent_client::AgentClient, deployinator_client::DeployinatorClient},
    warrant,
};
use demo::{releases::Recipe, trust};
use model::Role;
use serde_json::json;
use tests::{TestFleet, expect_exit, run_ok};
use tls::Credentials;
use tonic::{
    Code, Request, Status,
    body::Body,
    codegen::{Service as _, http},
    transport::Channel,
};

use super::{audit_lines, person};

/// Sends an empty request that claims to be forwarded for an admin. Returns the code of an
/// immediate refusal.
async fn send_forged(mut channel: Channel, call: Call) -> Result<Option<Code>> {
    let request =
        http::Request::post(format!("/deployinator.v1.Deployinator/{}", call.rules().name))
            .header("content-type", "application/grpc")
            .header("deployinator-forwarded", "member")
            .header("deployinator-caller", format!("certificate {}", trust::PERSON))
            .body(Body::new(http_body_util::Full::new(bytes::Bytes::from_static(&[0; 5]))))?;
    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(Status::from_header_map(channel.call(request).await?.headers()).map(|status| status.code()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn forged_forwarding_headers_grant_no_role() -> Result<()> {
    let fixture = TestFleet::formed(1).await?;
    trust::host("h9", &fixture.dir().join("h9"))?;
    person(&fixture, "guest", "guest")?;
    for name in ["h9", "guest"] {
        let channel = trust::connect_as(
            Credentials::open(&fixture.dir().join(name))?,
            fixture.fleet.agents[0].address,
        )
        .await?;
        for call in Call::ALL {
            let is_denied = matches!(
                send_forged(channel.clone(), *call).await?,
                Some(Code::PermissionDenied | Code::Unauthenticated)
            );
            assert_eq!(is_denied, call.rules().role > Role::Viewer, "{call:?} by {name}");
            let lines = audit_lines(&fixture, 0, call.rules().name)?;
            assert_eq!(
                lines.last().is_some_and(|line| line["name"] == name),
                is_denied,
                "{call:?}: {lines:?}"
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn forwarded_calls_need_a_matching_signature() -> Result<()> {
    let mut fixture = TestFleet::formed(3).await?;
    let leader = fixture.leader().await?;
    let forwarder = fixture.other_than(&[leader])?;
    let [leader_address, forwarder_address] =
        [leader, forwarder].map(|number| fixture.fleet.agents[number].address);
    let source = fixture.release(&Recipe::good("release-1"))?;
    run_ok(&fixture, &[forwarder], &format!("push {source} --dry-run")).await?;
    let backup = format!("cluster backup --to {}/backup", fixture.dir().display());
    run_ok(&fixture, &[forwarder], &backup).await?;
    expect_exit(
        &fixture,
        &person(&fixture, "guest", "guest")?,
        leader,
        &format!("{backup}2"),
        (5, "needs admin"),
    )
    .await?;
    let lines = audit_lines(&fixture, leader, "ClusterBackup")?;
    let entries: Vec<_> =
        lines.iter().map(|line| (line["name"].as_str(), line["result"] == "done")).collect();
    assert_eq!(entries, [(Some(trust::PERSON), true), (Some("guest"), false)]);
    assert_eq!(audit_lines(&fixture, forwarder, "PreviewPush")?[0]["source"], source);

    let admin = Credentials::open(&fixture.dir().join(trust::PERSON))?;
    let unsigned = async |address| {
        let mut client = DeployinatorClient::new(trust::connect_as(admin.clone(), address).await?);
        anyhow::Ok(client.cluster_backup(v1::ClusterBackupRequest {}).await.err())
    };
    ensure!(unsigned(leader_address).await?.is_none());
    let refusal = unsigned(forwarder_address).await?.context("expected a refusal")?;
    assert_eq!(
        refusal.metadata().get("deployinator-ask").context("missing agent")?.to_str()?,
        leader_address.to_string()
    );

    let mut client =
        DeployinatorClient::new(trust::connect_as(admin.clone(), forwarder_address).await?);
    let refusal = client
        .require_tls(v1::RequireTlsRequest::default())
        .await
        .err()
        .context("expected a refusal")?;
    ensure!(refusal.metadata().contains_key("deployinator-ask"), "{refusal:?}");

    // A host cannot reuse a call's signature for another call.
    let mut host = DeployinatorClient::new(
        trust::connect_as(fixture.fleet.credentials_of(forwarder)?, leader_address).await?,
    );
    for (call, expected) in [
        (Call::ClusterBackup, "for another call"),
        (Call::ClusterRecover, "signed a different request"),
    ] {
        let signed =
            warrant::sign(&admin, call, &[], SystemTime::now()).context("missing warrant")?;
        let recover = v1::ClusterRecoverRequest {
            lost: vec!["h2".into()],
            by: tests::test_operator("x"),
            ..Default::default()
        };
        let mut request = Request::new(tonic::codegen::tokio_stream::once(recover));
        request.metadata_mut().insert("deployinator-forwarded", "member".parse()?);
        warrant::attach(
            &v1::Warrant { certificates: admin.chain(), ..signed },
            request.metadata_mut(),
        );
        let refusal = host.cluster_recover(request).await.err().context("expected a refusal")?;
        ensure!(refusal.message().contains(expected), "{refusal}");
    }
    let signed = warrant::sign(&admin, Call::PreviewPush, &[], SystemTime::now())
        .context("missing warrant")?;
    let mut request = Request::new(v1::PreviewPushRequest {
        service: "web".into(),
        source,
        ..Default::default()
    });
    request.metadata_mut().insert("deployinator-forwarded", "member".parse()?);
    warrant::attach(&v1::Warrant { certificates: admin.chain(), ..signed }, request.metadata_mut());
    ensure!(
        format!("{:?}", host.preview_push(request).await).contains("signed a different request")
    );

    // The leader refuses to lift a ban for an unsigned call from a non-voter, or for a call signed
    // by a banned key.
    let ann = person(&fixture, "ann", "ann")
        .and_then(|_| Ok(Credentials::open(&fixture.dir().join("ann"))?))?;
    run_ok(&fixture, &[leader], &format!("ban add --key {}", ann.keys()[0])).await?;
    trust::host("h9", &fixture.dir().join("h9"))?;
    let mut follower = AgentClient::new(
        trust::connect_as(Credentials::open(&fixture.dir().join("h9"))?, leader_address).await?,
    );
    let signed = warrant::sign(&ann, Call::LiftBan, &[], SystemTime::now())
        .map(|it| v1::Warrant { certificates: ann.chain(), ..it });
    for (warrant, expected) in [(None, "without its caller's signature"), (signed, "is banned")] {
        let by =
            json!({ "name": "", "reason": "", "caller": { "known_by": "loopback", "name": "h9" } });
        let command = json!({ "proposer": "h9/run", "sequence": 1, "at": 0, "act": { "lift_ban": { "ban": "host h9", "by": by } } });
        let cluster = tests::cluster_show(&fixture, leader).await?.cluster;
        let command = command.to_string().into();
        let reply = follower
            .propose(v1::ProposeRequest { version: 1, cluster, command, warrant, may_relay: false })
            .await?;
        ensure!(String::from_utf8_lossy(&reply.get_ref().reply).contains(expected), "{reply:?}");
    }
    Ok(())
}
