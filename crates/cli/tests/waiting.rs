//! `push --wait` and `watch` return the correct exit code, even if agents fail meanwhile.

use std::time::{Duration, Instant};

use api::{
    fake::{FakeAgent, Script, StreamStep},
    refusal,
    v1::{
        Cursor, Gap, Outcome, Rollout, RolloutKind, RolloutWord, events_response,
        watch_response::Item,
    },
};
use model::{
    Revision,
    fleet::{EventKind, Refusal},
};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{
    agent, command, end, event, failure, fleet, run, send_end, start, wait_for_exit, wave, waves,
};

const WATCH: [&str; 4] = ["watch", "r7", "--service", "web"];

#[tokio::test]
async fn completed_push_exits_0() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().to_str().unwrap();
    let agent = agent(vec![wave(8), send_end(Outcome::Completed)]).await;
    let push = ["push", source, "--service", "web", "--wait", "--by", "ada", "--reason", "as told"];
    let output = run(&[&agent], &[&push[..], &["--details"]].concat()).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert!(output.out.contains("completed"), "{}", output.out);
    assert_eq!(waves(&output.out), [8]);

    let received = agent.script().pushed[0].clone();
    assert_eq!(received.source, dir.path().canonicalize().unwrap().to_str().unwrap());
    let by = received.by.unwrap();
    assert_eq!((by.name.as_str(), by.reason.as_str()), ("ada", "as told"));
    let watched = agent.script().watch_requests[0].clone();
    assert_eq!(watched.rollout, Some(7));
    assert_eq!(watched.after, Some(Cursor::end_of(Revision(6))));
}

#[tokio::test]
async fn unknown_messages_do_not_end_watch() {
    let agent =
        agent(vec![wave(8), StreamStep::SendUnknown, wave(9), send_end(Outcome::Completed)]).await;
    let output = run(&[&agent], &WATCH).await;
    assert_eq!(
        (output.code, waves(&output.out)),
        (Some(0), vec![8, 9]),
        "{}{}",
        output.out,
        output.err
    );
}

#[tokio::test]
async fn a_pipe_gets_plain_lines_with_times_and_no_escapes() {
    let agent = agent(vec![wave(8), send_end(Outcome::Completed)]).await;
    let output = run(&[&agent], &WATCH).await;
    assert!(!output.out.contains('\x1b'), "{:?}", output.out);
    assert!(output.out.starts_with("1970-01-01 (UTC)\n01:02:03.004"), "{}", output.out);
}

#[tokio::test]
async fn colour_setting_is_respected() {
    let steps = || vec![wave(8), send_end(Outcome::Completed)];
    let always = agent(steps()).await;
    let never = agent(steps()).await;
    let output = run(&[&always], &[&WATCH[..], &["--color", "always"]].concat()).await;
    assert!(output.out.contains("\x1b["), "{:?}", output.out);
    let output = run(&[&never], &[&WATCH[..], &["--color", "never"]].concat()).await;
    assert!(!output.out.contains('\x1b'), "{:?}", output.out);
}

#[tokio::test]
async fn watch_follows_rollback_and_shows_failure_output() {
    let mut last = end(Outcome::RolledBack);
    (last.rollback, last.rollback_outcome) = (Some(9), Some(Outcome::Completed.into()));
    let failed = EventKind::HostFailed { release: None, failure: failure() };
    let agent = agent(vec![event(8, failed), wave(9), StreamStep::Send(Item::Ended(last))]).await;
    let output = run(&[&agent], &WATCH).await;
    assert_eq!(output.code, Some(1), "{}{}", output.out, output.err);
    assert!(output.out.contains("rollback r9: completed"), "{}", output.out);
    assert!(output.out.contains("exited with code 3"), "{}", output.out);
    assert!(output.out.contains("│ line 40") && output.out.contains("│ line 26"), "{}", output.out);
    assert!(!output.out.contains("│ line 25"), "{}", output.out);
}

#[tokio::test]
async fn each_outcome_has_its_own_exit_code() {
    let cases = [
        (Outcome::FailedInMigration, 1),
        (Outcome::Failed, 1),
        (Outcome::Aborted, 1),
        (Outcome::RollbackFailed, 2),
        (Outcome::Halted, 3),
        (Outcome::Superseded, 4),
    ];
    for (outcome, code) in cases {
        let agent = agent(vec![send_end(outcome)]).await;
        let output = run(&[&agent], &WATCH).await;
        assert_eq!(output.code, Some(code), "{outcome:?}: {}{}", output.out, output.err);
        assert!(output.out.contains(&outcome.to_string()), "{outcome:?}: {}", output.out);
    }
}

