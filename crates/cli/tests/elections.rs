//! Commands wait for a leader, and repeat only calls that were not applied.

use api::{Exit, Stale, fake::FakeAgent, refusal};
use tokio::io::{AsyncBufReadExt as _, BufReader};

use crate::support::{
    fleet,
    operators::{agent, agent_with_statuses, operations},
    run, start, wait_for_exit,
};

fn without(missing: &[&str]) -> Stale {
    Stale::without_leader(missing.iter().map(ToString::to_string).collect(), 3)
}

async fn stale_agent(missing: &[&str]) -> FakeAgent {
    agent_with_statuses(vec![fleet::stale(fleet::status(), without(missing))]).await
}

#[tokio::test]
async fn change_is_repeated_until_there_is_a_leader() {
    let agent = agent().await;
    agent.script().refusal = Some(refusal::no_quorum(&without(&["h3"])));
    let mut child = start(&[&agent], &["pause", "web"]);
    let mut errors = BufReader::new(child.stderr.take().unwrap()).lines();
    let notice = errors.next_line().await.unwrap().unwrap();
    assert!(notice.contains("retrying"), "{notice}");

    agent.script().refusal = None;
    assert_eq!(wait_for_exit(child).await.code, Some(0));
}

#[tokio::test]
async fn other_failures_are_not_repeated() {
    let lost = refusal::answer_lost("no quorum");
    let full = refusal::status(lost.code(), Exit::Unavailable, "the disk is full", None);
    for failure in [lost, full] {
        let agent = agent().await;
        agent.script().refusal = Some(failure);
        assert_eq!(run(&[&agent], &["pause", "web"]).await.code, Some(69));
        assert_eq!(operations(&agent).len(), 1);
    }
}

#[tokio::test]
async fn status_waits_for_an_election_but_not_for_a_majority() {
    for (missing, code) in [(&["h3"][..], 0), (&["h2", "h3"], 69)] {
        let stale = fleet::stale(fleet::status(), without(missing));
        let agent = agent_with_statuses(vec![stale, fleet::status()]).await;
        let output = run(&[&agent], &["status"]).await;
        assert_eq!(output.code, Some(code));
        assert_eq!(output.out.contains("cluster recover"), code == 69, "{}", output.out);
    }
}

#[tokio::test]
async fn cut_off_agent_does_not_blame_the_majority() {
    let agents = [&stale_agent(&["h1", "h2"]).await, &stale_agent(&["h3"]).await];
    let output = run(&agents, &["policy", "set", "soak=1s", "web"]).await;
    assert_eq!(output.code, Some(69), "{}", output.err);
    assert!(output.err.contains("election") && !output.err.contains("recover"), "{}", output.err);
}
