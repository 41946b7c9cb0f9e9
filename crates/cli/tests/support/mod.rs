//! Helpers for running the CLI binary against scripted agents.

pub(crate) mod fleet;
pub(crate) mod operators;

use std::{process::Stdio, time::Duration};

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{self, Cursor, Ended, Outcome, PushResponse, watch_response::Item},
};
use model::{
    HostId, Revision, RolloutId,
    fleet::{Cause, Event, EventKind, Failure, PhaseKind},
    time::WallTime,
};
use tokio::process::{Child, Command};

/// Timeout for a command that is expected to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A command's exit code, stdout and stderr.
pub(crate) struct Output {
    pub(crate) code: Option<i32>,
    pub(crate) out: String,
    pub(crate) err: String,
}

/// Builds a CLI command with `agents` in its environment.
pub(crate) fn command(agents: &[String], arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_deployinator"));
    command.args(arguments).env_clear().env("DEPLOYINATOR_AGENTS", agents.join(","));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

pub(crate) fn start(agents: &[&FakeAgent], arguments: &[&str]) -> Child {
    let agents: Vec<String> = agents.iter().map(|agent| agent.address().to_string()).collect();
    command(&agents, arguments).spawn().expect("failed to start the CLI")
}

pub(crate) async fn wait_for_exit(child: Child) -> Output {
    let output = tokio::time::timeout(EXIT_TIMEOUT, child.wait_with_output()).await;
    let output = output.expect("the CLI should exit").expect("failed to read the output");
    let text = |bytes| String::from_utf8(bytes).expect("the output should be UTF-8");
    Output { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}

pub(crate) async fn run(agents: &[&FakeAgent], arguments: &[&str]) -> Output {
    wait_for_exit(start(agents, arguments)).await
}

pub(crate) fn event(revision: u64, kind: EventKind) -> StreamStep<Item> {
    let host = matches!(kind, EventKind::HostFailed { .. }).then(|| "h1".parse().unwrap());
    StreamStep::Send(Item::Event(v1::Event::from(&Event {
        revision: Revision(revision),
        index: 0,
        at: WallTime(3_723_004),
        service: Some("web".parse().unwrap()),
        rollout: Some(RolloutId(7)),
        host,
        kind,
    })))
}

/// An event that prints as "wave N has soaked", where N is `revision`. [`waves`] finds these lines
/// in the output.
pub(crate) fn wave(revision: u64) -> StreamStep<Item> {
    event(revision, EventKind::WaveSoaked { wave: u32::try_from(revision).unwrap() - 1 })
}

/// The numbers of the soaked waves in the output, in order.
pub(crate) fn waves(text: &str) -> Vec<u64> {
    let numbers =
        text.lines().filter_map(|line| line.split("wave ").nth(1)?.strip_suffix(" has soaked"));
    numbers.map(|number| number.parse().unwrap()).collect()
}

pub(crate) fn failure() -> Failure {
    let lines: String = (1..=40).map(|n| format!("line {n}\n")).collect();
    Failure {
        phase: PhaseKind::Probing,
        cause: Cause::Release,
        reason: "exited with code 3".into(),
        tail: lines.into(),
    }
}

/// The message that ends the watch of rollout r7, with the exit code for `outcome`.
pub(crate) fn end(outcome: Outcome) -> Ended {
    let exit_code = match outcome {
        Outcome::Completed => 0,
        Outcome::RollbackFailed => 2,
        Outcome::Halted => 3,
        Outcome::Superseded => 4,
        _ => 1,
    };
    let h1: HostId = "h1".parse().unwrap();
    let failures = (exit_code != 0).then(|| api::failure_to_wire(&h1, None, &failure()));
    Ended {
        rollout: 7,
        outcome: outcome.into(),
        exit_code,
        superseded_by: (outcome == Outcome::Superseded).then_some(11),
        failures: failures.into_iter().collect(),
        ..Ended::default()
    }
}

pub(crate) fn send_end(outcome: Outcome) -> StreamStep<Item> {
    StreamStep::Send(Item::Ended(end(outcome)))
}

/// An agent that accepts a push as r7, and streams `watch` to the first watcher.
pub(crate) async fn agent(watch: Vec<StreamStep<Item>>) -> FakeAgent {
    let after = Some(Cursor::end_of(Revision(6)));
    let pushed = PushResponse { rollout: 7, after, ..PushResponse::default() };
    FakeAgent::start(Script {
        push: Some(Ok(pushed)),
        watches: [watch].into(),
        ..Script::default()
    })
    .await
}
