//! Pushes that fail after they have completed.

use serde_json::json;

use super::{recovery::recover, *};
use crate::{
    fleet::LEVEL_6,
    host::Symptom,
    planner::{Sightings, tests::harness::SILENT_AFTER},
    policy::{ContractAfter, OnFailure},
};

fn with_probation(edit: impl FnOnce(&mut Policy)) -> Fixture {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    let request = set_policy(|policy| {
        policy.probation = Duration::from_secs(300);
        edit(policy);
    });
    fixture.submit(WEB, request);
    fixture
}

/// Both services have run `a` and `b`, and `c` is on probation.
fn on_probation() -> Fixture {
    let mut fixture = with_probation(|_| ());
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    fixture
}

fn crash(fixture: &mut Fixture, hosts: &[u32]) -> String {
    report_symptom(fixture, hosts, Some(Symptom::CrashLoop))
}

fn report_symptom(fixture: &mut Fixture, hosts: &[u32], symptom: Option<Symptom>) -> String {
    for host in hosts.iter().copied().map(h) {
        let (service, record) =
            fixture.harness.fleet.hosts[&host].services.first_key_value().unwrap();
        let report = json!({
            "phase": PhaseKind::Steady,
            "release": record.current_id(),
            "since": Duration::ZERO,
            "availability": Availability::In,
            "restarts": 3,
            "health": { "instances": [], "symptom": symptom },
            "staged": [],
            "unanswered": 0,
        });
        fixture.harness.sightings.record_health(
            service,
            &host,
            &serde_json::from_value(report).unwrap(),
        );
    }
    fixture.run()
}

/// The leader takes one long `wait` for its own stall.
fn wait_with_reports(fixture: &mut Fixture, time: Duration) {
    for _ in 0..time.as_secs() {
        fixture.wait(1);
    }
}

fn state(fixture: &Fixture) -> &ProbationState {
    let rollouts = fixture.service(WEB).rollouts().values();
    rollouts.rev().find_map(|it| it.probation.as_ref()).unwrap().state()
}

#[track_caller]
fn crash_without_rollback(fixture: &mut Fixture) -> RollbackObstacle {
    assert_eq!(crash(fixture, &[1, 2]), "");
    let ProbationState::Failed { obstacle, .. } = state(fixture) else {
        panic!("{:?}", state(fixture))
    };
    obstacle.clone()
}

fn rollback() -> Revert {
    Revert { also: vec![name(WORKER)], ..Revert::default() }
}

#[test]
fn most_hosts_take_the_whole_push_back_once() {
    let mut fixture = on_probation();
    assert_eq!(crash(&mut fixture, &[1, 3]), "", "the worker's policy has no probation");
    assert_eq!(crash(&mut fixture, &[2]), "h1 b, h2 b, h3 b");
    assert_eq!(crash(&mut fixture, &[1, 2]), "");
    assert!(fixture.service(WEB).quarantine().is_empty());
}

#[test]
fn service_that_already_had_the_release_keeps_it() {
    let mut fixture = with_probation(|_| ());
    fixture.submit(WORKER, push(plain_release("c")));
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b");
}

#[test]
fn service_that_a_failed_push_has_added_does_not_prevent_the_next_rollback() {
    let mut fixture = with_probation(|_| ());
    fixture.enrol(4, "mailer", false);
    fixture.submit("mailer", set_policy(|it| it.probation = Duration::from_secs(300)));
    for release in ["c", "d"] {
        report_symptom(&mut fixture, &[1, 2], None);
        fixture.submit(WEB, push_with(plain_release(release), &["mailer"], false));
        assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b", "after {release}");
    }
}

#[test]
fn only_the_second_plain_rollback_goes_further() {
    for first in [Request::Revert(rollback()), Request::Rollback] {
        let mut fixture = on_probation();
        crash(&mut fixture, &[1, 2]);
        assert_eq!(fixture.submit(WEB, first), "");
        assert_eq!(fixture.submit(WEB, Request::Revert(Revert::default())), "h1 a, h2 a");
    }
}

