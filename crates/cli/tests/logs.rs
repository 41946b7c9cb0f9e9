//! Filters, timestamps and several services in `logs`.

use std::time::UNIX_EPOCH;

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{LogLine, LogLines, LogsRequest, logs_response::Item},
};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{Output, fleet, run, start};

/// Runs `logs` against an agent with three log lines, whose timestamps are exact, estimated and
/// missing. Returns the command's output and the request that the agent received.
async fn logs(arguments: &[&str]) -> (Output, Option<LogsRequest>) {
    let Item::Lines(mut batch) = fleet::lines() else { unreachable!("expected a batch of lines") };
    let line = batch.lines[0].clone();
    batch.lines.push(LogLine { next: 20, estimated: true, ..line.clone() });
    batch.lines.push(LogLine { next: 30, at_ms: None, ..line });
    let script =
        Script { logs: [vec![StreamStep::Send(Item::Lines(batch))]].into(), ..Script::default() };
    let agent = FakeAgent::start(script).await;
    let output = run(&[&agent], &[&["logs", "web"], arguments].concat()).await;
    (output, agent.script().logs_requests.first().cloned())
}

#[tokio::test]
async fn a_pipe_gets_the_time_column_only_on_request() {
    let line = "web h1 dir-2222     #3   serve    │ listening\n";
    for arguments in [&[][..], &["-t", "--no-timestamps"]] {
        let (output, _) = logs(arguments).await;
        assert_eq!((output.out, output.err.as_str()), (line.repeat(3), ""));
    }
    let time = "2026-11-21T03:04:05.120Z";
    assert_eq!(logs(&["-t"]).await.0.out, format!("{time} {line}{time}~ {line}{:24} {line}", "-"));
}

#[tokio::test]
async fn piped_logs_are_merged_by_time_only_on_request() {
    for (arguments, merges) in [
        (&[][..], false),
        (&["--output", "json"], false),
        (&["-t"], true),
        (&["--since", "1h"], true),
    ] {
        assert_eq!(logs(arguments).await.1.unwrap().merge_by_time, merges, "{arguments:?}");
    }
}

#[tokio::test]
async fn since_accepts_times_and_durations() {
    let since = async |text| logs(&["--since", text]).await.1.expect(text).since_ms.unwrap();
    for (text, at_ms) in [
        ("2026-11-21T03:04:05.120Z", 1_795_230_245_120),
        ("2026-11-21T04:04:05+01:00", 1_795_230_245_000),
        ("2026-11-20 22:04 -0500", 1_795_230_240_000),
        ("2026-11-21 03:04:05 UTC", 1_795_230_245_000),
        ("2026-11-21", 1_795_219_200_000),
        ("500years", 0),
    ] {
        assert_eq!(since(text).await, at_ms, "{text}");
    }
    assert_eq!(since("3:04").await % 86_400_000, 11_040_000);
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
    for text in ["1h30m", "-90m", "90 min ago"] {
        let before = now();
        let received = since(text).await;
        assert!((before..=now()).contains(&u128::from(received + 5_400_000)), "{text}");
    }
}

#[tokio::test]
async fn invalid_times_are_rejected_without_a_request() {
    for text in
        ["", "10", "soon", "25:00", "2026-02-30", "21-11-26", "14:03 CET", "99999999999years"]
    {
        let (output, received) = logs(&["--until", text]).await;
        assert_eq!((output.code, received), (Some(64), None), "{text}");
        assert!(output.err.contains("--until") && output.err.contains("2h30m"), "{}", output.err);
    }
    let (output, received) = logs(&["--since", "1h", "--until", "2h"]).await;
    assert_eq!((output.code, received), (Some(64), None));
    assert!(output.err.contains("is later than --until"), "{}", output.err);
}

