//! A push whose migration waits for other releases yields to a newer push.

use super::*;

const JOBS: &str = "jobs";

/// Partners that must both stop for every migration.
fn partners_with_downtime() -> Rig {
    let mut rig = Rig::partners();
    for service in [WEB, WORKER] {
        rig.ask(service, set_policy(|policy| policy.downtime = true));
    }
    rig
}

/// Adds a third partner on h4, which runs nothing yet.
fn add_jobs(rig: &mut Rig) {
    rig.enrol(4, JOBS, false);
    rig.ask(JOBS, set_policy(|policy| policy.schema_of = Some(name(WEB))));
}

#[track_caller]
fn assert_completed(rig: &Rig, services: &[&str], release: &Release) {
    for service in services {
        assert_eq!(rig.service(service).last_completed(), Some(release), "{service}: {:?}", rig.play.holds);
    }
}

#[test]
fn joint_push_replaces_push_that_waits_for_partner() {
    let mut rig = partners_with_downtime();
    rig.ask(WEB, push(plain("m1")));
    rig.assert_held("old_release_runs");
    assert_eq!(rig.ask(WEB, push_with(plain("b"), &[WORKER], false)), "h1 b, h2 b, h3 b");
    assert_completed(&rig, &[WEB, WORKER], &plain("b"));
}

#[test]
fn level_4_needs_an_abort() {
    let mut rig = partners_with_downtime();
    rig.play.fleet.level = LEVEL_4;
    rig.play.apply(Act::Enrol(Enrolment { level: LEVEL_4, ..enrolment(1, WEB, false) }));
    rig.ask(WEB, push(plain("m1")));
    assert_eq!(rig.ask(WEB, push_with(plain("b"), &[WORKER], false)), "");
    assert!(!rig.play.fleet.may_stage_next(&name(WEB)));
    rig.ask(WEB, ABORT);
    assert_completed(&rig, &[WEB, WORKER], &plain("b"));
}

#[test]
fn joint_push_replaces_push_that_staged_first() {
    let mut rig = partners_with_downtime();
    rig.play.ask(&name(WEB), push(plain("m1")));
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    assert_completed(&rig, &[WEB, WORKER], &plain("b"));
}

#[test]
fn one_abort_and_joint_push_end_mutual_wait() {
    let mut rig = partners_with_downtime();
    rig.ask(WORKER, push(plain("m1")));
    rig.ask(WEB, push(plain("m2")));
    rig.ask(WORKER, ABORT);
    rig.ask(WORKER, push_with(plain("b"), &[WEB], false));
    assert_completed(&rig, &[WEB, WORKER], &plain("b"));
}

#[test]
fn joint_push_replaces_downtime_that_its_target_blocks() {
    let mut rig = Rig::new();
    add_jobs(&mut rig);
    rig.hangs = "h2 stops";
    rig.ask(WEB, push_with(schema(3, 2), &[], true));
    rig.ask(WEB, push_with(schema(1, 0), &[JOBS], false));
    rig.hangs = "";
    rig.run();
    assert_completed(&rig, &[WEB, JOBS], &schema(1, 0));
}

#[test]
fn fix_replaces_blocked_joint_push_without_way_back() {
    let mut rig = Rig::partners();
    rig.hangs = "h1 m1";
    rig.ask(WEB, push_with(schema(1, 1), &[WORKER], true));
    // This is accepted without downtime, because h1 has not finished starting the older release.
    rig.ask(WEB, push_with(schema(2, 2), &[WORKER], false));
    rig.hangs = "";
    rig.run();
    rig.assert_held("old_release_runs");
    assert_eq!(rig.refusal(WEB, ABORT).word(), "below floor");

    let fix = Release { schema: schema(2, 2).schema, ..plain("m2-fix") };
    rig.ask(WEB, push_with(fix.clone(), &[], true));
    assert_completed(&rig, &[WEB], &fix);
}

#[test]
fn overlapping_joint_push_replaces_blocked_one() {
    let mut rig = partners_with_downtime();
    add_jobs(&mut rig);
    rig.ask(WEB, push_with(plain("m1"), &[JOBS], false));
    assert_eq!(rig.ask(WEB, push(plain("b"))), "", "a single push still queues");
    rig.ask(WEB, push_with(plain("c"), &[WORKER], false));
    assert_completed(&rig, &[WEB, WORKER], &plain("c"));
    assert_eq!(rig.phase(JOBS), "superseded");
}

#[test]
fn hotfix_replaces_push_that_waits_for_contract_of_partner() {
    let mut rig = Rig::partners();
    rig.ask(WORKER, push(contracting("m1")));
    rig.ask(WEB, push(schema(2, 0)));
    rig.assert_held("contract_pending");
    rig.ask(WEB, push(contracting("b")));
    assert_completed(&rig, &[WEB], &contracting("b"));
}

#[test]
fn downtime_that_can_migrate_does_not_yield() {
    let mut rig = partners_with_downtime();
    rig.hangs = "h2 stops";
    rig.ask(WEB, push_with(plain("m1"), &[WORKER], false));
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    rig.hangs = "";
    assert!(rig.run().starts_with("h2 stops, h1 bin/migrate"));
}

#[test]
fn downtime_of_queued_joint_push_holds_earlier_migration() {
    let mut rig = Rig::partners();
    rig.hangs = "h2 stops";
    rig.ask(WEB, push_with(plain("m1"), &[], true));
    let mut log = rig.ask(WORKER, push_with(plain("m1"), &[WEB], true));
    rig.hangs = "";
    log += &rig.run();
    let (before_migration, _) = log.split_once("bin/migrate").unwrap();
    assert!(before_migration.contains("h3 stops"), "{log}");
    assert_completed(&rig, &[WEB, WORKER], &plain("m1"));
}
