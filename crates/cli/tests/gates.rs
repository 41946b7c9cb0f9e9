//! Gates, alarms, the freeze and manual quarantines.

use api::{
    Operation,
    fake::{FakeAgent, Script, StreamStep},
    v1::{
        GatePoint, GateState, GateStatus, Hold, Outcome, PushResponse, Rollout, StatusResponse,
        watch_response::Item,
    },
};

use crate::support::{
    Output, fleet,
    operators::{assert_contains, operations},
    run, send_end,
};

pub(crate) const POLICY: &str = r#"
max_unavailable = "25%"
wave = "50%"
order = "zone"
[[gate]]
name = "review"
at = "wave"
approvals = 2
self_approval = true
open = ["Mon-Thu 09:00-16:00", "Fri"]
closed = ["2026-12-21..2027-01-03"]
zone = "Europe/Berlin"
every_weeks = 2
starting = "2027-01-04"
[[alarm]]
name = "errors"
prometheus = "http://127.0.0.1:9090"
query = """
sum(errors{instance=~"$changed", path=~'a\\.b'}) # dir-0123456789012345678901234567890123456789
  > bool 0"""
then = "rollback"
[[alarm]]
name = "odd"
prometheus = "http://127.0.0.1:9090"
query = "up ##[error] \u202e\n::x"
"#;

/// A status in which rollout r42 has soaked its canary and waits on the named `holds`. A `!` after
/// a name marks a hold that needs an operator.
pub(crate) fn status(holds: &[&str]) -> StatusResponse {
    let hold = |name: &&str| Hold {
        name: name.trim_end_matches('!').into(),
        text: format!("held by {name}"),
        ends_when: "`deployinator approve r42 --service web`".into(),
        rollout: Some(42),
        needs_person: Some(name.ends_with('!')),
        gate: name.starts_with("gate").then(|| "review".into()),
        ..Hold::default()
    };
    let review = GateStatus {
        query: None,
        value: None,
        lasted_ms: None,
        name: "review".into(),
        at: GatePoint::Wave.into(),
        state: GateState::Closed.into(),
        text: "gate review has 0 of 2 approvals".into(),
    };
    let mut status = StatusResponse { fleet_level: 3, ..fleet::status() };
    let web = &mut status.services[0];
    web.policy = Some(config::policy(POLICY, "test").unwrap().into());
    web.active =
        Some(Rollout { waves: 1, wave_soaked: true, gates: vec![review], ..fleet::rollout() });
    web.holds = holds.iter().map(hold).collect();
    status
}

/// An agent whose watch shows this status twice, and then this outcome.
async fn agent(status: StatusResponse, outcome: Outcome) -> FakeAgent {
    let snapshot = StreamStep::Send(Item::Picture(status.clone()));
    FakeAgent::start(Script {
        status: Some(Ok(status)),
        history: fleet::history(),
        push: Some(Ok(PushResponse { rollout: 50, ..PushResponse::default() })),
        watches: [vec![snapshot.clone(), snapshot, send_end(outcome)]].into(),
        ..Script::default()
    })
    .await
}

async fn assert_exit(agent: &FakeAgent, input: &str, code: i32) -> Output {
    let output = run(&[agent], &input.split(' ').collect::<Vec<_>>()).await;
    assert_eq!(output.code, Some(code), "{input}: {}{}", output.out, output.err);
    output
}

#[tokio::test]
async fn watch_until_waits_for_alarm_evaluation() {
    for (until, holds, code) in [
        ("held", &["gate_approval!", "gate_closed"][..], 3),
        ("held", &["alarm_unknown!"], 3),
        ("held", &["gate_closed"], 1),
        ("held", &["gate_approval!", "alarm_watch"], 1),
        ("held", &["frozen!", "changing"], 1),
        ("canary", &["gate_approval!"], 0),
        ("canary", &["gate_approval!", "alarm_firing"], 1),
        ("canary", &[], 1),
    ] {
        let agent = agent(status(holds), Outcome::RolledBack).await;
        assert_exit(&agent, &format!("watch r42 --until {until}"), code).await;
    }
}

#[tokio::test]
async fn watch_prints_approve_command_once() {
    for (input, code, times) in
        [("watch r42", 0, 1), ("watch r42 --until held", 3, 1), ("watch r50 --until held", 0, 0)]
    {
        let output =
            assert_exit(&agent(status(&["gate_approval!"]), Outcome::Completed).await, input, code)
                .await;
        assert_eq!(output.out.matches("deployinator approve r42").count(), times, "{}", output.out);
    }
}

