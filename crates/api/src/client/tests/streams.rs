//! Tests of failover for watches and event streams.

use super::*;
use crate::{
    client::Step,
    fake::StreamStep,
    v1::{Cursor, Event, events_response::Item as EventItem, watch_response::Item as WatchItem},
};

fn event(revision: u64) -> Event {
    Event { cursor: Some(Cursor { revision, index: 0 }), ..Event::default() }
}

fn revision(event: &Event) -> u64 {
    event.cursor.unwrap().revision
}

fn send_event(revision: u64) -> StreamStep<WatchItem> {
    StreamStep::Send(WatchItem::Event(event(revision)))
}

fn ended() -> StreamStep<WatchItem> {
    let outcome = v1::Outcome::Completed.into();
    StreamStep::Send(WatchItem::Ended(v1::Ended { rollout: 7, outcome, ..Default::default() }))
}

#[tokio::test]
async fn watch_fails_over_without_gaps_or_duplicates() {
    let first = FakeAgent::start(Script {
        watches: [vec![send_event(8), send_event(9), StreamStep::Fail(None)]].into(),
        ..Script::default()
    })
    .await;
    let second = FakeAgent::start(Script {
        watches: [vec![send_event(9), send_event(10), ended()]].into(),
        ..Script::default()
    })
    .await;
    let mut watch = client(&[first.address(), second.address()]).watch(
        &"web".parse().unwrap(),
        Some(RolloutId(7)),
        Some(Cursor::end_of(Revision(7))),
    );
    let mut revisions = Vec::new();
    let mut lost = Vec::new();
    while let Some(step) = watch.next().await.unwrap() {
        match step {
            Step::Item(WatchItem::Event(event)) => revisions.push(revision(&event)),
            Step::Item(_) => (),
            Step::Lost(attempt) => lost.push(attempt),
            Step::Waiting(wait) => panic!("unexpected wait: {wait:?}"),
        }
    }
    assert_eq!(revisions, [8, 9, 10]);
    assert_eq!(lost.len(), 1);
    assert_eq!(lost[0].address, *first.address());
    let request = second.script().watch_requests[0].clone();
    assert_eq!((request.rollout, request.after), (Some(7), Some(Cursor { revision: 9, index: 0 })));
}

/// Watches a rollout until it ends. `late_agent`, if given, sends the result only after the watch
/// has reported that it is waiting.
async fn follow_to_the_end(client: &Client, late_agent: Option<&FakeAgent>) {
    let mut watch =
        client.watch(&"web".parse().unwrap(), Some(RolloutId(7)), None).without_timeout();
    loop {
        match (watch.next().await.unwrap().unwrap(), late_agent) {
            (Step::Item(WatchItem::Ended(_)), _) => return,
            (Step::Waiting(wait), Some(late_agent)) => {
                assert_eq!(wait.left, None);
                late_agent.script().watches.push_back(vec![ended()]);
            }
            _ => (),
        }
    }
}

#[tokio::test]
async fn slow_agent_does_not_block_watch_failover() {
    let slow = FakeAgent::start(Script { silent: true, ..Script::default() }).await;
    let next =
        FakeAgent::start(Script { watches: [vec![ended()]].into(), ..Script::default() }).await;
    follow_to_the_end(&client(&[slow.address(), next.address()]), None).await;
}

#[tokio::test]
async fn watch_waits_for_fleet_that_accepted_push() {
    let agent = FakeAgent::start(Script { push: Some(Ok(pushed())), ..Script::default() }).await;
    let client = client(&[agent.address()]);
    client.push(push()).await.unwrap();
    follow_to_the_end(&client, Some(&agent)).await;
}

#[tokio::test]
async fn watch_waits_for_lagging_agent() {
    let agent = FakeAgent::start(Script {
        watch_error: Some(refusal::lagging("not yet")),
        ..Script::default()
    })
    .await;
    follow_to_the_end(&client(&[agent.address()]), Some(&agent)).await;
}

