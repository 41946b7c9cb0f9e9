//! Tests of the client against scripted agents.

mod streams;

use std::time::{Duration, Instant};

use model::{Revision, RolloutId, fleet::Refusal};
use tokio::net::TcpListener;

use super::{Address, Client, ClientError, Timeouts};
use crate::{
    MaybeStale as _, Operation, Stale,
    exit::Exit,
    fake::{FakeAgent, Script},
    refusal, v1,
};

/// Short enough to keep timeout tests fast, and long enough for a busy machine.
const TIMEOUTS: Timeouts = Timeouts {
    connect: Duration::from_secs(2),
    call: Duration::from_secs(5),
    stream: Duration::from_millis(500),
    quorum: Duration::from_millis(1500),
    election: Duration::ZERO,
};

fn client(addresses: &[&Address]) -> Client {
    Client::with_timeouts(addresses.iter().map(|address| (*address).clone()).collect(), TIMEOUTS)
}

fn status(revision: u64, stale: Option<Stale>) -> v1::StatusResponse {
    let (stale, stale_reason, missing) = Stale::fields(stale);
    v1::StatusResponse { revision, stale, stale_reason, missing, ..Default::default() }
}

fn push() -> v1::PushRequest {
    v1::PushRequest { service: "web".into(), source: "/srv/web".into(), ..Default::default() }
}

fn pushed() -> v1::PushResponse {
    v1::PushResponse { rollout: 7, ..Default::default() }
}

/// An address that refuses connections.
async fn closed_port() -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    listener.local_addr().unwrap().to_string().parse().unwrap()
}

#[tokio::test]
async fn call_fails_over_to_next_agent() {
    let live = FakeAgent::start(Script { push: Some(Ok(pushed())), ..Script::default() }).await;
    let client = client(&[&closed_port().await, live.address()]);
    assert_eq!(client.push(push()).await.unwrap(), pushed());
    assert_eq!(live.script().pushed[0].source, "/srv/web");
}

#[tokio::test]
async fn unreachable_error_lists_every_attempt() {
    let one = closed_port().await;
    let two = closed_port().await;
    let began = Instant::now();
    let error = client(&[&one, &two]).push(push()).await.unwrap_err();
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "deadline has elapsed: took {:?}",
        began.elapsed()
    );
    assert_eq!(error.exit(), Exit::Unavailable);
    let text = error.to_string();
    assert!(text.starts_with("push /srv/web to web: no agent answers: "), "{text}");
    assert!(text.contains(&one.to_string()) && text.contains(&two.to_string()), "{text}");
    assert!(text.contains("refused"), "{text}");
}

#[tokio::test]
async fn silent_agent_times_out_within_five_seconds() {
    let stalled = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address: Address = stalled.local_addr().unwrap().to_string().parse().unwrap();
    let live =
        FakeAgent::start(Script { status: Some(Ok(status(3, None))), ..Script::default() }).await;
    let began = Instant::now();
    let response = client(&[&address, live.address()]).status(None).await.unwrap();
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "deadline has elapsed: took {:?}",
        began.elapsed()
    );
    assert_eq!(response.revision, 3);
}

#[tokio::test]
async fn a_refusal_is_final_and_keeps_its_next_step() {
    let refusal = Refusal::Quarantined { release: "abc".parse().unwrap(), reason: "exited".into() };
    let refusing = FakeAgent::start(Script {
        push: Some(Err(refusal::refused(&refusal))),
        ..Script::default()
    })
    .await;
    let other = FakeAgent::start(Script { push: Some(Ok(pushed())), ..Script::default() }).await;
    let error = client(&[refusing.address(), other.address()]).push(push()).await.unwrap_err();
    assert_eq!(error.exit(), Exit::Rejected);
    assert_eq!(error.to_string(), "push /srv/web to web: release abc is quarantined: exited");
    assert!(error.next().unwrap().contains("quarantine release abc"));
    assert!(other.script().pushed.is_empty(), "another agent was asked after a refusal");
}

#[tokio::test]
async fn no_quorum_fails_over_or_lists_missing_voters() {
    let stale = Stale { reason: "h2 and h3 do not answer".into(), missing: Vec::new() };
    let script = || Script { push: Some(Err(refusal::no_quorum(&stale))), ..Script::default() };
    let one = FakeAgent::start(script()).await;
    let two = FakeAgent::start(script()).await;
    let error = client(&[one.address(), two.address()]).push(push()).await.unwrap_err();
    assert!(matches!(error, ClientError::NoQuorum { .. }), "{error:?}");
    assert!(error.to_string().contains("h2 and h3 do not answer"), "{error}");
    assert_eq!(error.exit(), Exit::Unavailable);

    two.script().push = Some(Ok(pushed()));
    let client = client(&[one.address(), two.address()]);
    assert_eq!(client.push(push()).await.unwrap(), pushed());
}

/// The transport's status for a connection that breaks during a call.
fn broken() -> tonic::Status {
    tonic::Status::unknown("the connection broke")
}

