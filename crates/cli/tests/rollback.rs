//! The requests that `rollback` sends in each state of the fleet.

use api::{
    fake::{FakeAgent, Script},
    refusal,
    v1::{self, HistoryResponse, Outcome, PushResponse, Rollout, RolloutKind, RolloutWord},
};

use crate::support::{Output, fleet, operators::assert_contains, run};

fn completed(number: u64, release: &str) -> Rollout {
    Rollout {
        id: number,
        target: Some(fleet::release(release)),
        phase: fleet::ended_phase(Outcome::Completed, 0),
        ..fleet::rollout()
    }
}

/// An agent whose fleet has completed dir-0000 and then dir-1111, with the given active rollout.
async fn agent(active: Option<Rollout>) -> FakeAgent {
    let mut status = fleet::status();
    let mut rollouts = vec![completed(20, "dir-1111"), completed(10, "dir-0000")];
    rollouts.splice(0..0, active.clone());
    status.services[0].active = active;
    let pushed = PushResponse { rollout: 50, ..PushResponse::default() };
    FakeAgent::start(Script {
        push: Some(Ok(pushed)),
        status: Some(Ok(status)),
        history: HistoryResponse { rollouts, ..fleet::history() },
        ..Script::default()
    })
    .await
}

/// Returns the pushed sources, and the number of plain `Rollback` requests.
fn requests(agent: &FakeAgent) -> (Vec<String>, usize) {
    let script = agent.script();
    (script.pushed.iter().map(|push| push.source.clone()).collect(), script.rolled_back.len())
}

async fn rollback(agent: &FakeAgent, more: &[&str]) -> Output {
    run(&[agent], &[&["rollback", "web"], more].concat()).await
}