#[test]
fn late_quarantine_hits_the_failed_release() {
    let mut fixture = on_probation();
    crash(&mut fixture, &[1, 2]);
    let by = Operator { rights: Rights::ALL, ..Operator::new("ann", "it crashes") };
    let request = Request::Revert(Revert { quarantine: true, ..rollback() });
    fixture.harness.apply(Mutation::Request { service: name(WEB), by, request });
    assert_eq!(fixture.run(), "");
    assert!(fixture.service(WEB).quarantine().keys().eq([&plain_release("c").id]));
}

#[test]
fn failed_rollback_quarantines_nothing() {
    let mut fixture = on_probation();
    fixture.failing_action = "h1 b";
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b");
    assert!(fixture.service(WEB).quarantine().is_empty());

    fixture.failing_action = "";
    assert_eq!(fixture.submit(WEB, Request::Revert(rollback())), "h1 b, h2 b, h3 b");
}

#[test]
fn lost_and_drained_hosts_are_no_evidence() {
    let mut fixture = on_probation();
    fixture.enrol(4, WEB, false);
    fixture.submit(WEB, Request::Drain { host: h(1) });
    fixture.silence(2);
    wait_with_reports(&mut fixture, SILENT_AFTER);
    crash(&mut fixture, &[1, 2]);
    assert_eq!(*state(&fixture), ProbationState::Running);
}

#[test]
fn stalled_leader_waits_for_all_reports() {
    let mut fixture = on_probation();
    crash(&mut fixture, &[1]);

    // No report arrives for a while, and then only the failing host's.
    fixture.harness.silent.insert(h(2));
    fixture.wait(15);
    assert_eq!(*state(&fixture), ProbationState::Running);

    wait_with_reports(&mut fixture, SILENT_AFTER);
    assert!(matches!(state(&fixture), ProbationState::RolledBack { .. }), "h2 is really lost");
}

#[test]
fn new_leader_resumes_the_timer() {
    let mut fixture = on_probation();
    fixture.wait(200);
    fixture.harness.sightings = Sightings::new(SILENT_AFTER, fixture.harness.now);
    fixture.run();
    fixture.wait(99);
    assert_eq!(*state(&fixture), ProbationState::Running);
    fixture.wait(1);
    assert_eq!(*state(&fixture), ProbationState::Passed);
    assert_eq!(crash(&mut fixture, &[1, 2]), "");
}

#[test]
fn recovery_or_policy_ends_it_as_do_rollouts_at_level_6() {
    let mut restarted = on_probation();
    restarted.harness.fleet.level = LEVEL_6;
    let by = Operator::new("ann", "");
    restarted.harness.apply(Mutation::Request {
        service: name(WORKER),
        by,
        request: Request::Restart,
    });
    restarted.run();
    let mut recovered = on_probation();
    recover(&mut recovered);
    let mut turned_off = on_probation();
    turned_off.submit(WEB, set_policy(|_| ()));
    for mut fixture in [restarted, recovered, turned_off] {
        assert_eq!(*state(&fixture), ProbationState::Interrupted);
        assert_eq!(crash(&mut fixture, &[1, 2]), "");
    }
}

#[test]
fn downtime_needs_a_schema_that_tolerates_the_target() {
    let after_downtime = |release| {
        let mut fixture = with_probation(|_| ());
        fixture.submit(WEB, push_with(release, &[WORKER], true));
        fixture
    };
    let unknown = crash_without_rollback(&mut after_downtime(plain_release("m")));
    assert_eq!(unknown, RollbackObstacle::Downtime);
    let breaking = crash_without_rollback(&mut after_downtime(schema_release(1, 1)));
    assert!(matches!(breaking, RollbackObstacle::Refused(_)));
    assert_eq!(crash(&mut after_downtime(schema_release(1, 0)), &[1, 2]), "h1 b, h2 b, h3 b");
}

/// Each `batch` stands for another value.
fn set_secret(fixture: &mut Fixture, secret: &str, batch: u128, stage: bool) {
    let grant = SecretsGrant { future_hosts: true, ..Default::default() };
    fixture.submit(WEB, Request::GrantSecrets(grant));
    let set = Some((batch.into(), [secret.to_owned()].into()));
    fixture.submit(WEB, Request::ChangeSecrets(SecretsChange { set, stage, ..Default::default() }));
}

/// `web` runs `b` with the secret `KEY`.
fn with_key() -> Fixture {
    let mut fixture = with_probation(|_| ());
    set_secret(&mut fixture, "KEY", 1, false);
    fixture
}

