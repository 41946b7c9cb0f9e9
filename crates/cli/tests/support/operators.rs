//! Scripted agents and assertions for operator commands.

use api::{
    Operation,
    fake::{FakeAgent, OperatorRequest, Script},
    v1::StatusResponse,
};

use super::{Output, fleet};

/// An agent whose fleet is in the middle of a rollout.
pub(crate) async fn agent() -> FakeAgent {
    let script = Script {
        status: Some(Ok(fleet::status())),
        cluster: Some(Ok(fleet::cluster())),
        history: fleet::history(),
        ..Script::default()
    };
    FakeAgent::start(script).await
}

/// An agent that returns these statuses in order, and then repeats the last one.
pub(crate) async fn agent_with_statuses(statuses: Vec<StatusResponse>) -> FakeAgent {
    let last = statuses.last().cloned().expect("statuses should not be empty");
    let statuses = statuses.into();
    FakeAgent::start(Script { statuses, status: Some(Ok(last)), ..Script::default() }).await
}

/// The `Operation`s that the agent received. Excludes calls that have their own response type.
pub(crate) fn operations(agent: &FakeAgent) -> Vec<Operation> {
    let as_operation = |received: &OperatorRequest| {
        if let OperatorRequest::Operation(it) = received { Some(it.clone()) } else { None }
    };
    agent.script().operator_requests.iter().filter_map(as_operation).collect()
}

pub(crate) fn assert_contains(output: &Output, expected: &[&str]) {
    for part in expected {
        assert!(output.out.contains(part), "{part:?} is not in:\n{}{}", output.out, output.err);
    }
}