#[tokio::test]
async fn halted_and_superseded_rollouts_are_explained() {
    let mut halted = end(Outcome::Halted);
    (halted.reason, halted.next) = ("failed on h1".into(), "`resume` or `abort`".into());
    let halted = agent(vec![StreamStep::Send(Item::Ended(halted))]).await;
    let output = run(&[&halted], &WATCH).await;
    assert!(output.out.contains("halted: failed on h1"), "{}", output.out);
    assert!(output.out.contains("`resume` or `abort`"), "{}", output.out);

    let superseded = Outcome::Superseded;
    let superseded = agent(vec![send_end(superseded)]).await;
    assert!(run(&[&superseded], &WATCH).await.out.contains("superseded by r11"));
}

#[tokio::test]
async fn timeout_reports_that_rollout_continues() {
    let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
    let output = run(&[&agent], &[&WATCH[..], &["--timeout", "300ms"]].concat()).await;
    assert_eq!(output.code, Some(75), "{}{}", output.out, output.err);
    assert!(output.err.contains("the rollout continues"), "{}", output.err);
}

#[tokio::test]
async fn ctrl_c_reports_that_rollout_continues() {
    let agent = agent(vec![wave(8), StreamStep::KeepOpen]).await;
    let mut child = start(&[&agent], &WATCH);
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    let first = tokio::time::timeout(Duration::from_secs(30), out.read_line(&mut line)).await;
    first.expect("timed out waiting for the first line").unwrap();
    let pid = rustix::process::Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let output = wait_for_exit(child).await;
    assert_eq!(output.code, Some(130), "{}", output.err);
    assert!(output.err.contains("the rollout continues"), "{}", output.err);
}

#[tokio::test]
async fn failover_neither_drops_nor_repeats_events() {
    let first = agent(vec![wave(8), wave(9), StreamStep::Fail(None)]).await;
    let second = agent(vec![wave(9), wave(10), send_end(Outcome::Completed)]).await;
    let output = run(&[&first, &second], &WATCH).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert_eq!(waves(&output.out), [8, 9, 10]);
    assert!(
        output.out.contains(&first.address().to_string()),
        "the lost agent should be reported: {}",
        output.out
    );
}

#[tokio::test]
async fn event_gap_is_reported() {
    let gap = Gap { resumes_at: Some(Cursor { revision: 20, index: 0 }) };
    let steps = vec![StreamStep::Send(Item::Gap(gap)), wave(20), send_end(Outcome::Completed)];
    let output = run(&[&agent(steps).await], &WATCH).await;
    assert!(output.out.contains("20.0"), "{}", output.out);
    assert_eq!(waves(&output.out), [20]);
}

#[tokio::test]
async fn json_prints_one_object_per_line_and_summary() {
    let dir = tempfile::tempdir().unwrap();
    let push =
        ["push", dir.path().to_str().unwrap(), "--service", "web", "--wait", "--output", "json"];
    let output = run(&[&agent(vec![wave(8), send_end(Outcome::Halted)]).await], &push).await;
    let lines: Vec<Value> =
        output.out.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let items: Vec<&str> = lines.iter().map(|line| line["item"].as_str().unwrap()).collect();
    assert_eq!(items, ["begun", "event", "ended"]);
    assert_eq!((&lines[2]["outcome"], &lines[2]["exit_code"]), (&"halted".into(), &3.into()));
    assert_eq!(lines[1]["cursor"], "8.0");
    assert_eq!(output.code, Some(3));
}

#[tokio::test]
async fn unreachable_fleet_fails_within_five_seconds() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dead_address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let dir = tempfile::tempdir().unwrap();
    let began = Instant::now();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web", "--wait"];
    let output =
        wait_for_exit(command(std::slice::from_ref(&dead_address), &push).spawn().unwrap()).await;
    assert_eq!(output.code, Some(69), "{}", output.err);
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "deadline has elapsed: took {:?}",
        began.elapsed()
    );
    assert!(output.err.contains(&dead_address) && output.err.contains("next: "), "{}", output.err);
}