#[tokio::test]
async fn rollback_is_not_resent_after_lost_response() {
    let lost = FakeAgent::start(Script { push: Some(Err(broken())), ..Script::default() }).await;
    let other = FakeAgent::start(Script { push: Some(Ok(pushed())), ..Script::default() }).await;
    let client = client(&[lost.address(), other.address()]);
    let error =
        client.rollback(&"web".parse().unwrap(), Default::default(), None).await.unwrap_err();
    assert!(matches!(error, ClientError::AnswerLost { can_retry: false, .. }), "{error:?}");
    assert!(error.to_string().contains("the result is unknown"), "{error}");
    assert!(error.next().unwrap().contains("`deployinator history --service web`"), "{error:?}");
    assert_eq!(error.exit(), Exit::Unavailable);
    assert!(other.script().rolled_back.is_empty(), "it was sent to another agent");
}

#[tokio::test]
async fn unapplied_request_is_retried_on_next_agent() {
    let stale = Stale { reason: "h2 and h3 do not answer".into(), missing: Vec::new() };
    let minority = FakeAgent::start(Script {
        push: Some(Err(refusal::no_quorum(&stale))),
        ..Script::default()
    })
    .await;
    let majority = FakeAgent::start(Script { push: Some(Ok(pushed())), ..Script::default() }).await;
    let client = client(&[minority.address(), majority.address()]);
    let response =
        client.rollback(&"web".parse().unwrap(), Default::default(), None).await.unwrap();
    assert_eq!(response, pushed());
}

#[tokio::test]
async fn unknown_outcome_is_not_reported_as_no_quorum() {
    let result_unknown = || refusal::answer_lost("the leader's answer was lost");
    let script = || Script {
        push: Some(Err(result_unknown())),
        refusal: Some(result_unknown()),
        ..Script::default()
    };
    let one = FakeAgent::start(script()).await;
    let two = FakeAgent::start(script()).await;
    let client = client(&[one.address(), two.address()]);
    let error = client.push(push()).await.unwrap_err();
    assert!(matches!(error, ClientError::AnswerLost { can_retry: true, .. }), "{error:?}");
    assert_eq!(two.script().pushed.len(), 1, "a push may be sent again");

    let pause = Operation::Pause(v1::PauseRequest { service: "web".into(), by: None });
    let error = client.operate(pause).await.unwrap_err();
    assert!(matches!(error, ClientError::AnswerLost { can_retry: false, .. }), "{error:?}");
    let requests = one.script().operator_requests.len() + two.script().operator_requests.len();
    assert_eq!(requests, 1, "a resent pause could hit the next rollout");
}

#[tokio::test]
async fn stale_status_is_last_resort() {
    let stale = || Some(Stale { reason: "h2 is away".into(), missing: vec!["h2".into()] });
    let old =
        FakeAgent::start(Script { status: Some(Ok(status(3, stale()))), ..Script::default() })
            .await;
    let older =
        FakeAgent::start(Script { status: Some(Ok(status(2, stale()))), ..Script::default() })
            .await;
    let client = client(&[older.address(), old.address()]);
    let response = client.status(None).await.unwrap();
    assert_eq!((response.revision, response.why_stale()), (3, stale()));

    old.script().status = Some(Ok(status(4, None)));
    let response = client.status(None).await.unwrap();
    assert_eq!((response.revision, response.why_stale()), (4, None));
}

#[tokio::test]
async fn a_status_of_several_megabytes_arrives() {
    let tail = "x".repeat(16 << 10);
    let failed =
        v1::MigrationState { tail, word: v1::MigrationWord::Failed.into(), ..Default::default() };
    let migration = |n| v1::Migration {
        release: format!("r{n}"),
        state: Some(failed.clone()),
        ..Default::default()
    };
    let web = v1::ServiceStatus {
        service: "web".into(),
        migrations: (0..400).map(migration).collect(),
        ..Default::default()
    };
    let large = v1::StatusResponse { services: vec![web], ..status(9, None) };
    let agent = FakeAgent::start(Script { status: Some(Ok(large)), ..Script::default() }).await;
    let response = client(&[agent.address()]).status(None).await.unwrap();
    assert_eq!(response.services[0].migrations.len(), 400);
}

#[tokio::test]
async fn client_reconnects_after_connection_closes() {
    let script = Script { push: Some(Ok(pushed())), ..Script::default() };
    let agent = FakeAgent::start(script).await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[&proxy.local_addr().unwrap().to_string().parse().unwrap()]);
    let mut stale: Option<tokio::net::TcpStream> = None;
    for _ in 0..2 {
        let mut connection = None;
        let forward = async {
            // Close the previous connection only after the client has sent its next request on it.
            if let Some(stream) = stale.take() {
                while stream.peek(&mut [0; 64]).await.unwrap() < 40 {
                    tokio::task::yield_now().await;
                }
            }
            let inbound = connection.insert(proxy.accept().await.unwrap().0);
            let mut outbound =
                tokio::net::TcpStream::connect(agent.address().to_string()).await.unwrap();
            tokio::io::copy_bidirectional(inbound, &mut outbound).await
        };
        tokio::select! {
            response = client.push(push()) => assert_eq!(response.unwrap(), pushed()),
            result = forward => panic!("{result:?}"),
        }
        stale = connection;
    }
}
