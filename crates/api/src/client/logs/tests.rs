use super::*;
use crate::{
    LogKey,
    fake::{FakeAgent, Script, StreamStep},
    v1::{LogGap, LogHost, LogLine, LogLines, LogPlace, LogStream, LogsRequest},
};

fn position(host: &str, attempt: u64, offset: u64) -> LogPlace {
    let log_key = LogKey { host: host.into(), instance: 0, stream: LogStream::Serve.into() };
    LogPlace::at(&log_key, attempt, offset)
}

fn host_reached(position: LogPlace) -> StreamStep<Item> {
    let host = position.host.clone();
    StreamStep::Send(Item::Host(LogHost {
        host,
        reached: true,
        places: vec![position],
        ..Default::default()
    }))
}

/// Lines that end at the given offsets.
fn lines(host: &str, attempt: u64, ends: &[u64]) -> StreamStep<Item> {
    let line = |next: &u64| LogLine {
        offset: next - 5,
        next: *next,
        text: format!("to {next}"),
        ..Default::default()
    };
    let LogPlace { host, stream, .. } = position(host, attempt, 0);
    let lines = ends.iter().map(line).collect();
    StreamStep::Send(Item::Lines(LogLines { host, stream, attempt, lines, ..Default::default() }))
}

fn gap(from: LogPlace, to: LogPlace) -> StreamStep<Item> {
    StreamStep::Send(Item::Gap(LogGap { from: Some(from), to: Some(to), lost_bytes: Some(7) }))
}

async fn agent(logs: Vec<StreamStep<Item>>) -> FakeAgent {
    FakeAgent::start(Script { logs: [logs].into(), ..Script::default() }).await
}

fn request() -> LogsRequest {
    LogsRequest { service: "web".into(), tail_lines: 10, follow: true, ..Default::default() }
}

/// Collects a summary of each message, up to the line `until`.
async fn read_until(logs: &mut Logs, until: (&str, u64, u64)) -> Vec<String> {
    let mut summaries = Vec::new();
    let last = format!("{} {} {}", until.0, until.1, until.2);
    while summaries.last() != Some(&last) {
        match logs.next().await.unwrap().expect("the stream should stay open") {
            Step::Item(Item::Lines(batch)) => {
                let line =
                    |line: &LogLine| format!("{} {} {}", batch.host, batch.attempt, line.next);
                summaries.extend(batch.lines.iter().map(line));
            }
            Step::Item(Item::Gap(_)) => summaries.push("gap".into()),
            Step::Item(Item::Host(host)) => summaries.push(host.host),
            Step::Lost(_) => summaries.push("lost".into()),
            Step::Waiting(_) => (),
        }
    }
    summaries
}

#[tokio::test]
async fn failover_resumes_logs_without_duplicates() {
    let first = vec![
        host_reached(position("h1", 2, 10)),
        host_reached(position("h2", 1, u64::MAX)),
        lines("h1", 2, &[15, 20]),
        StreamStep::Fail(None),
    ];
    // The second agent repeats lines that the client already has.
    let second = vec![
        host_reached(position("h1", 2, 20)),
        lines("h1", 2, &[15, 20]),
        lines("h1", 2, &[20, 25]),
        lines("h2", 2, &[5]),
        StreamStep::KeepOpen,
    ];
    let first = agent(first).await;
    let second = agent(second).await;
    let client = Client::new(vec![first.address().clone(), second.address().clone()]);
    let mut logs = client.logs(request());
    let summaries = read_until(&mut logs, ("h2", 2, 5)).await;
    assert_eq!(summaries, ["h1", "h2", "h1 2 15", "h1 2 20", "lost", "h1", "h1 2 25", "h2 2 5"]);
    let received = &second.script().logs_requests[0];
    assert_eq!((received.tail_lines, received.follow), (10, true));
    assert_eq!(
        received.after,
        [position("h1", 2, 20), position("h2", 1, u64::MAX)],
        "hosts without lines should resume too"
    );
}

#[tokio::test]
async fn gap_moves_position_even_backwards() {
    let first = vec![
        host_reached(position("h1", 2, 0)),
        lines("h1", 2, &[90]),
        gap(position("h1", 2, 90), position("h1", 2, 0)),
        lines("h1", 2, &[30]),
        StreamStep::Fail(None),
    ];
    let first = agent(first).await;
    let second = agent(vec![lines("h1", 2, &[35]), StreamStep::KeepOpen]).await;
    let client = Client::new(vec![first.address().clone(), second.address().clone()]);
    let summaries = read_until(&mut client.logs(request()), ("h1", 2, 35)).await;
    assert_eq!(summaries, ["h1", "h1 2 90", "gap", "h1 2 30", "lost", "h1 2 35"]);
    assert_eq!(second.script().logs_requests[0].after, [position("h1", 2, 30)]);
}

#[tokio::test]
async fn logs_end_without_follow() {
    let live = agent(vec![host_reached(position("h1", 2, 0)), lines("h1", 2, &[5])]).await;
    let client = Client::new(vec![live.address().clone()]);
    let request = LogsRequest { follow: false, after: vec![position("h1", 2, 0)], ..request() };
    let mut logs = client.logs(request);
    assert_eq!(read_until(&mut logs, ("h1", 2, 5)).await, ["h1", "h1 2 5"]);
    assert_eq!(logs.next().await.unwrap(), None);
    assert_eq!(live.script().logs_requests[0].after, [position("h1", 2, 0)]);
}