#[tokio::test]
async fn no_quorum_lists_missing_voters() {
    let stale = fleet::without_h2("h2 and h3 do not answer");
    let script = Script { push: Some(Err(refusal::no_quorum(&stale))), ..Script::default() };
    let dir = tempfile::tempdir().unwrap();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web"];
    let output = run(&[&FakeAgent::start(script).await], &push).await;
    assert_eq!(output.code, Some(69), "{}", output.err);
    assert!(output.err.contains("h2 and h3 do not answer"), "{}", output.err);
}

#[tokio::test]
async fn refusal_exits_5_with_next_step() {
    let quarantined =
        Refusal::Quarantined { release: "abc".parse().unwrap(), reason: "exited".into() };
    let script = Script { push: Some(Err(refusal::refused(&quarantined))), ..Script::default() };
    let agent = FakeAgent::start(script).await;
    let dir = tempfile::tempdir().unwrap();
    let output =
        run(&[&agent], &["push", dir.path().to_str().unwrap(), "--service", "web", "--wait"]).await;
    assert_eq!(output.code, Some(5), "{}", output.err);
    assert!(output.err.contains("release abc is quarantined: exited"), "{}", output.err);
    assert!(output.err.contains("quarantine lift abc"), "{}", output.err);

    let missing = dir.path().join("missing");
    let output = run(&[&agent], &["push", missing.to_str().unwrap(), "--service", "web"]).await;
    assert_eq!(output.code, Some(5), "{}", output.err);
    assert!(output.err.contains("missing"), "{}", output.err);
    assert_eq!(agent.script().pushed.len(), 1, "a missing directory was pushed");
}

#[tokio::test]
async fn usage_error_exits_64_without_requests() {
    let dir = tempfile::tempdir().unwrap();
    let policy = dir.path().join("policy.toml");
    std::fs::write(&policy, "max_unavailable = 0\n").unwrap();
    let agent = agent(Vec::new()).await;
    let source = dir.path().to_str().unwrap();
    for arguments in [
        &["push"][..],
        &["no-such-verb"],
        &["watch", "r7x", "--service", "web"],
        &["push", source, "--service", "web", "--policy", policy.to_str().unwrap()],
    ] {
        let output = run(&[&agent], arguments).await;
        assert_eq!(output.code, Some(64), "{arguments:?}: {}", output.err);
    }
    assert!(agent.script().pushed.is_empty() && agent.script().watch_requests.is_empty());
}

