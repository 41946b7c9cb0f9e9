//! Commands exit when their output pipe is closed, even if the stream is idle.

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{events_response, watch_response},
};
use tokio::io::AsyncReadExt as _;

use crate::support::{Output, agent, fleet, start, wait_for_exit, wave};

/// Runs the CLI and closes its stdout after the first byte. With `close_stderr`, closes its stderr
/// too.
async fn run_and_close_stdout(agent: &FakeAgent, arguments: &[&str], close_stderr: bool) -> Output {
    let mut child = start(&[agent], arguments);
    child.stdout.take().unwrap().read_u8().await.expect("missing output");
    child.stderr.take_if(|_| close_stderr);
    wait_for_exit(child).await
}

#[tokio::test]
async fn logs_and_events_exit_0_on_closed_pipe() {
    let StreamStep::Send(watch_response::Item::Event(event)) = wave(8) else {
        unreachable!("expected an event")
    };
    let agent = FakeAgent::start(Script {
        logs: [vec![StreamStep::Send(fleet::lines()), StreamStep::KeepOpen]].into(),
        events: [vec![StreamStep::Send(events_response::Item::Event(event)), StreamStep::KeepOpen]]
            .into(),
        ..Script::default()
    })
    .await;
    for command in ["logs", "events"] {
        let output =
            run_and_close_stdout(&agent, &[command, "web", "--follow", "--details"], false).await;
        assert_eq!((output.code, output.err.as_str()), (Some(0), ""), "{command}");
    }
}

#[tokio::test]
async fn unfinished_watch_exits_130_on_closed_pipe() {
    for close_stderr in [false, true] {
        let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
        let output = run_and_close_stdout(&agent, &["watch", "r7", "web"], close_stderr).await;
        assert_eq!(output.code, Some(130), "{}", output.err);
        assert!(
            close_stderr || output.err.contains("output was closed; the rollout continues"),
            "{}",
            output.err
        );
    }
}

#[tokio::test]
async fn push_keeps_waiting_on_closed_pipe() {
    let dir = tempfile::tempdir().unwrap();
    let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
    let push = ["push", dir.path().to_str().unwrap(), "web", "--wait", "--timeout", "4s"];
    let output = run_and_close_stdout(&agent, &push, false).await;
    assert!(output.err.contains("timed out"), "{}", output.err);
}
