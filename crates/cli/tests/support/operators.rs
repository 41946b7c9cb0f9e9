//! Scripted agents and assertions for operator commands.

use api::{
    Operation,
    fake::{FakeAgent, Operated, Script},
    v1::StatusResponse,
};

use super::{Said, fleet};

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
pub(crate) async fn with(statuses: Vec<StatusResponse>) -> FakeAgent {
    let last = statuses.last().cloned().expect("a status");
    let statuses = statuses.into();
    FakeAgent::start(Script { statuses, status: Some(Ok(last)), ..Script::default() }).await
}

/// The `Operation`s that the agent received. Excludes calls that have their own response type.
pub(crate) fn asked(agent: &FakeAgent) -> Vec<Operation> {
    let plain = |asked: &Operated| if let Operated::Operation(it) = asked { Some(it.clone()) } else { None };
    agent.script().operated.iter().filter_map(plain).collect()
}

pub(crate) fn contains(said: &Said, words: &[&str]) {
    for word in words {
        assert!(said.out.contains(word), "{word:?} is not in:\n{}{}", said.out, said.err);
    }
}