#[tokio::test]
async fn event_stream_fails_over_to_next_agent() {
    let item = |step| match step {
        StreamStep::Send(Item::Event(event)) => {
            StreamStep::Send(events_response::Item::Event(event))
        }
        _ => panic!("no event"),
    };
    let first = vec![item(wave(8)), StreamStep::Fail(None)];
    let first = FakeAgent::start(Script { events: [first].into(), ..Script::default() }).await;
    let second = vec![item(wave(9))];
    let second = FakeAgent::start(Script { events: [second].into(), ..Script::default() }).await;
    let output = run(&[&first, &second], &["events", "--after", "7.0", "--details"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_eq!(waves(&output.out), [8, 9]);
    assert_eq!(first.script().events_requests[0].after, Some(Cursor { revision: 7, index: 0 }));
}

/// A status in which r7 is in the given phase, after its canary wave has soaked.
fn past_canary(phase: RolloutWord) -> StreamStep<Item> {
    let mut snapshot = fleet::status();
    snapshot.services[0].active =
        Some(Rollout { id: 7, phase: fleet::in_phase(phase), ..fleet::rollout() });
    StreamStep::Send(Item::Picture(snapshot))
}

fn canary_soaked() -> StreamStep<Item> {
    event(8, EventKind::WaveSoaked { wave: 0 })
}

#[tokio::test]
async fn until_canary_exits_0_while_rollout_continues() {
    let dir = tempfile::tempdir().unwrap();
    let push = ["push", dir.path().to_str().unwrap(), "--service", "web", "--until", "canary"];
    let agent =
        agent(vec![canary_soaked(), past_canary(RolloutWord::Rolling), StreamStep::KeepOpen]).await;
    let output = run(&[&agent], &push).await;
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    assert!(
        output.out.contains("r7 continues; follow it: `deployinator watch r7 --service web`"),
        "{}",
        output.out
    );

    let failed = self::agent(vec![send_end(Outcome::RolledBack)]).await;
    assert_eq!(
        run(&[&failed], &push).await.code,
        Some(1),
        "it failed before the canary wave had soaked"
    );
}

#[tokio::test]
async fn until_canary_keeps_finished_or_halted_exit_code() {
    let cases = [
        (None, Outcome::Completed, 0),
        (None, Outcome::RolledBack, 1),
        (None, Outcome::Aborted, 1),
        (None, Outcome::RollbackFailed, 2),
        (None, Outcome::Superseded, 4),
        (Some(RolloutWord::Halted), Outcome::Halted, 3),
        (Some(RolloutWord::RollingBack), Outcome::RolledBack, 1),
    ];
    for (phase, outcome, code) in cases {
        // The event stream shows that the canary wave had soaked.
        let mut steps = vec![canary_soaked()];
        steps.extend(phase.map(past_canary));
        steps.push(send_end(outcome));
        let output =
            run(&[&agent(steps).await], &[&WATCH[..], &["--until", "canary"]].concat()).await;
        assert_eq!(output.code, Some(code), "{outcome:?}: {}{}", output.out, output.err);
    }
}

#[tokio::test]
async fn watch_without_id_includes_rolled_back_rollout() {
    let kind = RolloutKind::RollbackOf.into();
    let rollback_of = Some(7);
    let mut snapshot = fleet::status();
    snapshot.services[0].active = Some(Rollout { id: 9, kind, rollback_of, ..fleet::rollout() });
    let snapshot = StreamStep::Send(Item::Picture(snapshot));
    let first = agent(vec![snapshot, StreamStep::Fail(None)]).await;
    let second = agent(vec![send_end(Outcome::RolledBack)]).await;
    let output = run(&[&first, &second], &["watch", "--service", "web"]).await;
    assert_eq!(output.code, Some(1), "{}{}", output.out, output.err);
    let received: Vec<_> =
        [&first, &second].iter().map(|agent| agent.script().watch_requests[0].rollout).collect();
    assert_eq!(received, [None, Some(7)], "the watch should follow r7, not its rollback");
}

#[tokio::test]
async fn timeout_without_quorum_reports_no_quorum() {
    let snapshot = fleet::stale(fleet::status(), fleet::without_h2("no answer from h2"));
    let agent = agent(vec![StreamStep::Send(Item::Picture(snapshot)), StreamStep::KeepOpen]).await;
    let output = run(&[&agent], &["watch", "r42", "--service", "web", "--timeout", "1s"]).await;
    assert_eq!(output.code, Some(69), "{}{}", output.out, output.err);
    assert!(output.out.contains("no answer from h2"), "{}", output.out);
    assert!(
        output.err.contains("no answer from h2") && output.err.contains("watch r42"),
        "{}",
        output.err
    );
}

#[tokio::test]
async fn timeout_without_any_response_exits_69() {
    // Like a hung agent: the kernel accepts connections, but nothing responds.
    let unresponsive = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = unresponsive.local_addr().unwrap().to_string();
    let watch = [&WATCH[..], &["--timeout", "500ms"]].concat();
    let output =
        wait_for_exit(command(std::slice::from_ref(&address), &watch).spawn().unwrap()).await;
    assert_eq!(output.code, Some(69), "{}{}", output.out, output.err);
    assert!(output.err.contains("no agent has answered"), "{}", output.err);
    drop(unresponsive);
}

#[tokio::test]
async fn watch_waits_for_channel_download() {
    use api::v1::{Channel, ServiceStatus, StatusResponse};

    let refused = Some(format!("https://releases/web {}", Channel::FETCHING));
    let channel = Some(Channel { refused, ..Default::default() });
    let services = vec![ServiceStatus { service: "web".into(), channel, ..Default::default() }];
    let status = StreamStep::Send(Item::Picture(StatusResponse { services, ..Default::default() }));
    let agent = agent(vec![status, send_end(Outcome::Completed)]).await;
    agent.script().watches.push_back(vec![send_end(Outcome::RolledBack)]);
    let output = run(&[&agent], &["watch", "web"]).await;
    assert!(output.code == Some(1) && output.out.contains("not been pushed yet"), "{}", output.out);
}
