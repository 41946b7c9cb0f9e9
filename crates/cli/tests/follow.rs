//! `status --follow` in a pipe. `screens.rs` covers terminals.

use std::time::Duration;

use api::{
    fake::{FakeAgent, Script},
    refusal,
    v1::StatusResponse,
};
use model::fleet::Refusal;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    time::timeout,
};

use crate::support::{fleet, run, start, wait_for_exit};

/// An agent that returns each status once, and then an error that ends the command.
pub(crate) async fn scripted_agent(statuses: Vec<StatusResponse>) -> FakeAgent {
    let unknown_service =
        Refusal::UnknownService { service: "web".parse().unwrap(), declared: Vec::new() };
    let status = Some(Err(refusal::refused(&unknown_service)));
    FakeAgent::start(Script { statuses: statuses.into(), status, ..Script::default() }).await
}

/// `fleet::status()` as it would be ten seconds later.
fn later_status() -> StatusResponse {
    let mut status = fleet::status();
    status.revision += 1;
    status.services[0].holds[0].lasted_ms += 10_000;
    for host in &mut status.services[0].hosts {
        let probe = host.health.as_mut().and_then(|health| health.probe.as_mut());
        let timers = [
            host.silent_ms.as_mut(),
            host.change.as_mut().map(|it| &mut it.since_ms),
            probe.map(|it| &mut it.ago_ms),
        ];
        timers.into_iter().flatten().for_each(|ms| *ms += 10_000);
    }
    status
}

#[tokio::test]
async fn a_pipe_gets_the_status_and_then_only_its_changes() {
    let mut changed = later_status();
    changed.services[0].holds.clear();
    changed.services[0].hosts[0].trouble = "the disk is full".into();
    changed.services[0].mixed = true;
    changed.services[0].hosts.remove(2);
    let output = run(
        &[&scripted_agent(vec![fleet::status(), later_status(), changed]).await],
        &["status", "--follow", "--details"],
    )
    .await;
    let ["", first, change] = output.out.split("--- ").collect::<Vec<_>>()[..] else {
        panic!("{}", output.out)
    };
    assert!(
        first.contains("needs action: h2 is unreachable") && first.contains("  h4  "),
        "{first}"
    );
    for expected in ["\nweb  ", "the disk is full", "h3  removed", "ended: h2 is unreachable"] {
        assert!(change.contains(expected), "no {expected:?} in {change}");
    }
    assert!(
        !change.contains("  h4  ") && !change.contains("cluster") && !output.out.contains('\x1b'),
        "{change}"
    );
    assert!(change.contains("different releases") && !change.contains("rollout slots"), "{change}");
    assert_eq!(output.code, Some(5), "a refusal is not retried");
}

#[tokio::test]
async fn lost_quorum_does_not_report_holds_as_ended() {
    let mut stale = fleet::stale(fleet::status(), fleet::without_h2("no leader answers"));
    stale.services[0].holds.clear();
    let output = run(
        &[&scripted_agent(vec![fleet::status(), stale, fleet::status()]).await],
        &["status", "-f"],
    )
    .await;
    let ["", _, lost, recovered] = output.out.split("--- ").collect::<Vec<_>>()[..] else {
        panic!("{}", output.out)
    };
    assert!(lost.contains("STALE") && !lost.contains("ended:"), "{lost}");
    assert!(recovered.contains("needs action:") && !recovered.contains("STALE"), "{recovered}");
}

#[tokio::test]
async fn json_fails_over_and_exits_when_pipe_closes() {
    let first = FakeAgent::start(Script {
        statuses: [fleet::status(), later_status()].into(),
        ..Script::default()
    })
    .await;
    let second = FakeAgent::start(Script::default()).await;
    let mut child = start(&[&first, &second], &["status", "--follow", "--output", "json"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = async || -> Value {
        let line = timeout(Duration::from_secs(30), lines.next_line())
            .await
            .expect("timed out waiting for a line");
        serde_json::from_str(&line.unwrap().expect("unexpected end of output")).unwrap()
    };
    let status = next().await;
    assert_eq!(status["item"], "status");
    assert_eq!(
        status["services"][0]["holds"][0]["needs_person"], true,
        "needs_person should be inferred for older agents"
    );
    assert_eq!(next().await["item"], "unavailable");
    second.script().status = Some(Ok(fleet::status()));
    assert_eq!(next().await, status);
    drop(lines);
    assert_eq!(wait_for_exit(child).await.code, Some(0));
}

#[tokio::test]
async fn initial_error_exits_without_retry() {
    let unavailable = FakeAgent::start(Script::default()).await;
    assert_eq!(run(&[&unavailable], &["status", "--follow"]).await.code, Some(69));
    assert_eq!(run(&[&unavailable], &["status", "--follow", "--check"]).await.code, Some(64));
}