#[tokio::test]
async fn lagging_agent_is_not_reported_as_no_quorum() {
    let agent = FakeAgent::start(Script {
        watch_error: Some(refusal::lagging("not yet")),
        ..Script::default()
    })
    .await;
    let mut watch =
        client(&[agent.address()]).watch(&"web".parse().unwrap(), Some(RolloutId(7)), None);
    let error = loop {
        match watch.next().await {
            Ok(step) => assert!(matches!(step, Some(Step::Waiting(_))), "{step:?}"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.exit(), Exit::Unavailable);
    assert!(error.next().is_some_and(|next| next.contains("another agent")), "{:?}", error.next());
}

#[tokio::test]
async fn gap_is_forwarded_to_caller() {
    let gap = v1::Gap { resumes_at: Some(Cursor { revision: 20, index: 0 }) };
    let steps = vec![StreamStep::Send(WatchItem::Gap(gap)), send_event(20), ended()];
    let agent = FakeAgent::start(Script { watches: [steps].into(), ..Script::default() }).await;
    let mut watch = client(&[agent.address()]).watch(&"web".parse().unwrap(), None, None);
    assert_eq!(watch.next().await.unwrap(), Some(Step::Item(WatchItem::Gap(gap))));
}

#[tokio::test]
async fn failed_watch_lists_every_attempt() {
    let agent = FakeAgent::start(Script {
        watches: [vec![send_event(8), StreamStep::Fail(None)]].into(),
        ..Script::default()
    })
    .await;
    let mut watch =
        client(&[agent.address()]).watch(&"web".parse().unwrap(), Some(RolloutId(7)), None);
    assert!(matches!(watch.next().await.unwrap(), Some(Step::Item(WatchItem::Event(_)))));
    assert!(matches!(watch.next().await.unwrap(), Some(Step::Lost(_))));
    let error = watch.next().await.unwrap_err();
    assert_eq!(error.exit(), Exit::Unavailable);
    assert!(error.to_string().starts_with("watch r7 of web: no agent answers: "), "{error}");
    assert_eq!(watch.next().await.unwrap(), None, "the stream should end after an error");
}

#[tokio::test]
async fn event_stream_ends_without_follow_or_on_refusal() {
    let steps = vec![StreamStep::Send(EventItem::Event(event(3)))];
    let rejection = StreamStep::Fail(Some(refusal::refused(&Refusal::NoRollout)));
    let agent =
        FakeAgent::start(Script { events: [steps, vec![rejection]].into(), ..Script::default() })
            .await;
    let client = client(&[agent.address()]);
    let mut events = client.events(None, None, false);
    assert!(matches!(events.next().await.unwrap(), Some(Step::Item(EventItem::Event(_)))));
    assert_eq!(events.next().await.unwrap(), None);
    let mut events = client.events(None, None, true);
    assert_eq!(events.next().await.unwrap_err().exit(), Exit::Rejected);
}

fn send_status(stale: bool) -> StreamStep<WatchItem> {
    let stale = stale.then(|| Stale { reason: "h2 is away".into(), missing: Vec::new() });
    StreamStep::Send(WatchItem::Picture(status(9, stale)))
}

#[tokio::test]
async fn watch_fails_over_to_agent_with_quorum() {
    let without_quorum = vec![send_event(8), send_status(true), StreamStep::KeepOpen];
    let one =
        FakeAgent::start(Script { watches: [without_quorum].into(), ..Script::default() }).await;
    let with_quorum = vec![send_status(false), send_event(9), ended()];
    let two = FakeAgent::start(Script { watches: [with_quorum].into(), ..Script::default() }).await;
    let mut watch = client(&[one.address(), two.address()]).watch(
        &"web".parse().unwrap(),
        Some(RolloutId(7)),
        None,
    );
    let mut revisions = Vec::new();
    let mut waits = Vec::new();
    while let Some(step) = watch.next().await.unwrap() {
        match step {
            Step::Item(WatchItem::Event(event)) => revisions.push(revision(&event)),
            Step::Item(_) | Step::Lost(_) => (),
            Step::Waiting(wait) => waits.push(wait.reason),
        }
    }
    assert_eq!(revisions, [8, 9]);
    assert_eq!(waits, ["no quorum: h2 is away"]);
}

#[tokio::test]
async fn a_watch_ends_when_no_agent_finds_a_quorum() {
    let without_quorum = || vec![send_status(true), StreamStep::KeepOpen];
    let script = Script {
        watches: [without_quorum(), without_quorum(), without_quorum()].into(),
        ..Script::default()
    };
    let agent = FakeAgent::start(script).await;
    let mut watch =
        client(&[agent.address()]).watch(&"web".parse().unwrap(), Some(RolloutId(7)), None);
    let began = Instant::now();
    let mut waits = Vec::new();
    let error = loop {
        match watch.next().await {
            Ok(Some(Step::Waiting(wait))) => waits.push(wait),
            Ok(step) => assert!(step.is_some(), "the watch ended without an error"),
            Err(error) => break error,
        }
    };
    assert_eq!(error.exit(), Exit::Unavailable);
    assert!(error.to_string().contains("no quorum: h2 is away"), "{error}");
    assert!(began.elapsed() >= TIMEOUTS.quorum, "gave up after {:?}", began.elapsed());
    assert!(waits.iter().all(|wait| wait.left.is_some()) && !waits.is_empty(), "{waits:?}");
}

#[tokio::test]
async fn watch_without_timeout_survives_lost_quorum() {
    let first = vec![send_event(8), send_status(true), StreamStep::KeepOpen];
    let last = vec![send_status(false), send_event(9), ended()];
    let agent = FakeAgent::start(Script { watches: [first].into(), ..Script::default() }).await;
    let recovering = FakeAgent::start(Script::default()).await;
    let addresses = [agent.address(), recovering.address()];
    let mut watch = client(&addresses)
        .watch(&"web".parse().unwrap(), Some(RolloutId(7)), None)
        .without_timeout();
    let mut revisions = Vec::new();
    let mut last = Some(last);
    while let Some(step) = watch.next().await.unwrap() {
        match step {
            Step::Item(WatchItem::Event(event)) => revisions.push(revision(&event)),
            Step::Waiting(wait) => {
                assert_eq!(wait.left, None);
                // Restore the quorum only after a watch with the normal timeout would have failed.
                recovering.script().watches.extend(last.take_if(|_| wait.lasted > TIMEOUTS.quorum));
            }
            Step::Item(_) | Step::Lost(_) => (),
        }
    }
    assert_eq!(revisions, [8, 9]);
}

#[tokio::test]
async fn long_idle_stream_retries_reconnecting() {
    let event = |revision| StreamStep::Send(EventItem::Event(event(revision)));
    let first = vec![event(8), StreamStep::Fail(None)];
    let silent = vec![StreamStep::Silence(2 * TIMEOUTS.stream), StreamStep::Fail(None)];
    let first = FakeAgent::start(Script { events: [first].into(), ..Script::default() }).await;
    // The second agent stays idle for longer than the stream timeout, and then disconnects too.
    let second = FakeAgent::start(Script { events: [silent].into(), ..Script::default() }).await;
    let third = FakeAgent::start(Script {
        events: [vec![event(9), StreamStep::KeepOpen]].into(),
        ..Script::default()
    })
    .await;
    let client = client(&[first.address(), second.address(), third.address()]);
    let mut events = client.events(None, None, true);
    let mut revisions = Vec::new();
    while revisions.last() != Some(&9) {
        if let Step::Item(EventItem::Event(event)) = events.next().await.unwrap().unwrap() {
            revisions.push(revision(&event));
        }
    }
    assert_eq!(revisions, [8, 9]);
}