#[tokio::test]
async fn json_names_the_hosts_that_could_not_filter() {
    let (output, received) = logs(&["-f", "--until", "1h", "--output", "json"]).await;
    assert_eq!(
        output.out.lines().last(),
        Some(r#"{"hosts":["h1"],"item":"unfiltered","service":"web"}"#)
    );
    assert_eq!(
        (output.code, received.unwrap().follow),
        (Some(0), false),
        "a past range has nothing to follow"
    );
}

/// A batch of log lines from `(timestamp, text)` pairs. Each timestamp also serves as the line's
/// position in the log.
fn batch(lines: &[(u64, &str)]) -> StreamStep<Item> {
    let Item::Lines(batch) = fleet::lines() else { unreachable!("expected a batch of lines") };
    let line = |&(at, text): &(u64, &str)| LogLine {
        next: at,
        at_ms: Some(at),
        text: text.into(),
        ..LogLine::default()
    };
    StreamStep::Send(Item::Lines(LogLines { lines: lines.iter().map(line).collect(), ..batch }))
}

fn texts(output: &str) -> Vec<&str> {
    output.lines().map(|line| line.split_once("│ ").expect("missing label").1).collect()
}

#[tokio::test]
async fn grep_matches_the_text_and_searches_all_kept_lines() {
    for (arguments, expected, tail_lines) in [
        (&["--grep", "web|^error"][..], &["error 1"][..], u32::MAX),
        (&["-ig", r"error \d", "-n", "5"], &["error 1", "ERROR 2"], 5),
        (&["--grep", "--nothing"], &[], u32::MAX),
    ] {
        let logs =
            [vec![batch(&[(1, "fine")]), batch(&[(2, "error 1"), (3, "ok"), (4, "ERROR 2")])]]
                .into();
        let agent = FakeAgent::start(Script { logs, ..Script::default() }).await;
        let output = run(&[&agent], &[&["logs", "web"], arguments].concat()).await;
        assert_eq!((output.code, &*texts(&output.out)), (Some(0), expected));
        assert_eq!(output.err.contains("no log lines of web match"), expected.is_empty());
        assert_eq!(agent.script().logs_requests[0].tail_lines, tail_lines);
    }
    let (output, received) = logs(&["--grep", "main("]).await;
    assert_eq!((output.code, received), (Some(64), None));
    assert!(output.err.contains("backslash"), "{}", output.err);
}

fn two_services() -> Script {
    let logs = [
        vec![batch(&[(1, "a"), (4, "d")]), batch(&[(5, "e")])],
        vec![batch(&[(2, "b"), (3, "c"), (6, "f")])],
    ];
    Script { logs: logs.into(), ..Script::default() }
}

#[tokio::test]
async fn several_services_are_merged_by_time_only_on_request() {
    let agent = FakeAgent::start(two_services()).await;
    let output = run(&[&agent], &["logs", "web", "worker", "-t"]).await;
    assert_eq!(texts(&output.out).concat(), "abcdef");
    let agent = FakeAgent::start(two_services()).await;
    let output = run(&[&agent], &["logs", "--service", "web", "--service", "worker"]).await;
    assert_eq!(texts(&output.out).concat(), "adebcf");
    assert!(
        output.out.starts_with("web    h1 ") && output.out.contains("\nworker h1 "),
        "{}",
        output.out
    );
    assert_eq!(run(&[&agent], &["logs", "web", "web"]).await.code, Some(64));
}

#[tokio::test]
async fn quiet_service_does_not_delay_other_logs() {
    let mut script = two_services();
    script.logs.extend([
        vec![StreamStep::KeepOpen],
        vec![batch(&[(7, "skip"), (8, "g")]), StreamStep::KeepOpen],
    ]);
    let agent = FakeAgent::start(script).await;
    let mut child = start(&[&agent], &["logs", "web", "worker", "-tf", "--grep", "^.$"]);
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    for expected in "abcdefg".chars() {
        let line =
            tokio::time::timeout(std::time::Duration::from_secs(30), lines.next_line()).await;
        let line =
            line.expect("timed out waiting for a line").unwrap().expect("unexpected end of output");
        assert!(line.ends_with(expected), "{line}");
    }
    assert!(
        agent.script().logs_requests[2..]
            .iter()
            .all(|request| request.follow && !request.after.is_empty())
    );
}
