//! The requests, output and exit codes of operator commands.

use api::{
    Operation, Stale,
    fake::{FakeAgent, Script},
    refusal,
    v1::{self, ClusterShowResponse, HistoryResponse, RolloutKind},
};
use model::fleet::Refusal;

use crate::support::{
    command, fleet,
    operators::{agent, agent_with_statuses, assert_contains, operations},
    run, wait_for_exit,
};

fn by(reason: &str) -> Option<v1::Operator> {
    Some(v1::Operator { name: "ann".into(), reason: reason.into(), caller: None })
}

#[tokio::test]
async fn pause_prints_effect_and_resume_hint() {
    let agent = agent().await;
    let output =
        run(&[&agent], &["pause", "--service", "web", "--by", "ann", "--reason", "lunch"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_contains(
        &output,
        &[
            "paused r42 of web while rolling",
            "finish or roll back their current change: h2 (probing)",
            "1 of 3 hosts stay on the new release",
            "`deployinator resume --service web`",
            "`deployinator abort --service web`",
        ],
    );
    let pause = v1::PauseRequest { service: "web".into(), by: by("lunch") };
    assert_eq!(operations(&agent), [Operation::Pause(pause)]);
}

#[tokio::test]
async fn unnamed_caller_is_recorded_by_uid() {
    let agent = agent().await;
    run(&[&agent], &["resume", "--service", "web"]).await;
    let received = operations(&agent);
    let [Operation::Resume(resume)] = &received[..] else { panic!("{received:?}") };
    assert!(resume.by.as_ref().is_some_and(|by| by.name.starts_with("uid ")), "{resume:?}");
}

#[tokio::test]
async fn abort_prints_rollback_and_watch_hint() {
    let mut after = fleet::status();
    let rollback = after.services[0].active.as_mut().unwrap();
    (rollback.id, rollback.kind, rollback.rollback_of) =
        (50, RolloutKind::RollbackOf.into(), Some(42));
    rollback.aborted = true;
    rollback.target = Some(fleet::release("dir-1111"));
    let agent = agent_with_statuses(vec![fleet::status(), after]).await;
    let output = run(&[&agent], &["abort", "--service", "web"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_contains(
        &output,
        &[
            "aborted r42 of web: r50 rolls 2 hosts back to dir-1111",
            "`deployinator watch r42 --service web`",
        ],
    );
}

#[tokio::test]
async fn abort_without_rollback_warns_of_mixed_fleet() {
    let mut after = fleet::status();
    (after.services[0].active, after.services[0].mixed) = (None, true);
    let agent = agent_with_statuses(vec![fleet::status(), after]).await;
    let output = run(&[&agent], &["abort", "--leave", "--service", "web"]).await;
    assert_contains(&output, &["hosts run different releases", "push the release"]);
    let received = operations(&agent);
    assert!(matches!(&received[..], [Operation::Abort(abort)] if abort.leave), "{received:?}");
}

#[tokio::test]
async fn overrides_require_reason_and_confirmation() {
    let cases: [&[&str]; 6] = [
        &["locks", "break", "h2", "--service", "web"],
        &["hosts", "exclude", "h2"],
        &["hosts", "remove", "h2"],
        &["migration", "resolve", "dir-2222", "retry", "--service", "web"],
        &["quarantine", "release", "dir-0bad", "--service", "web"],
        &["cluster", "bootstrap", "--without", "h3"],
    ];
    for arguments in cases {
        let agent = agent().await;
        let output = run(&[&agent], &[arguments, &["--yes"]].concat()).await;
        assert_eq!(output.code, Some(64), "{arguments:?} without a reason: {}", output.err);
        assert!(output.err.contains("--reason"), "{}", output.err);
        let output = run(&[&agent], &[arguments, &["--reason", "  ", "--yes"]].concat()).await;
        assert_eq!(output.code, Some(64), "{arguments:?} with an empty reason: {}", output.err);
        let output = run(&[&agent], &[arguments, &["--reason", "it burned"]].concat()).await;
        assert_eq!(output.code, Some(64), "{arguments:?} without a confirmation: {}", output.err);
        for expected in ["make sure that", "--yes", "next: "] {
            assert!(
                output.err.contains(expected),
                "{arguments:?}: no {expected:?} in {}",
                output.err
            );
        }
        assert!(agent.script().operator_requests.is_empty(), "{arguments:?} still sent a request");
        let output =
            run(&[&agent], &[arguments, &["--reason", "it burned", "--yes"]].concat()).await;
        assert_eq!(output.code, Some(0), "{arguments:?}: {}", output.err);
        assert_eq!(agent.script().operator_requests.len(), 1, "{arguments:?}");
        assert!(output.err.contains("make sure that"), "--yes should still warn: {}", output.err);
    }
}

#[tokio::test]
async fn breaking_slot_shows_holder_and_risk() {
    let agent = agent().await;
    let arguments =
        ["locks", "break", "h2", "--service", "web", "--by", "ann", "--reason", "gone", "--yes"];
    let output = run(&[&agent], &arguments).await;
    for expected in [
        "fence 1.44",
        "probing for 43 s",
        "unreachable for 43 s",
        "more hosts than max_unavailable allows",
    ] {
        assert!(output.err.contains(expected), "{expected:?} is not in {}", output.err);
    }
    assert_contains(&output, &["released the slot of h2 for web"]);
    let lock = Some(v1::break_lock_request::Lock::SlotOf("h2".into()));
    // The request must name the grant that the operator confirmed.
    let expected_fence = Some(v1::Fence { incarnation: 1, revision: 44 });
    let request =
        v1::BreakLockRequest { service: "web".into(), by: by("gone"), lock, expected_fence };
    assert_eq!(operations(&agent), [Operation::BreakLock(request)]);

    let arguments =
        ["locks", "break", "--migration", "--service", "web", "--reason", "gone", "--yes"];
    let output = run(&[&agent], &arguments).await;
    assert!(
        output.err.contains("if bin/migrate is still running on h2, the next migration"),
        "{}",
        output.err
    );
    assert_contains(
        &output,
        &[
            "unknown",
            "`deployinator migration resolve dir-2222 succeeded|failed|retry --service web",
        ],
    );
}

#[tokio::test]
async fn free_or_unknown_lock_is_not_broken() {
    let agent = agent().await;
    let arguments = ["locks", "break", "h1", "--service", "web", "--reason", "gone", "--yes"];
    let output = run(&[&agent], &arguments).await;
    assert_eq!(output.code, Some(5), "{}{}", output.out, output.err);
    assert!(
        output.err.contains("h1 holds no slot") && output.err.contains("locks list"),
        "{}",
        output.err
    );
    assert!(agent.script().operator_requests.is_empty());
    agent.script().status = None;
    let output = run(&[&agent], &arguments).await;
    assert_eq!(output.code, Some(69), "{}{}", output.out, output.err);
    assert!(agent.script().operator_requests.is_empty(), "the lock was broken without being shown");
}

#[tokio::test]
async fn lock_list_shows_holder_fence_release_and_hint() {
    let output = run(&[&agent().await], &["locks", "list"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_contains(
        &output,
        &[
            "migration  h2",
            "1.41",
            "slot       h2",
            "1.44",
            "dir-2222",
            "unreachable for 43 s",
            "2026-11-21 03:04:05",
        ],
    );
    assert_contains(
        &output,
        &["until h2 is back or terminated", "drained for 43 s", "`deployinator hosts admit h4`"],
    );

    let mut free = fleet::status();
    free.services[0].migration_lock = None;
    free.services[0].hosts.iter_mut().for_each(|host| host.change = None);
    let output = run(&[&agent_with_statuses(vec![free]).await], &["locks", "list"]).await;
    assert_contains(&output, &["no lock is held"]);
}

#[tokio::test]
async fn migration_and_quarantine_lists_have_hints() {
    let output = run(&[&agent().await], &["migration", "show"]).await;
    assert_contains(
        &output,
        &["migration of dir-1111: succeeded", "unknown on h2: its supervisor was killed"],
    );
    assert_contains(
        &output,
        &[
            "│ adding a column",
            "`deployinator migration resolve dir-2222 succeeded|failed|retry --service web",
        ],
    );
    let output = run(&[&agent().await], &["migration", "show", "dir-1111"]).await;
    assert!(!output.out.contains("dir-2222"), "{}", output.out);
    let output = run(&[&agent().await], &["migration", "show", "wbe"]).await;
    assert_eq!(
        (output.code, output.out.contains("no migrations")),
        (Some(0), false),
        "{}",
        output.out
    );
    assert_contains(
        &output,
        &["\"wbe\" is neither a service nor a release with a migration; services: web"],
    );
    let output = run(&[&agent().await], &["quarantine", "list"]).await;
    assert_contains(&output, &["dir-0bad", "r30", "failed on h1: exited with code 3"]);
}

#[tokio::test]
async fn shown_policy_round_trips() {
    let agent = agent().await;
    let output = run(&[&agent], &["policy", "show", "--service", "web"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("policy.toml");
    std::fs::write(&file, &output.out).unwrap();
    let output =
        run(&[&agent], &["policy", "set", file.to_str().unwrap(), "--service", "web"]).await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    assert_contains(&output, &["r42, which is in progress"]);
    let received = operations(&agent);
    let [Operation::SetPolicy(set)] = &received[..] else { panic!("{received:?}") };
    assert_eq!(set.policy.clone().unwrap(), model::Policy::default().into());

    std::fs::write(&file, "canary = 0\nwav = 3\n").unwrap();
    let output =
        run(&[&agent], &["policy", "set", file.to_str().unwrap(), "--service", "web"]).await;
    assert_eq!(output.code, Some(64), "{}", output.err);
    assert!(
        output.err.contains("canary") && output.err.contains("wav"),
        "all problems should be reported: {}",
        output.err
    );
}

#[tokio::test]
async fn cluster_status_shows_quorum() {
    let output = run(&[&agent().await], &["cluster", "show"]).await;
    assert_contains(
        &output,
        &["cluster c1", "leader h1", "3 voters (quorum 2), 4 hosts", "h2.5f1d", "unreachable"],
    );
}

#[tokio::test]
async fn stale_data_is_marked_and_exits_69() {
    let why = fleet::without_h2("no leader answers; no answer from h2");
    let (stale, stale_reason, missing) = Stale::fields(Some(why.clone()));
    let reason = stale_reason.clone();
    let missing_voters = missing.clone();
    let history = HistoryResponse {
        stale,
        stale_reason: reason,
        missing: missing_voters,
        ..fleet::history()
    };
    let cluster = ClusterShowResponse { stale, stale_reason, missing, ..fleet::cluster() };
    let script = || Script {
        status: Some(Ok(fleet::stale(fleet::status(), why.clone()))),
        history: history.clone(),
        cluster: Some(Ok(cluster.clone())),
        ..Script::default()
    };
    let commands: [&[&str]; 8] = [
        &["status"],
        &["history", "--service", "web"],
        &["locks", "list"],
        &["hosts", "list"],
        &["migration", "show"],
        &["quarantine", "list"],
        &["policy", "show"],
        &["cluster", "show"],
    ];
    for arguments in commands {
        let output = run(&[&FakeAgent::start(script()).await], arguments).await;
        assert_eq!(output.code, Some(69), "{arguments:?}: {}{}", output.out, output.err);
        assert_contains(&output, &["STALE", "no answer from h2"]);
    }
}

#[tokio::test]
async fn refusal_exits_5_and_lost_response_exits_69() {
    let service = "web".parse().unwrap();
    let script = Script {
        status: Some(Ok(fleet::status())),
        refusal: Some(refusal::refused_for_service(&service, &Refusal::NoRollout)),
        ..Script::default()
    };
    let output = run(&[&FakeAgent::start(script).await], &["pause", "--service", "web"]).await;
    assert_eq!(output.code, Some(5), "{}", output.err);
    assert!(output.err.contains("`deployinator history --service web`"), "{}", output.err);

    let script = Script {
        refusal: Some(refusal::answer_lost("nobody saw it committed")),
        ..Script::default()
    };
    let output = run(&[&FakeAgent::start(script).await], &["pause", "--service", "web"]).await;
    assert_eq!(output.code, Some(69), "{}", output.err);
    assert!(output.err.contains("the result is unknown"), "{}", output.err);
    assert!(output.err.contains("`deployinator events --service web`"), "{}", output.err);
}

#[tokio::test]
async fn status_lists_holds_once_and_actionable_first() {
    let mut status = fleet::status();
    let service = &mut status.services[0];
    let hold = |host: &str| v1::Hold {
        name: "staging".into(),
        text: format!("{host} fetches the release"),
        ends_when: format!("{host} has the release"),
        host: Some(host.into()),
        ..service.holds[0].clone()
    };
    let fetching: Vec<_> = ["h1", "h3", "h4"].map(hold).into();
    service.holds.splice(0..0, fetching);
    let output = run(&[&agent_with_statuses(vec![status]).await], &["status"]).await;
    assert_contains(&output, &["h1 fetches the release; also h3, h4"]);
    assert_eq!(output.out.matches("fetches the release").count(), 1, "{}", output.out);
    let position = |expected: &str| output.out.find(expected).unwrap();
    assert!(
        position("h2 is unreachable and holds an upgrade lock") < position("fetches the release"),
        "{}",
        output.out
    );
    assert_contains(
        &output,
        &["by ci: merge 12", "drained by ann: new disk", "excluded by ann: broken fan"],
    );
}

#[tokio::test]
async fn every_command_has_completions_and_man_page() {
    let dead_address = "127.0.0.1:1".to_owned();
    for shell in ["bash", "zsh", "fish"] {
        let output = wait_for_exit(
            command(std::slice::from_ref(&dead_address), &["completions", shell]).spawn().unwrap(),
        )
        .await;
        assert_eq!(output.code, Some(0), "{}", output.err);
        assert_contains(&output, &["quarantine", "canary"]);
    }
    let dir = tempfile::tempdir().unwrap();
    let pages = dir.path().join("man1");
    let arguments = ["man", "--dir", pages.to_str().unwrap()];
    let output =
        wait_for_exit(command(std::slice::from_ref(&dead_address), &arguments).spawn().unwrap())
            .await;
    assert_eq!(output.code, Some(0), "{}", output.err);
    for page in ["deployinator.1", "deployinator-push.1", "deployinator-hosts-drain.1"] {
        assert!(pages.join(page).exists(), "{page} is missing");
    }
    let output = wait_for_exit(command(&[dead_address], &["man"]).spawn().unwrap()).await;
    assert_contains(&output, &[".TH deployinator"]);
}
