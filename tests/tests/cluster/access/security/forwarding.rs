//! Calls that one agent passes on to another, and the audit trail.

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
use tests::{Stage, done, ends_with};
use tls::Credentials;
use tonic::{
    Code, Request, Status,
    body::Body,
    codegen::{Service as _, http},
    transport::Channel,
};

use super::{audited, person};

/// Makes a call with an empty message, marked as passed on for an admin. Returns the code of an immediate refusal.
async fn forged(mut channel: Channel, call: Call) -> Result<Option<Code>> {
    let request = http::Request::post(format!("/deployinator.v1.Deployinator/{}", call.rules().name))
        .header("content-type", "application/grpc")
        .header("deployinator-forwarded", "member")
        .header("deployinator-caller", format!("certificate {}", trust::PERSON))
        .body(Body::new(http_body_util::Full::new(bytes::Bytes::from_static(&[0; 5]))))?;
    std::future::poll_fn(|context| channel.poll_ready(context)).await?;
    Ok(Status::from_header_map(channel.call(request).await?.headers()).map(|status| status.code()))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn no_header_gives_a_host_or_a_viewer_a_role_for_any_call() -> Result<()> {
    let stage = Stage::formed(1).await?;
    trust::host("h9", &stage.dir().join("h9"))?;
    person(&stage, "guest", "guest")?;
    for name in ["h9", "guest"] {
        let channel =
            trust::connect_as(Credentials::open(&stage.dir().join(name))?, stage.fleet.agents[0].address)
                .await?;
        for call in Call::ALL {
            let is_denied = matches!(
                forged(channel.clone(), *call).await?,
                Some(Code::PermissionDenied | Code::Unauthenticated)
            );
            assert_eq!(is_denied, Role::Viewer < call.rules().role, "{call:?} by {name}");
            let lines = audited(&stage, 0, call.rules().name)?;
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
async fn a_call_that_is_passed_on_counts_by_its_signature() -> Result<()> {
    let mut stage = Stage::formed(3).await?;
    let leader = stage.leader().await?;
    let door = stage.other_than(&[leader])?;
    let [at_leader, at_door] = [leader, door].map(|number| stage.fleet.agents[number].address);
    let source = stage.release(&Recipe::good("release-1"))?;
    done(&stage, &[door], &format!("push {source} --dry-run")).await?;
    let backup = format!("cluster backup --to {}/backup", stage.dir().display());
    done(&stage, &[door], &backup).await?;
    ends_with(&stage, &person(&stage, "guest", "guest")?, leader, &format!("{backup}2"), (5, "needs admin"))
        .await?;
    let lines = audited(&stage, leader, "ClusterBackup")?;
    let told: Vec<_> = lines.iter().map(|line| (line["name"].as_str(), line["result"] == "done")).collect();
    assert_eq!(told, [(Some(trust::PERSON), true), (Some("guest"), false)]);
    assert_eq!(audited(&stage, door, "PreviewPush")?[0]["source"], source);

    let admin = Credentials::open(&stage.dir().join(trust::PERSON))?;
    let unsigned = async |at| {
        let mut client = DeployinatorClient::new(trust::connect_as(admin.clone(), at).await?);
        anyhow::Ok(client.cluster_backup(v1::ClusterBackupRequest {}).await.err())
    };
    ensure!(unsigned(at_leader).await?.is_none());
    let refusal = unsigned(at_door).await?.context("a refusal")?;
    assert_eq!(
        refusal.metadata().get("deployinator-ask").context("an agent")?.to_str()?,
        at_leader.to_string()
    );

    let mut client = DeployinatorClient::new(trust::connect_as(admin.clone(), at_door).await?);
    let refusal = client.require_tls(v1::RequireTlsRequest::default()).await.err().context("a refusal")?;
    ensure!(refusal.metadata().contains_key("deployinator-ask"), "{refusal:?}");

    // A host that was given a signed call cannot use it for another one.
    let mut host =
        DeployinatorClient::new(trust::connect_as(stage.fleet.credentials_of(door)?, at_leader).await?);
    for (call, says) in
        [(Call::ClusterBackup, "for another call"), (Call::ClusterRecover, "signed a different request")]
    {
        let signed = warrant::sign(&admin, call, &[], SystemTime::now()).context("a warrant")?;
        let lost =
            v1::ClusterRecoverRequest { lost: vec!["h2".into()], by: tests::by("x"), ..Default::default() };
        let mut request = Request::new(tonic::codegen::tokio_stream::once(lost));
        request.metadata_mut().insert("deployinator-forwarded", "member".parse()?);
        warrant::attach(&v1::Warrant { certificates: admin.chain(), ..signed }, request.metadata_mut());
        let refusal = host.cluster_recover(request).await.err().context("a refusal")?;
        ensure!(refusal.message().contains(says), "{refusal}");
    }
    let signed = warrant::sign(&admin, Call::PreviewPush, &[], SystemTime::now()).context("a warrant")?;
    let mut request =
        Request::new(v1::PreviewPushRequest { service: "web".into(), source, ..Default::default() });
    request.metadata_mut().insert("deployinator-forwarded", "member".parse()?);
    warrant::attach(&v1::Warrant { certificates: admin.chain(), ..signed }, request.metadata_mut());
    ensure!(format!("{:?}", host.preview_push(request).await).contains("signed a different request"));

    // Nor does the leader take the word of a host that is no voter for lifting a ban, or a call of a banned key.
    let ann = person(&stage, "ann", "ann").and_then(|_| Ok(Credentials::open(&stage.dir().join("ann"))?))?;
    done(&stage, &[leader], &format!("ban add --key {}", ann.keys()[0])).await?;
    trust::host("h9", &stage.dir().join("h9"))?;
    let mut follower =
        AgentClient::new(trust::connect_as(Credentials::open(&stage.dir().join("h9"))?, at_leader).await?);
    let signed = warrant::sign(&ann, Call::LiftBan, &[], SystemTime::now())
        .map(|it| v1::Warrant { certificates: ann.chain(), ..it });
    for (warrant, says) in [(None, "without its caller's signature"), (signed, "is banned")] {
        let by = json!({ "name": "", "reason": "", "caller": { "known_by": "loopback", "name": "h9" } });
        let command = json!({ "proposer": "h9/run", "sequence": 1, "at": 0, "act": { "lift_ban": { "ban": "host h9", "by": by } } });
        let cluster = tests::show(&stage, leader).await?.cluster;
        let command = command.to_string().into();
        let reply = follower
            .propose(v1::ProposeRequest { version: 1, cluster, command, warrant, may_relay: false })
            .await?;
        ensure!(String::from_utf8_lossy(&reply.get_ref().reply).contains(says), "{reply:?}");
    }
    Ok(())
}
