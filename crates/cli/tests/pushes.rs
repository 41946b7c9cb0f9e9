//! How `history`, `watch` and `logs` present pushes and their commits.

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{HistoryResponse, Outcome, Rollout, RolloutKind, watch_response::Item},
};
use model::fleet::{EventKind, Operator};

use crate::{
    screens::on_terminal,
    status::healthy,
    support::{agent, event, fleet, operators::assert_contains, run, send_end, wave},
};

async fn agent_with_history(rollouts: Vec<Rollout>) -> FakeAgent {
    let history = HistoryResponse { rollouts, ..fleet::history() };
    FakeAgent::start(Script { history, logs: [vec![]].into(), ..Script::default() }).await
}

#[tokio::test]
async fn history_limits_pushes_and_says_who_aborted() {
    let abort = Rollout {
        id: 31,
        kind: RolloutKind::RollbackOf.into(),
        rollback_of: Some(30),
        aborted: true,
        by: fleet::by("bob", "wrong branch"),
        phase: fleet::ended_phase(Outcome::Completed, 0),
        ..fleet::rollout()
    };
    let older = Rollout { id: 20, ..fleet::failed() };
    let agent = agent_with_history(vec![abort, fleet::failed(), older]).await;

    let output = run(&[&agent], &["history", "web", "--limit", "2"]).await;
    assert_contains(&output, &["aborted by bob", "wrong branch"]);
    assert!(!output.out.contains("r20"), "{}", output.out);
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn narrow_history_keeps_the_subject() {
    let subject = "Add a basket that remembers items";
    let mut push = Rollout { by: fleet::by("a user on h1", ""), ..fleet::failed() };
    push.provenance.as_mut().unwrap().subject = subject.into();

    let screen = on_terminal(&agent_with_history(vec![push]).await, &["history", "web"]).await;
    assert!(screen.contains(subject), "{screen}");
}

#[tokio::test]
async fn logs_accept_a_commit() {
    let agent = agent_with_history(vec![fleet::failed()]).await;
    run(&[&agent], &["logs", "web", "--release", "1a2b3c4"]).await;
    assert_eq!(agent.script().logs_requests[0].release(), "dir-0bad");
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn finished_watch_is_short_and_names_only_what_was_pushed() {
    for (defined, name) in [(2, "blog"), (3, "blog-web, blog-worker")] {
        let mut status = healthy(3);
        status.services.truncate(2);
        let release = status.services[0].completed.as_mut().unwrap();
        release.definition.as_mut().unwrap().services.resize_with(defined, Default::default);
        let steps =
            vec![wave(7), StreamStep::Send(Item::Picture(status)), send_end(Outcome::Completed)];

        let screen = on_terminal(&agent(steps).await, &["watch", "web"]).await;
        assert!(screen.contains(&format!("completed: {name} (commit 3fa9c21)")), "{screen}");
        assert!(!screen.contains("soaked"), "{screen}");
    }
}

#[tokio::test]
async fn event_calls_a_slot_a_rollout_lock() {
    let broken = EventKind::LockBroken { lock: "slot of h1".into(), by: Operator::default() };
    let agent = agent(vec![event(7, broken), send_end(Outcome::Completed)]).await;
    assert_contains(&run(&[&agent], &["watch", "web"]).await, &["upgrade lock of h1"]);
}
