//! Commands end when the reader of their output leaves, even if the stream is quiet.

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{events_response, watch_response},
};
use tokio::io::AsyncReadExt as _;

use crate::support::{Output, agent, ended, fleet, start, wave};

/// Closes the output after its first bytes, and optionally standard error with it.
async fn abandoned(agent: &FakeAgent, arguments: &[&str], closes_errors: bool) -> Output {
    let mut child = start(&[agent], arguments);
    child.stdout.take().unwrap().read_u8().await.expect("some output");
    child.stderr.take_if(|_| closes_errors);
    ended(child).await
}

#[tokio::test]
async fn logs_and_events_end_with_zero() {
    let StreamStep::Send(watch_response::Item::Event(event)) = wave(8) else {
        unreachable!("it is an event")
    };
    let agent = FakeAgent::start(Script {
        logs: [vec![StreamStep::Send(fleet::lines()), StreamStep::KeepOpen]].into(),
        events: [vec![StreamStep::Send(events_response::Item::Event(event)), StreamStep::KeepOpen]].into(),
        ..Script::default()
    })
    .await;
    for command in ["logs", "events"] {
        let output = abandoned(&agent, &[command, "web", "--follow"], false).await;
        assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{command}");
    }
}

#[tokio::test]
async fn a_watch_of_an_unfinished_rollout_does_not_end_with_zero() {
    for closes_errors in [false, true] {
        let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
        let output = abandoned(&agent, &["watch", "r7", "web"], closes_errors).await;
        assert_eq!(output.code, Some(130), "{}", output.err);
        assert!(
            closes_errors || output.err.contains("output was closed; the rollout continues"),
            "{}",
            output.err
        );
    }
}

#[tokio::test]
async fn a_push_keeps_waiting_for_its_result() {
    let dir = tempfile::tempdir().unwrap();
    let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
    let push = ["push", dir.path().to_str().unwrap(), "web", "--wait", "--timeout", "4s"];
    let output = abandoned(&agent, &push, false).await;
    assert!(output.err.contains("timed out"), "{}", output.err);
}
