//! Tests of failover between agents.

use model::{RolloutId, fleet::Refusal};

use super::*;
use crate::{
    client::Step,
    exit::Exit,
    fake::{FakeAgent, Script, StreamStep},
    refusal,
    v1::{PushRequest, PushResponse, watch_response::Item},
};

fn push() -> PushRequest {
    PushRequest { service: "web".into(), source: "/srv/web".into(), ..Default::default() }
}

async fn agent_returning(push: Result<PushResponse, Status>) -> FakeAgent {
    FakeAgent::start(Script { push: Some(push), ..Script::default() }).await
}

async fn push_through(agents: [&FakeAgent; 2]) -> Result<PushResponse, ClientError> {
    Client::new(agents.map(|agent| agent.address().clone()).into()).push(push()).await
}

#[tokio::test]
async fn unknown_outcome_survives_later_refusal() {
    let lost = agent_returning(Err(refusal::answer_lost("a leader was given it"))).await;
    let refusing = agent_returning(Err(refusal::refused(&Refusal::NotNow("not now".into())))).await;
    let error = push_through([&lost, &refusing]).await.unwrap_err();
    assert!(matches!(error, ClientError::AnswerLost { can_retry: true, .. }), "{error:?}");
    assert_eq!(error.exit(), Exit::Unavailable, "exit code 5 would imply no change");
    assert_eq!((lost.script().pushed.len(), refusing.script().pushed.len()), (1, 1));
    // A refusal is final if no earlier response was lost.
    let error = push_through([&refusing, &lost]).await.unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error:?}");
}

#[tokio::test]
async fn unknown_outcome_is_resolved_by_later_success() {
    let lost = agent_returning(Err(refusal::answer_lost("a leader was given it"))).await;
    let pushed = PushResponse { rollout: 7, joined: true, ..Default::default() };
    let live = agent_returning(Ok(pushed.clone())).await;
    assert_eq!(push_through([&lost, &live]).await, Ok(pushed));
}

#[tokio::test]
async fn agent_with_store_fault_is_skipped() {
    let next = Some("push again");
    let fault =
        refusal::status(tonic::Code::Unavailable, Exit::Unavailable, "read /srv/web: i/o", next);
    let faulty = agent_returning(Err(fault)).await;
    let pushed = PushResponse { rollout: 7, joined: false, ..Default::default() };
    let healthy = agent_returning(Ok(pushed.clone())).await;
    assert_eq!(push_through([&faulty, &healthy]).await, Ok(pushed));
    let error = push_through([&faulty, &faulty]).await.unwrap_err();
    assert_eq!((error.exit(), error.next().as_deref()), (Exit::Unavailable, next));
    assert!(error.to_string().contains("read /srv/web: i/o"), "{error}");
}

#[tokio::test]
async fn agent_at_stream_limit_is_skipped() {
    let full = Status::resource_exhausted("2048 watches are open at this agent");
    let steps = vec![StreamStep::Fail(Some(full))];
    let full = FakeAgent::start(Script { watches: [steps].into(), ..Script::default() }).await;
    let gap = v1::Gap::default();
    let steps = vec![StreamStep::Send(Item::Gap(gap)), StreamStep::KeepOpen];
    let healthy = FakeAgent::start(Script { watches: [steps].into(), ..Script::default() }).await;
    let client = Client::new(vec![full.address().clone(), healthy.address().clone()]);
    let mut watch = client.watch(&"web".parse().unwrap(), Some(RolloutId(7)), None);
    loop {
        match watch.next().await.unwrap().expect("the stream should stay open") {
            Step::Lost(lost) => assert!(lost.reason.starts_with("2048 watches"), "{lost:?}"),
            Step::Item(item) => {
                assert_eq!(item, Item::Gap(gap));
                return;
            }
            Step::Waiting(wait) => panic!("{wait:?}"),
        }
    }
}
