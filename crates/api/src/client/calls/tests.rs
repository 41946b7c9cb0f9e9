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

async fn answers(push: Result<PushResponse, Status>) -> FakeAgent {
    FakeAgent::start(Script { push: Some(push), ..Script::default() }).await
}

async fn outcome(agents: [&FakeAgent; 2]) -> Result<PushResponse, ClientError> {
    Client::new(agents.map(|agent| agent.address().clone()).into()).push(push()).await
}

#[tokio::test]
async fn what_may_still_be_done_stays_so_when_the_next_agent_refuses() {
    let lost = answers(Err(refusal::answer_lost("a leader was given it"))).await;
    let no = answers(Err(refusal::refused(&Refusal::NotNow("not now".into())))).await;
    let error = outcome([&lost, &no]).await.unwrap_err();
    assert!(matches!(error, ClientError::AnswerLost { can_retry: true, .. }), "{error:?}");
    assert_eq!(error.exit(), Exit::Unavailable, "5 would say that nothing was changed");
    assert_eq!((lost.script().pushed.len(), no.script().pushed.len()), (1, 1));
    // A refusal is final if no earlier response was lost.
    let error = outcome([&no, &lost]).await.unwrap_err();
    assert!(matches!(error, ClientError::Refused { .. }), "{error:?}");
}

#[tokio::test]
async fn what_may_still_be_done_is_done_when_the_next_agent_says_so() {
    let lost = answers(Err(refusal::answer_lost("a leader was given it"))).await;
    let pushed = PushResponse { rollout: 7, joined: true, ..Default::default() };
    let live = answers(Ok(pushed.clone())).await;
    assert_eq!(outcome([&lost, &live]).await, Ok(pushed));
}

#[tokio::test]
async fn an_agent_whose_store_is_in_trouble_is_passed_over() {
    let next = Some("push again");
    let fault = refusal::status(tonic::Code::Unavailable, Exit::Unavailable, "read /srv/web: i/o", next);
    let faulty = answers(Err(fault)).await;
    let pushed = PushResponse { rollout: 7, joined: false, ..Default::default() };
    let healthy = answers(Ok(pushed.clone())).await;
    assert_eq!(outcome([&faulty, &healthy]).await, Ok(pushed));
    let error = outcome([&faulty, &faulty]).await.unwrap_err();
    assert_eq!((error.exit(), error.next().as_deref()), (Exit::Unavailable, next));
    assert!(error.to_string().contains("read /srv/web: i/o"), "{error}");
}

#[tokio::test]
async fn an_agent_with_no_room_for_another_stream_is_passed_over() {
    let full = Status::resource_exhausted("2048 watches are open at this agent");
    let play = vec![StreamStep::Fail(Some(full))];
    let full = FakeAgent::start(Script { watches: [play].into(), ..Script::default() }).await;
    let gap = v1::Gap::default();
    let play = vec![StreamStep::Send(Item::Gap(gap)), StreamStep::KeepOpen];
    let healthy = FakeAgent::start(Script { watches: [play].into(), ..Script::default() }).await;
    let client = Client::new(vec![full.address().clone(), healthy.address().clone()]);
    let mut watch = client.watch(&"web".parse().unwrap(), Some(RolloutId(7)), None);
    loop {
        match watch.next().await.unwrap().expect("it goes on") {
            Step::Lost(lost) => assert!(lost.reason.starts_with("2048 watches"), "{lost:?}"),
            Step::Item(item) => {
                assert_eq!(item, Item::Gap(gap));
                return;
            }
            Step::Waiting(waits) => panic!("{waits:?}"),
        }
    }
}