/// Whether the last request was told that a failure would not be rolled back.
fn was_warned(fixture: &Fixture) -> bool {
    let last = fixture.service(WEB).rollouts().values().next_back().unwrap();
    last.warnings.iter().any(|warning| {
        matches!(
            warning,
            Warning::NoRollbackWithSecrets { .. }
                | Warning::NoRollbackPastCurrent { .. }
                | Warning::SecretsOnProbation { .. }
        )
    })
}

#[test]
fn secrets_of_the_release_need_an_operator() {
    let mut fixture = with_key();
    set_secret(&mut fixture, "KEY", 2, true);
    fixture.submit(WEB, push(plain_release("c")));
    assert!(was_warned(&fixture));
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);

    fixture.submit(WEB, push(plain_release("d")));
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);
}

#[test]
fn secret_that_the_old_release_never_had_allows_the_rollback() {
    let mut fixture = with_key();
    set_secret(&mut fixture, "NEW", 2, true);
    fixture.submit(WEB, push(plain_release("c")));
    assert!(!was_warned(&fixture));
    for (secret, batch) in [("NEW", 3), ("OTHER", 4)] {
        set_secret(&mut fixture, secret, batch, false);
        assert!(!was_warned(&fixture));
    }
    set_secret(&mut fixture, "NEW", 5, true);
    fixture.submit(WEB, push(plain_release("d")));
    assert!(!was_warned(&fixture));

    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b");
}

#[test]
fn new_secret_needs_an_operator_below_level_8() {
    let mut fixture = with_key();
    fixture.hold_level(since::ADDED_SECRETS - 1);
    set_secret(&mut fixture, "NEW", 2, true);
    fixture.submit(WEB, push(plain_release("c")));
    assert!(was_warned(&fixture));
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);
}

#[test]
fn secret_that_was_removed_and_set_again_is_not_new() {
    let mut fixture = with_key();
    fixture.submit(WEB, push(plain_release("c")));
    let unset = ["KEY".to_owned()].into();
    fixture.submit(WEB, Request::ChangeSecrets(SecretsChange { unset, ..Default::default() }));
    set_secret(&mut fixture, "KEY", 2, false);
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);
}

#[test]
fn changed_secret_needs_an_operator_after_its_restart_has_left_the_history() {
    let mut fixture = with_key();
    fixture.submit(WEB, push(plain_release("c")));
    set_secret(&mut fixture, "KEY", 2, false);
    for _ in 0..ROLLOUTS_KEPT {
        fixture.submit(WEB, Request::Restart);
    }
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);
}

#[test]
fn contract_waits_for_a_pass_or_an_operator() {
    let waiting = || {
        let mut fixture = with_probation(|policy| {
            policy.contract_after = ContractAfter::Wait(Duration::ZERO);
            policy.on_failure = OnFailure::Pause;
        });
        let log = fixture.submit(WEB, push_with(contract_release("c"), &[WORKER], false));
        assert_eq!(log, "h1 c, h2 c, h3 c");
        fixture.assert_held("probation");
        fixture
    };
    assert_eq!(waiting().wait(300), "h1 bin/contract");

    let mut fixture = waiting();
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Policy);
    report_symptom(&mut fixture, &[1, 2], None);
    assert_eq!(fixture.wait(301), "");
    assert!(fixture.service(WEB).retrial().is_none());
    assert_eq!(fixture.submit(WEB, Request::Restart), "h1 c, h2 c");
    assert_eq!(fixture.submit(WORKER, Request::Restart), "h3 c");
    assert_eq!(fixture.submit(WEB, Request::Contract), "h1 bin/contract");
}

#[test]
fn only_a_push_brings_the_release_back() {
    let mut fixture = on_probation();
    crash(&mut fixture, &[1, 2]);
    let content =
        ResolvedContent::Release { release: plain_release("c"), provenance: Default::default() };
    let reading = ChannelReading {
        channel: "s3://web".into(),
        before: None,
        fingerprint: "c".into(),
        content,
    };
    assert_eq!(fixture.submit(WEB, Request::Follow(reading)), "");
    assert!(fixture.submit(WEB, push(plain_release("c"))).starts_with("h1 c, h2 c"));
}