#[tokio::test]
async fn rollback_to_release_pushes_it_with_reason() {
    let agent = agent(Some(fleet::rollout())).await;
    let output = rollback(&agent, &["--to", "dir-1", "--by", "ann", "--reason", "ugly"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert!(
        output.out.starts_with("web rolls back from dir-2222 to dir-1111\n"),
        "the summary should come first: {}",
        output.out
    );
    let script = agent.script();
    let [push] = &script.pushed[..] else { panic!("{:?}", script.pushed) };
    let by = v1::Operator {
        name: "ann".into(),
        reason: "roll back to dir-1111: ugly".into(),
        caller: None,
    };
    assert_eq!((&*push.source, push.by.as_ref()), ("dir-1111", Some(&by)));
}

#[tokio::test]
async fn fleet_rollback_is_used_only_if_target_matches() {
    let idle = agent(None).await;
    rollback(&idle, &["--to", "dir-0000"]).await;
    assert_eq!(requests(&idle), (vec![], 1));
    // During a rollout, a plain request would roll back to dir-1111.
    let busy = agent(Some(fleet::rollout())).await;
    rollback(&busy, &["--to", "dir-0000"]).await;
    assert_eq!(requests(&busy), (vec!["dir-0000".to_owned()], 0));
    let busy = agent(Some(fleet::rollout())).await;
    let output = rollback(&busy, &[]).await;
    assert_contains(&output, &["this aborts r42", "web rolls back to dir-1111"]);
    assert_eq!(requests(&busy), (vec![], 1));
}

#[tokio::test]
async fn running_rollback_is_not_requested_again() {
    let to_earlier_release =
        || Rollout { target: Some(fleet::release("dir-0000")), ..fleet::rollout() };
    let manual = Rollout { kind: RolloutKind::Rollback.into(), ..to_earlier_release() };
    let automatic = Rollout {
        kind: RolloutKind::RollbackOf.into(),
        rollback_of: Some(41),
        ..to_earlier_release()
    };
    let by_push = Rollout { by: fleet::by("ann", "roll back to dir-0000"), ..to_earlier_release() };
    for active in [manual, automatic, by_push] {
        let agent = agent(Some(active)).await;
        let output = rollback(&agent, &[]).await;
        assert_eq!(output.code, Some(0), "{}", output.err);
        assert_contains(
            &output,
            &[
                "r42 is already moving web back to dir-0000",
                "`deployinator watch r42 --service web`",
            ],
        );
        assert_eq!(requests(&agent), (vec![], 0));
    }
}

#[tokio::test]
async fn rollback_warns_about_queued_rollout() {
    let active = Rollout { kind: RolloutKind::Rollback.into(), ..completed(42, "dir-0000") };
    let active = Rollout { phase: fleet::in_phase(RolloutWord::Rolling), ..active };
    let agent = agent(Some(active.clone())).await;
    let mut status = fleet::status();
    status.services[0].active = Some(active);
    status.services[0].next = Some(Rollout { id: 43, ..fleet::rollout() });
    agent.script().status = Some(Ok(status));
    let output = rollback(&agent, &[]).await;
    assert_contains(
        &output,
        &["then r43 moves it to dir-2222", "`deployinator rollback --service web --to dir-0000`"],
    );
}

/// An agent that rejects release ids, as 0.1.0 does, and resolves the source of dir-0000 to
/// `resolved`.
async fn legacy_agent(resolved: &str) -> FakeAgent {
    let agent = agent(Some(fleet::rollout())).await;
    let refused = "dir-0000: must be the absolute path of a directory";
    let refused = refusal::rejected(refused, Some("push a directory"));
    let mut preview = fleet::preview();
    preview.release = Some(fleet::release(resolved));
    {
        let mut script = agent.script();
        (script.push, script.preview) = (Some(Err(refused)), Some(Ok(preview)));
    }
    agent
}

#[tokio::test]
async fn older_agent_gets_source_instead_of_id() {
    let same = legacy_agent("dir-0000").await;
    rollback(&same, &["--to", "dir-0000"]).await;
    assert_eq!(requests(&same).0, ["dir-0000", "/srv/releases/dir-0000"]);
    let changed = legacy_agent("dir-3333").await;
    let output = rollback(&changed, &["--to", "dir-0000"]).await;
    assert_eq!((output.code, requests(&changed).0), (Some(5), vec!["dir-0000".to_owned()]));
    for expected in [
        "/srv/releases/dir-0000 now contains dir-3333",
        "next: push a directory",
        "upgrade the agents",
    ] {
        assert!(output.err.contains(expected), "{expected:?} is not in {}", output.err);
    }
}

#[tokio::test]
async fn rollback_lists_job_changes() {
    let job = v1::JobDefinition { job: "mail".into(), service: "web".into(), ..Default::default() };
    let mut status = fleet::status();
    status.services[0].active = None;
    status.services[0].completed.as_mut().unwrap().definition =
        Some(v1::Definition { jobs: vec![job], ..Default::default() });
    let agent = agent(None).await;
    agent.script().status = Some(Ok(status));
    assert_contains(&rollback(&agent, &["--dry-run"]).await, &["job mail of web: removed"]);
    assert_contains(&rollback(&agent, &[]).await, &["job mail of web: removed"]);
}

#[tokio::test]
async fn rollback_from_a_commit_is_planned_again_after_a_race() {
    let other_commit = |rollout| Rollout { provenance: None, ..rollout };
    let mut busy = v1::StatusResponse { fleet_level: 3, ..fleet::status() };
    busy.services[0].active = Some(other_commit(fleet::rollout()));
    let mut idle = busy.clone();
    idle.services[0].active = None;
    let agent = agent(None).await;
    {
        let mut script = agent.script();
        // dir-1110 and dir-1111 are builds of one commit.
        script.history.rollouts = vec![
            completed(30, "dir-1111"),
            completed(20, "dir-1110"),
            other_commit(completed(10, "dir-0000")),
        ];
        script.statuses = [idle.clone(), idle].into();
        script.status = Some(Ok(busy));
        script.push = Some(Err(refusal::rejected("a rollout has started", None)));
    }

    let output = rollback(&agent, &["--from", "1a2b3c4"]).await;
    assert!(output.out.contains("changed in the meantime"), "{}{}", output.out, output.err);
    assert_eq!(requests(&agent), (vec!["dir-0000".to_owned()], 0), "{}", output.out);
}
