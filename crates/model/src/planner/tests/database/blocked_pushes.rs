//! A push whose migration waits for other releases yields to a newer push.

use super::*;

const JOBS: &str = "jobs";

/// Partners that must both stop for every migration.
fn partners_with_downtime() -> Fixture {
    let mut fixture = Fixture::partners();
    for service in [WEB, WORKER] {
        fixture.submit(service, set_policy(|policy| policy.downtime = true));
    }
    fixture
}

/// Adds a third partner on h4, which runs nothing yet.
fn add_jobs(fixture: &mut Fixture) {
    fixture.enrol(4, JOBS, false);
    fixture.submit(JOBS, set_policy(|policy| policy.schema_of = Some(name(WEB))));
}

#[track_caller]
fn assert_completed(fixture: &Fixture, services: &[&str], release: &Release) {
    for service in services {
        assert_eq!(
            fixture.service(service).last_completed(),
            Some(release),
            "{service}: {:?}",
            fixture.harness.holds
        );
    }
}

#[test]
fn joint_push_replaces_push_that_waits_for_partner() {
    let mut fixture = partners_with_downtime();
    fixture.submit(WEB, push(plain_release("m1")));
    fixture.assert_held("old_release_runs");
    assert_eq!(
        fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false)),
        "h1 b, h2 b, h3 b"
    );
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("b"));
}

#[test]
fn blocked_push_must_be_aborted_at_level_4() {
    let mut fixture = partners_with_downtime();
    fixture.harness.fleet.level = LEVEL_4;
    fixture
        .harness
        .apply(Mutation::Enrol(Enrolment { level: LEVEL_4, ..enrolment(1, WEB, false) }));
    fixture.submit(WEB, push(plain_release("m1")));
    assert_eq!(fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false)), "");
    assert!(!fixture.harness.fleet.may_stage_next(&name(WEB)));
    fixture.submit(WEB, ABORT);
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("b"));
}

#[test]
fn joint_push_replaces_push_that_staged_first() {
    let mut fixture = partners_with_downtime();
    fixture.harness.submit(&name(WEB), push(plain_release("m1")));
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("b"));
}

#[test]
fn one_abort_and_joint_push_end_mutual_wait() {
    let mut fixture = partners_with_downtime();
    fixture.submit(WORKER, push(plain_release("m1")));
    fixture.submit(WEB, push(plain_release("m2")));
    fixture.submit(WORKER, ABORT);
    fixture.submit(WORKER, push_with(plain_release("b"), &[WEB], false));
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("b"));
}

#[test]
fn joint_push_replaces_downtime_that_its_target_blocks() {
    let mut fixture = Fixture::new();
    add_jobs(&mut fixture);
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(schema_release(3, 2), &[], true));
    fixture.submit(WEB, push_with(schema_release(1, 0), &[JOBS], false));
    fixture.hanging_action = "";
    fixture.run();
    assert_completed(&fixture, &[WEB, JOBS], &schema_release(1, 0));
}

#[test]
fn fix_replaces_blocked_joint_push_that_cannot_abort() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h1 m1";
    fixture.submit(WEB, push_with(schema_release(1, 1), &[WORKER], true));
    // This is accepted without downtime, because h1 has not finished starting the older release.
    fixture.submit(WEB, push_with(schema_release(2, 2), &[WORKER], false));
    fixture.hanging_action = "";
    fixture.run();
    fixture.assert_held("old_release_runs");
    assert_eq!(fixture.expect_refusal(WEB, ABORT).label(), "below floor");

    let fix = Release { schema: schema_release(2, 2).schema, ..plain_release("m2-fix") };
    fixture.submit(WEB, push_with(fix.clone(), &[], true));
    assert_completed(&fixture, &[WEB], &fix);
}

#[test]
fn overlapping_joint_push_replaces_blocked_one() {
    let mut fixture = partners_with_downtime();
    add_jobs(&mut fixture);
    fixture.submit(WEB, push_with(plain_release("m1"), &[JOBS], false));
    assert_eq!(fixture.submit(WEB, push(plain_release("b"))), "", "a single push still queues");
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("c"));
    assert_eq!(fixture.phase(JOBS), "superseded");
}

#[test]
fn hotfix_replaces_push_that_waits_for_contract_of_partner() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, push(contract_release("m1")));
    fixture.submit(WEB, push(schema_release(2, 0)));
    fixture.assert_held("contract_pending");
    fixture.submit(WEB, push(contract_release("b")));
    assert_completed(&fixture, &[WEB], &contract_release("b"));
}

#[test]
fn unblocked_downtime_push_is_not_superseded() {
    let mut fixture = partners_with_downtime();
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[WORKER], false));
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    fixture.hanging_action = "";
    assert!(fixture.run().starts_with("h2 stops, h1 bin/migrate"));
}

#[test]
fn downtime_of_queued_joint_push_holds_earlier_migration() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    let mut log = fixture.submit(WORKER, push_with(plain_release("m1"), &[WEB], true));
    fixture.hanging_action = "";
    log += &fixture.run();
    let (before_migration, _) = log.split_once("bin/migrate").unwrap();
    assert!(before_migration.contains("h3 stops"), "{log}");
    assert_completed(&fixture, &[WEB, WORKER], &plain_release("m1"));
}

#[test]
fn downtime_of_queued_joint_push_keeps_a_drained_host_down() {
    let mut fixture = Fixture::partners();
    fixture.submit(WORKER, Request::Drain { host: h(3) });
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.submit(WORKER, push_with(plain_release("m1"), &[WEB], true));
    fixture.hanging_action = "h1 bin/migrate";
    fixture.run();
    assert!(fixture.service(WEB).migration_lock().is_some());

    assert_eq!(fixture.submit(WORKER, Request::Admit { host: h(3) }), "h3 stops");
}