#[test]
fn key_needs_its_fleet_level() {
    let mut fixture = Fixture::new();
    fixture.harness.fleet.level = LEVEL_5;
    fixture.expect_refusal(WEB, set_policy(|policy| policy.probation = Duration::from_secs(1)));
}

#[test]
fn simultaneous_rollbacks_both_join() {
    let mut fixture = on_probation();
    crash(&mut fixture, &[1, 2]);
    let basis = Some(Basis { revision: fixture.harness.fleet.revision, active: None });
    for caller in ["one", "two"] {
        let by = Operator { basis, ..Operator::new(caller, "") };
        let request = Request::Revert(rollback());
        let reply = fixture.harness.apply(Mutation::Request { service: name(WEB), by, request });
        assert!(matches!(reply, Reply::Joined(_)), "{reply:?}");
    }
}

#[test]
fn push_awaits_the_verdict_on_a_busy_canary() {
    let out = |cause| Report::Availability {
        availability: Availability::Out,
        cause,
        reason: format!("no answer{}", HostService::BUSY_SUFFIX),
        tail: "".into(),
        release: None,
    };
    for hangs in [true, false] {
        let mut fixture = Fixture::new();
        fixture.hanging_action = "h2 b";
        fixture.submit(WEB, push(plain_release("b")));
        fixture.report(1, out(Cause::Infrastructure));
        fixture.hanging_action = "";
        fixture.run();
        assert_eq!(fixture.phase(WEB), "rolling");

        if hangs {
            fixture.report(1, out(Cause::Release));
        }
        fixture.wait(20);
        assert_eq!(fixture.phase(WEB), if hangs { "rolled back" } else { "completed" });
    }
}

#[test]
fn release_that_outlasts_an_outage_is_not_skipped_later() {
    let mut fixture = on_probation();
    fixture.failing_action = "h1 b";
    crash(&mut fixture, &[1, 2]);
    fixture.failing_action = "";

    let c = plain_release("c");
    wait_with_reports(&mut fixture, Duration::from_secs(400));
    assert!(fixture.service(WEB).has_failed_probation(&c), "it still crashes");

    report_symptom(&mut fixture, &[1, 2], None);
    wait_with_reports(&mut fixture, Duration::from_secs(299));
    assert!(fixture.service(WEB).has_failed_probation(&c));
    wait_with_reports(&mut fixture, Duration::from_secs(2));
    fixture.submit(WEB, push_with(plain_release("d"), &[WORKER], false));
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 c, h2 c, h3 c");
}

#[test]
fn rollback_skips_replaced_releases_and_hosts_keep_its_target() {
    let mut fixture = on_probation();
    for id in ["d", "e", "f"] {
        fixture.submit(WEB, push_with(plain_release(id), &[WORKER], false));
        let assignment = fixture.harness.fleet.assignment(&h(1));
        assert!(assignment.services[&name(WEB)].keep.contains(&plain_release("b").id));
    }
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b, h3 b");
    assert_eq!(fixture.submit(WEB, Request::Revert(rollback())), "");
}

#[test]
fn downtime_of_a_push_that_waited_for_a_rollback_prevents_the_way_back() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|policy| policy.probation = Duration::from_secs(300)));
    let actions = fixture.push_behind_rollback(push_with(plain_release("m"), &[], true));
    assert!(actions.contains("h1 a") && actions.ends_with("bin/migrate, h1 m, h2 m"), "{actions}");
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Downtime);
}

#[test]
fn release_that_was_pushed_during_a_downtime_is_a_way_back() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|policy| policy.probation = Duration::from_secs(5)));
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));
    fixture.submit(WEB, push(plain_release("b")));
    fixture.hanging_action = "";
    assert!(fixture.run().ends_with("h2 b"));
    wait_with_reports(&mut fixture, Duration::from_secs(7));

    fixture.submit(WEB, push(plain_release("c")));
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b");
}

#[test]
fn checks_cover_the_skipped_releases() {
    let mut fixture = with_probation(|_| ());
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], true));
    let (push, _) = fixture.service(WEB).running_probation().unwrap();
    assert!(push.warnings.contains(&Warning::NoRollbackAfterDowntime { service: name(WEB) }));

    fixture.submit(WEB, push_with(plain_release("d"), &[WORKER], false));
    let (push, _) = fixture.service(WEB).running_probation().unwrap();
    assert!(push.warnings.contains(&Warning::NoRollbackPastCurrent { service: name(WEB) }));
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Downtime);
}