#[tokio::test]
async fn a_shown_policy_can_be_set_again() {
    let agent = agent(status(&[]), Outcome::Completed).await;
    let shown = assert_exit(&agent, "policy show", 0).await.out;
    assert_eq!(config::policy(&shown, "shown").unwrap(), config::policy(POLICY, "test").unwrap());
    assert!(shown.is_ascii() && !shown.contains("##["), "{shown}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let set = format!("policy set {}", file.path().display());
    std::fs::write(&file, &shown).unwrap();
    assert_contains(&assert_exit(&agent, &set, 0).await, &["the policy is unchanged"]);
    std::fs::write(&file, shown.replace("approvals = 2", "approvals = 1").replace("odd", "new"))
        .unwrap();
    assert_contains(
        &assert_exit(&agent, &set, 0).await,
        &["gate review: approvals: 2 → 1", "alarm new: added", "alarm odd: removed"],
    );
}

#[tokio::test]
async fn gate_features_require_fleet_level_3() {
    let agent = agent(StatusResponse { fleet_level: 2, ..status(&[]) }, Outcome::Completed).await;
    let assert_refused = async |input: &str| {
        assert!(assert_exit(&agent, input, 5).await.err.contains("fleet level 3"), "{input}");
    };
    let file = tempfile::NamedTempFile::new().unwrap();
    for policy in [
        "wave = '5%'",
        "max_unavailable = '5%'",
        "order = 'zone'",
        "[[gate]]\nname = 'a'\napprovals = 1",
    ] {
        std::fs::write(&file, policy).unwrap();
        assert_refused(&format!("policy set {}", file.path().display())).await;
        assert_refused(&format!("push . --policy {}", file.path().display())).await;
    }
    for input in [
        "approve r42",
        "gate open review --yes",
        "freeze",
        "thaw",
        "quarantine add dir-0bad",
        "rollback --quarantine",
    ] {
        assert_refused(&format!("{input} --reason x")).await;
    }
    assert!(operations(&agent).is_empty());
}

#[tokio::test]
async fn gate_open_requires_unambiguous_rollout() {
    let mut status = status(&[]);
    status.services[0].next = Some(Rollout { id: 50, ..fleet::rollout() });
    let agent = agent(status, Outcome::Completed).await;
    assert_exit(&agent, "gate open review --reason x --yes", 5).await;
    assert_exit(&agent, "gate open other --rollout r42 --reason x --yes", 5).await;
    assert_exit(&agent, "gate open review --rollout r42 --reason x", 64).await;
    assert_exit(&agent, "gate open review --rollout r42 --reason x --yes", 0).await;
    assert!(matches!(&operations(&agent)[..], [Operation::OpenGate(it)] if it.rollout == 42));
}

#[tokio::test]
async fn rollback_does_not_quarantine_good_release() {
    let mut status = status(&[]);
    status.services[0].active = None;
    let agent = agent(status, Outcome::Completed).await;
    agent.script().history.rollouts = vec![fleet::failed()];
    assert_exit(&agent, "rollback --quarantine", 64).await;
    assert_exit(&agent, "rollback --quarantine --reason x", 5).await;
    assert_exit(&agent, "rollback --quarantine --from dir-0bad --dry-run", 0).await;
    assert_exit(&agent, "rollback --quarantine --from dir-0bad --reason x", 0).await;
    assert!(
        matches!(&operations(&agent)[..], [Operation::AddQuarantine(it)] if it.release == "dir-0bad")
    );
}

#[tokio::test]
async fn rollback_fails_if_quarantine_is_refused() {
    let agent = agent(status(&[]), Outcome::Completed).await;
    let refusal = model::fleet::Refusal::NotAllowed("the role operator is required".into());
    agent.script().refusal =
        Some(api::refusal::refused_for_service(&"web".parse().unwrap(), &refusal));
    let output = assert_exit(&agent, "rollback --to dir-1111 --quarantine --reason x", 1).await;
    assert!(output.err.contains("deployinator quarantine add dir-2222"), "{}", output.err);
}

#[tokio::test]
async fn lift_reports_quarantine_in_other_service() {
    let mut fleet_status = status(&[]);
    let worker =
        api::v1::ServiceStatus { service: "worker".into(), ..fleet_status.services[0].clone() };
    fleet_status.services.push(worker);
    let agent = agent(fleet_status, Outcome::Completed).await;
    let output =
        assert_exit(&agent, "quarantine lift dir-0bad --service web --reason fixed --yes", 0).await;
    assert!(output.out.contains("--service worker"), "{}", output.out);
}

#[tokio::test]
async fn approval_before_the_canary_warns() {
    for (waves, has_start_gate, warns) in [(0, false, true), (0, true, false), (1, false, false)] {
        let mut status = status(&[]);
        let web = &mut status.services[0];
        let policy = format!("{POLICY}[[gate]]\nname = 'go'\nat = 'start'\napprovals = 1");
        web.policy = Some(config::policy(&policy, "test").unwrap().into());
        let active = web.active.as_mut().unwrap();
        active.waves = waves;
        if has_start_gate {
            let review = active.gates[0].clone();
            let at = GatePoint::Start.into();
            active.gates.push(GateStatus { name: "go".into(), at, ..review });
        }

        let agent =
            FakeAgent::start(Script { status: Some(Ok(status)), ..Script::default() }).await;
        let output = run(&[&agent], &["approve", "r42"]).await;
        assert_eq!(output.code, Some(0), "{}", output.err);
        assert_eq!(output.err.contains("comes after the canary"), warns, "{}", output.err);
    }
}
