//! Names and ids that the CLI prints are valid arguments.

use api::{
    fake::{FakeAgent, Script, StreamStep},
    v1::{self, Outcome, run_response::Item},
};

use crate::{
    gates,
    policy::on_terminal,
    support::{
        fleet,
        operators::{agent_with_statuses, assert_contains},
        run,
    },
};

/// The fleet has completed r10 and r20, and a gate blocks r42 before its first host.
async fn agent_with_blocked_push() -> FakeAgent {
    let mut status = gates::status(&["gate_approval!"]);
    status.services[0].hosts.clear();
    status.services[0].next = None;
    status.services[0].active.as_mut().unwrap().waves = 0;
    let completed = [(20, "dir-1111"), (10, "dir-0000")].map(|(id, release)| v1::Rollout {
        id,
        target: Some(fleet::release(release)),
        phase: fleet::ended_phase(Outcome::Completed, 0),
        ..fleet::rollout()
    });
    FakeAgent::start(Script {
        push: Some(Ok(v1::PushResponse { rollout: 50, ..Default::default() })),
        status: Some(Ok(status)),
        history: v1::HistoryResponse { rollouts: completed.into(), ..fleet::history() },
        ..Script::default()
    })
    .await
}

#[tokio::test]
async fn rollback_takes_a_rollout_as_its_target() {
    let agent = agent_with_blocked_push().await;
    let output = run(&[&agent], &["rollback", "--to", "r10", "--dry-run"]).await;
    assert_contains(&output, &["to dir-0000"]);
    assert_eq!(run(&[&agent], &["rollback", "--to", "r11"]).await.code, Some(5));
}

#[tokio::test]
#[ignore = "needs script(1)"]
async fn rollback_behind_a_blocked_push_asks_unless_confirmed() {
    for (arguments, input, code) in [("rollback", "no\n", 5), ("rollback --yes", "", 0)] {
        let agent = agent_with_blocked_push().await;
        let Some(output) = on_terminal(&agent, arguments, input).await else { return };
        assert_eq!(output.code, Some(code), "{}", output.out);
        assert_contains(&output, &["also rolls back", "abort web"]);
    }
}

#[tokio::test]
async fn runs_logs_takes_the_name_of_a_job() {
    let mut status = fleet::status();
    let last = Some(v1::JobResult { run: "h1.mail-1".into(), ..Default::default() });
    status.services[0].jobs =
        vec![v1::JobStatus { job: "mail".into(), last, ..Default::default() }];
    let agent = agent_with_statuses(vec![status]).await;
    agent.script().run_output = Some(vec![StreamStep::Send(Item::Output(b"sent\n".into()))]);

    assert_contains(&run(&[&agent], &["runs", "logs", "mail"]).await, &["sent"]);
    assert_eq!(run(&[&agent], &["runs", "logs", "post"]).await.code, Some(64));
}

#[tokio::test]
async fn short_help_begins_with_what_is_used_daily() {
    assert_contains(&run(&[], &["-h"]).await, &["Commands:\n  push "]);
    assert_contains(&run(&[], &["push", "-h"]).await, &["Options:\n      --wait "]);
    assert_contains(&run(&[], &["push", "--help"]).await, &["--sha256"]);
}
