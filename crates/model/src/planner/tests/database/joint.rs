//! One push to several services.

use super::*;

#[test]
fn it_migrates_once_and_rolls_in_the_given_order() {
    let mut rig = Rig::new();
    rig.hangs = "h2 m";
    assert_eq!(rig.ask(WORKER, push_with(plain("m"), &[WEB], false)), "h3 bin/migrate, h3 m, h1 m");
    assert_eq!(rig.phase(WORKER), "rolling");
    rig.hangs = "";
    rig.run();
    assert_eq!([rig.phase(WEB), rig.phase(WORKER)], ["completed"; 2]);
    assert_eq!(rig.service(WEB).database.partners, [name(WORKER)]);
}

#[test]
fn a_failure_rolls_all_back_and_quarantines_in_one_service() {
    let mut rig = Rig::new();
    rig.fails = "h3 b";
    assert_eq!(rig.ask(WEB, push_with(plain("b"), &[WORKER], false)), "h1 b, h2 b, h3 b, h1 a, h2 a");
    assert_eq!([rig.phase(WEB), rig.phase(WORKER)], ["rolled back"; 2]);
    assert_eq!([WEB, WORKER].map(|it| rig.service(it).quarantine.len()), [0, 1]);
}

#[test]
fn it_halts_if_the_floor_forbids_the_way_back_and_a_fix_replaces_it() {
    let mut rig = Rig::new();
    rig.fails = "h3 m1";
    assert_eq!(
        rig.ask(WEB, push_with(schema(1, 1), &[WORKER], true)),
        "h1 stops, h2 stops, h3 stops, h1 bin/migrate, h1 m1, h2 m1, h3 m1"
    );
    assert_eq!([rig.phase(WEB), rig.phase(WORKER)], ["rolling", "halted"]);
    assert_eq!(rig.ask(WEB, push_with(contracting("fix"), &[WORKER], false)), "h1 fix, h2 fix, h3 fix");
}

#[test]
fn it_is_accepted_for_all_services_or_none() {
    let mut rig = Rig::new();
    rig.hangs = "h3 b";
    rig.ask(WORKER, push(plain("b")));
    for (other, word) in [(WORKER, "busy"), (WEB, "not now"), ("nothing", "unknown service")] {
        assert_eq!(rig.refusal(WEB, push_with(plain("m"), &[other], false)).word(), word);
    }
}

#[test]
fn resume_and_abort_apply_to_all() {
    let mut rig = Rig::new();
    rig.enrol(3, WORKER, true);
    rig.fails = "h3 before_migrate";
    rig.ask(WEB, push_with(plain("m"), &[WORKER], false));
    assert_eq!(rig.ask(WEB, Request::Resume), "h3 before_migrate");
    rig.ask(WEB, ABORT);
    assert_eq!([rig.phase(WEB), rig.phase(WORKER)], ["aborted"; 2]);
}

#[test]
fn a_push_to_one_service_queues_behind_it() {
    let mut rig = Rig::new();
    rig.hangs = "h3 b";
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    assert_eq!(rig.ask(WEB, push(plain("c"))), "");
    rig.hangs = "";
    assert_eq!(rig.run(), "h3 b, h1 c, h2 c");
}

#[test]
fn a_rollback_does_not_queue_behind_it_during_a_freeze() {
    let mut rig = Rig::new();
    rig.hangs = "h3 b";
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    assert_eq!(rig.ask(WEB, push(plain("a"))), "");
    rig.play.apply(Act::Freeze { by: Operator::new("olga", "an incident") });
    assert_eq!(rig.run(), "h1 a, h2 a");
    assert_eq!(rig.phase(WEB), "completed");
    assert!(rig.service(WORKER).active().unwrap().is_undo());
}

#[test]
fn each_preview_has_its_own_waves_and_the_shared_migration() {
    let mut rig = Rig::new();
    rig.enrol(3, WORKER, true);
    for downtime in [false, true] {
        let previews = rig.preview(&plain("m"), &[WORKER], downtime).unwrap();
        assert_eq!(previews.iter().map(|it| it.ahead.waves.len()).collect::<Vec<_>>(), [2, 1]);
        for Preview { ahead, holds, .. } in previews {
            assert_eq!((ahead.downtime, ahead.end, holds), (downtime, End::Over(Outcome::Completed), vec![]));
            assert!(matches!(ahead.migration, MigrationAhead::Runs { hosts, .. } if hosts == [h(3)]));
        }
    }
}

#[test]
fn a_deployer_cannot_get_round_alarms_through_a_partner() {
    let alarms = vec![crate::planner::tests::gates::alarm("up", crate::policy::AlarmAction::Halt)];
    let policy = Some(Policy { downtime: true, schema_of: Some(name(WEB)), ..Policy::default() });
    let (provenance, options) = Default::default();
    for (mut rig, request) in [
        (Rig::new(), push_with(plain("m"), &[WEB], false)),
        (Rig::partners(), Request::Push { release: plain("b"), policy, provenance, options }),
    ] {
        rig.ask(WEB, set_policy(|it| it.alarms.clone_from(&alarms)));
        let reply = rig.play.apply(Act::Ask { service: name(WORKER), by: Operator::default(), request });
        assert!(
            matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OperatorRequired { .. }))),
            "{reply:?}"
        );
    }
}
