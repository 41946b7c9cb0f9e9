//! One push to several services.

use super::*;
use crate::definition::{Definition, ServiceDefinition};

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
    for (other, word) in [(WEB, "not now"), ("nothing", "unknown service")] {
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

#[test]
fn a_newer_one_supersedes_it_in_all_services_without_a_rollback() {
    let mut rig = Rig::new();
    rig.hangs = "h1 b";
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    let older = rig.service(WEB).active.unwrap();
    rig.ask(WEB, push_with(plain("c"), &[WORKER], false));
    let newer = rig.service(WEB).active.unwrap();
    for service in [WEB, WORKER] {
        assert_eq!(rig.service(service).rollouts[&older].outcome(), Some(&Outcome::Superseded { by: newer }));
    }
    rig.hangs = "";
    assert_eq!(rig.run(), "h1 b, h2 c, h1 c, h3 c");
}

#[test]
fn it_supersedes_nothing_until_every_service_has_staged_it() {
    let mut rig = Rig::new();
    rig.hangs = "h1 b";
    rig.ask(WEB, push_with(plain("b"), &[WORKER], false));
    let older = rig.service(WEB).active;
    rig.play.silent.insert(h(3));
    rig.ask(WEB, push_with(plain("c"), &[WORKER], false));
    assert_eq!([WEB, WORKER].map(|it| rig.service(it).active), [older; 2]);
    rig.assert_held("other_service");
}

#[test]
fn it_queues_behind_a_migration_and_only_the_newest_stays() {
    let mut rig = Rig::new();
    rig.hangs = "h1 bin/migrate";
    for release in ["m1", "m2", "m3"] {
        rig.ask(WEB, push_with(plain(release), &[WORKER], false));
    }
    rig.hangs = "";
    let log = rig.run();
    assert!(
        log.ends_with("h1 m3, h2 m3, h3 m3") && !log.contains("m2") && log.matches("migrate").count() == 2,
        "{log}"
    );
}

#[test]
fn a_free_service_waits_for_one_that_is_busy() {
    let mut rig = Rig::partners();
    rig.hangs = "h3 bin/migrate";
    rig.ask(WORKER, push(plain("m1")));
    assert_eq!(rig.ask(WEB, push_with(plain("m2"), &[WORKER], false)), "");
    // A push to one service takes its place in that queue, which ends it in both.
    rig.ask(WORKER, push(plain("c")));
    let last = rig.service(WEB).rollouts.values().last().unwrap();
    assert!(matches!(last.outcome(), Some(Outcome::Superseded { .. })), "{last:?}");
}

#[test]
fn a_joint_push_replaces_a_single_one_that_waits_for_its_partner() {
    let mut rig = Rig::partners();
    rig.ask(WEB, set_policy(|it| it.downtime = true));
    rig.ask(WORKER, set_policy(|it| (it.downtime, it.schema_of) = (true, Some(name(WEB)))));
    assert_eq!(rig.ask(WEB, push(plain("m"))), "");
    let log = rig.ask(WEB, push_with(plain("m"), &[WORKER], false));
    assert!(log.ends_with("h3 m"), "{log}");
}

#[test]
fn aborting_a_half_queued_push_leaves_the_rollout_ahead_of_it() {
    let mut rig = Rig::new();
    rig.enrol(4, "cron", false);
    rig.hangs = "h4 b";
    rig.ask("cron", push(plain("b")));
    let first = rig.service("cron").active;
    rig.play.ask(&name(WEB), push_with(plain("c"), &["cron"], false));
    rig.ask(WEB, ABORT);
    assert_eq!((rig.service("cron").active, rig.service("cron").next), (first, None));
}

#[test]
fn a_channel_pushes_to_the_defined_services_that_follow_it() {
    let mut rig = Rig::new();
    for (host, service) in [(1, WEB), (2, WEB), (3, WORKER)] {
        let mut enrolment = enrolment(host, service, false);
        enrolment.declares.values_mut().for_each(|it| it.channel = Some("stable".into()));
        rig.play.apply(Act::Enrol(enrolment));
    }
    let defined = |service| ServiceDefinition {
        name: name(service),
        line: 1,
        keys: Default::default(),
        soak: Duration::from_secs(90),
    };
    let definition = Definition { services: [WEB, WORKER, "cron"].map(defined).into(), ..Default::default() };
    let found = Found::Release {
        release: Release { definition: Some(definition.into()), ..plain("m") },
        provenance: Default::default(),
    };
    let follow =
        Request::Follow(ChannelReading { channel: "stable".into(), before: None, mark: "1".into(), found });
    assert_eq!(rig.ask(WORKER, follow.clone()), "h1 bin/migrate, h1 m, h2 m, h3 m");
    assert_eq!(rig.play.fleet.assignment(&h(1)).services[&name(WEB)].policy.soak, Duration::from_secs(90));
    rig.ask(WEB, Request::Revert(Revert { also: vec![name(WORKER)], ..Revert::default() }));
    assert_eq!(rig.ask(WEB, follow.clone()), "", "the other service's poll must not undo the rollback");
    let mut added = enrolment(4, "cron", false);
    added.declares.values_mut().for_each(|it| it.channel = Some("stable".into()));
    rig.play.apply(Act::Enrol(added));
    assert_eq!(rig.ask("cron", follow), "", "nor must that of a new service");
}