#[test]
fn restart_pauses_it_and_a_failed_push_does_not_end_it() {
    let mut fixture = on_probation();
    fixture.hanging_action = "h3 c";
    fixture.submit(WORKER, Request::Restart);
    wait_with_reports(&mut fixture, Duration::from_secs(400));
    fixture.hanging_action = "";
    fixture.run();

    fixture.failing_action = "h1 d";
    fixture.submit(WEB, push(plain_release("d")));
    assert_eq!(crash(&mut fixture, &[1, 2]), "h1 b, h2 b, h3 b");
    assert_eq!(fixture.submit(WEB, Request::Revert(rollback())), "");
}

#[test]
fn stop_pauses_it() {
    let mut fixture = on_probation();
    fixture.submit(WEB, Request::Stop);
    wait_with_reports(&mut fixture, Duration::from_secs(400));
    fixture.submit(WEB, Request::Start);
    assert_eq!(*state(&fixture), ProbationState::Running);

    wait_with_reports(&mut fixture, Duration::from_secs(301));
    assert_eq!(*state(&fixture), ProbationState::Passed);
}

#[test]
fn verdict_waits_for_a_fix_unless_that_is_held() {
    let mut fixture = on_probation();
    fixture.hanging_action = "h1 d";
    fixture.submit(WEB, push_with(plain_release("d"), &[WORKER], false));
    crash(&mut fixture, &[1, 2]);
    assert_eq!(*state(&fixture), ProbationState::Running);

    fixture.submit(WEB, Request::Pause);
    assert!(matches!(state(&fixture), ProbationState::RolledBack { .. }), "{:?}", state(&fixture));
}

#[test]
fn time_does_not_count_while_the_verdict_waits() {
    let mut fixture = on_probation();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], false));
    crash(&mut fixture, &[1, 2]);
    wait_with_reports(&mut fixture, Duration::from_secs(310));
    report_symptom(&mut fixture, &[1, 2], None);
    assert_eq!(*state(&fixture), ProbationState::Running);
}

#[test]
fn end_waits_for_an_answer() {
    let mut fixture = on_probation();
    fixture.harness.sightings.unanswered.extend([1, 2].map(|host| (name(WEB), h(host))));
    wait_with_reports(&mut fixture, Duration::from_secs(310));
    assert_eq!(*state(&fixture), ProbationState::Running);
    report_symptom(&mut fixture, &[1], None);
    assert_eq!(*state(&fixture), ProbationState::Passed);
}

#[test]
fn retrial_of_a_partner_proves_nothing() {
    let mut fixture = on_probation();
    fixture.submit(WEB, push(plain_release("d")));
    wait_with_reports(&mut fixture, Duration::from_secs(310));
    assert!(fixture.service(WORKER).retrial().is_none());
    assert_eq!(fixture.service(WEB).proven_release(), Some(&plain_release("b")));
}

#[test]
fn secrets_that_change_later_need_an_operator() {
    let mut fixture = with_key();
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    set_secret(&mut fixture, "KEY", 2, false);
    let restart = fixture.service(WEB).rollouts().values().next_back().unwrap();
    assert!(restart.warnings.contains(&Warning::SecretsOnProbation { service: name(WEB) }));
    assert_eq!(crash_without_rollback(&mut fixture), RollbackObstacle::Secrets);
}

fn report_out(fixture: &mut Fixture, host: u32) {
    let report = Report::Availability {
        availability: Availability::Out,
        cause: Cause::Release,
        reason: "no answer".into(),
        tail: "".into(),
        release: None,
    };
    fixture.report(host, report);
}

#[test]
fn lost_host_does_not_delay_the_rollback() {
    let mut fixture = on_probation();
    fixture.silence(2);
    wait_with_reports(&mut fixture, SILENT_AFTER);
    report_out(&mut fixture, 1);
    assert_eq!(crash(&mut fixture, &[1]), "h1 b, h3 b");

    fixture.harness.silent.clear();
    assert_eq!(fixture.run(), "h2 b");
}
