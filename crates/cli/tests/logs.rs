//! Time filters and timestamps of `logs`.

use std::time::UNIX_EPOCH;

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{LogLine, LogsRequest, logs_response::Item},
};

use crate::support::{Output, fleet, run};

/// Runs `logs` against an agent that has an exact, an estimated and an untimed line.
async fn logs(arguments: &[&str]) -> (Output, Option<LogsRequest>) {
    let Item::Lines(mut batch) = fleet::lines() else { unreachable!("it is a batch of lines") };
    let line = batch.lines[0].clone();
    batch.lines.push(LogLine { next: 20, estimated: true, ..line.clone() });
    batch.lines.push(LogLine { next: 30, at_ms: None, ..line });
    let script = Script { logs: [vec![StreamStep::Send(Item::Lines(batch))]].into(), ..Script::default() };
    let agent = FakeAgent::start(script).await;
    let output = run(&[&agent], &[&["logs", "web"], arguments].concat()).await;
    (output, agent.script().read.first().cloned())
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
async fn a_pipe_is_merged_by_time_only_on_request() {
    for (arguments, merges) in
        [(&[][..], false), (&["--output", "json"], false), (&["-t"], true), (&["--since", "1h"], true)]
    {
        assert_eq!(logs(arguments).await.1.unwrap().merge_by_time, merges, "{arguments:?}");
    }
}

#[tokio::test]
async fn times_and_durations_are_understood() {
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
        let (before, asked) = (now(), since(text).await);
        assert!((before..=now()).contains(&u128::from(asked + 5_400_000)), "{text}");
    }
}

#[tokio::test]
async fn bad_times_are_explained_before_any_agent_is_asked() {
    for text in ["", "10", "soon", "25:00", "2026-02-30", "21-11-26", "14:03 CET", "99999999999years"] {
        let (output, asked) = logs(&["--until", text]).await;
        assert_eq!((output.code, asked), (Some(64), None), "{text}");
        assert!(output.err.contains("--until") && output.err.contains("2h30m"), "{}", output.err);
    }
    let (output, asked) = logs(&["--since", "1h", "--until", "2h"]).await;
    assert_eq!((output.code, asked), (Some(64), None));
    assert!(output.err.contains("is later than --until"), "{}", output.err);
}

#[tokio::test]
async fn json_names_the_hosts_that_could_not_filter() {
    let (output, asked) = logs(&["-f", "--until", "1h", "--output", "json"]).await;
    assert_eq!(output.out.lines().last(), Some(r#"{"hosts":["h1"],"item":"unfiltered","service":"web"}"#));
    assert_eq!((output.code, asked.unwrap().follow), (Some(0), false), "a past range has nothing to follow");
}
