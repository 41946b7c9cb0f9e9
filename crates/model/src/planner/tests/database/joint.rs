//! One push to several services.

use super::*;
use crate::definition::{Definition, ServiceDefinition};

#[test]
fn joint_push_migrates_once_and_rolls_in_order() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h2 m";
    assert_eq!(
        fixture.submit(WORKER, push_with(plain_release("m"), &[WEB], false)),
        "h3 bin/migrate, h3 m, h1 m"
    );
    assert_eq!(fixture.phase(WORKER), "rolling");
    fixture.hanging_action = "";
    fixture.run();
    assert_eq!([fixture.phase(WEB), fixture.phase(WORKER)], ["completed"; 2]);
    assert_eq!(fixture.service(WEB).database().partners, [name(WORKER)]);
}

#[test]
fn failure_rolls_all_back_and_quarantines_in_one_service() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h3 b";
    assert_eq!(
        fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false)),
        "h1 b, h2 b, h3 b, h1 a, h2 a"
    );
    assert_eq!([fixture.phase(WEB), fixture.phase(WORKER)], ["rolled back"; 2]);
    assert_eq!([WEB, WORKER].map(|it| fixture.service(it).quarantine().len()), [0, 1]);
}

#[test]
fn joint_push_halts_if_the_floor_forbids_rollback() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h3 m1";
    assert_eq!(
        fixture.submit(WEB, push_with(schema_release(1, 1), &[WORKER], true)),
        "h1 stops, h2 stops, h3 stops, h1 bin/migrate, h1 m1, h2 m1, h3 m1"
    );
    assert_eq!([fixture.phase(WEB), fixture.phase(WORKER)], ["rolling", "halted"]);
    assert_eq!(
        fixture.submit(WEB, push_with(contract_release("fix"), &[WORKER], false)),
        "h1 fix, h2 fix, h3 fix"
    );
}

#[test]
fn joint_push_is_accepted_for_all_services_or_none() {
    let mut fixture = Fixture::new();
    for (other, label) in [(WEB, "not now"), ("nothing", "unknown service")] {
        assert_eq!(
            fixture.expect_refusal(WEB, push_with(plain_release("m"), &[other], false)).label(),
            label
        );
    }
}

#[test]
fn resume_and_abort_apply_to_all() {
    let mut fixture = Fixture::new();
    fixture.enrol(3, WORKER, true);
    fixture.failing_action = "h3 before_migrate";
    fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], false));
    assert_eq!(fixture.submit(WEB, Request::Resume), "h3 before_migrate");
    fixture.submit(WEB, ABORT);
    assert_eq!([fixture.phase(WEB), fixture.phase(WORKER)], ["aborted"; 2]);
}

#[test]
fn single_push_queues_behind_a_joint_push() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h3 b";
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    assert_eq!(fixture.submit(WEB, push(plain_release("c"))), "");
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h3 b, h1 c, h2 c");
}

#[test]
fn rollback_overtakes_a_frozen_joint_push() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h3 b";
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    assert_eq!(fixture.submit(WEB, push(plain_release("a"))), "");
    fixture.harness.apply(Mutation::Freeze { by: Operator::new("olga", "an incident") });
    assert_eq!(fixture.run(), "h1 a, h2 a");
    assert_eq!(fixture.phase(WEB), "completed");
    assert!(fixture.service(WORKER).active().unwrap().is_undo());
}

#[test]
fn each_preview_has_its_own_waves_and_shared_migration() {
    let mut fixture = Fixture::new();
    fixture.enrol(3, WORKER, true);
    for downtime in [false, true] {
        let previews = fixture.preview(&plain_release("m"), &[WORKER], downtime).unwrap();
        assert_eq!(previews.iter().map(|it| it.forecast.waves.len()).collect::<Vec<_>>(), [2, 1]);
        for Preview { forecast, holds, .. } in previews {
            assert_eq!(
                (forecast.downtime, forecast.end, holds),
                (downtime, End::Finished(Outcome::Completed), vec![])
            );
            assert!(
                matches!(forecast.migration, MigrationForecast::Runs { hosts, .. } if hosts == [h(3)])
            );
        }
    }
}

#[test]
fn deployer_cannot_bypass_alarms_via_a_partner() {
    let alarms = vec![crate::planner::tests::gates::alarm("up", crate::policy::AlarmAction::Halt)];
    let policy = Some(Policy { downtime: true, schema_of: Some(name(WEB)), ..Policy::default() });
    let provenance = Provenance::default();
    let options = PushOptions::default();
    for (mut fixture, request) in [
        (Fixture::new(), push_with(plain_release("m"), &[WEB], false)),
        (
            Fixture::partners(),
            Request::Push { release: plain_release("b"), policy, provenance, options },
        ),
    ] {
        fixture.submit(WEB, set_policy(|it| it.alarms.clone_from(&alarms)));
        let reply = fixture.harness.apply(Mutation::Request {
            service: name(WORKER),
            by: Operator::default(),
            request,
        });
        assert!(
            matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OperatorRequired { .. }))),
            "{reply:?}"
        );
    }
}

#[test]
fn newer_joint_push_supersedes_without_rollback() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    let older = fixture.service(WEB).active_id().unwrap();
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    let newer = fixture.service(WEB).active_id().unwrap();
    for service in [WEB, WORKER] {
        assert_eq!(
            fixture.service(service).rollouts()[&older].outcome(),
            Some(&Outcome::Superseded { by: newer })
        );
    }
    fixture.hanging_action = "";
    assert_eq!(fixture.run(), "h1 b, h2 c, h1 c, h3 c");
}

#[test]
fn joint_push_supersedes_only_once_fully_staged() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push_with(plain_release("b"), &[WORKER], false));
    let older = fixture.service(WEB).active_id();
    fixture.harness.silent.insert(h(3));
    fixture.submit(WEB, push_with(plain_release("c"), &[WORKER], false));
    assert_eq!([WEB, WORKER].map(|it| fixture.service(it).active_id()), [older; 2]);
    fixture.assert_held("other_service");
}

#[test]
fn only_the_newest_joint_push_stays_queued() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 bin/migrate";
    for release in ["m1", "m2", "m3"] {
        fixture.submit(WEB, push_with(plain_release(release), &[WORKER], false));
    }
    fixture.hanging_action = "";
    let log = fixture.run();
    assert!(
        log.ends_with("h1 m3, h2 m3, h3 m3")
            && !log.contains("m2")
            && log.matches("migrate").count() == 2,
        "{log}"
    );
}

#[test]
fn joint_push_waits_while_one_service_is_busy() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h3 bin/migrate";
    fixture.submit(WORKER, push(plain_release("m1")));
    assert_eq!(fixture.submit(WEB, push_with(plain_release("m2"), &[WORKER], false)), "");
    // A push to `worker` alone replaces the joint push in its queue. That supersedes the joint push
    // for `web` too.
    fixture.submit(WORKER, push(plain_release("c")));
    let last = fixture.service(WEB).rollouts().values().last().unwrap();
    assert!(matches!(last.outcome(), Some(Outcome::Superseded { .. })), "{last:?}");
}

#[test]
fn joint_push_replaces_a_blocked_single_push() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, set_policy(|it| it.downtime = true));
    fixture.submit(WORKER, set_policy(|it| (it.downtime, it.schema_of) = (true, Some(name(WEB)))));
    assert_eq!(fixture.submit(WEB, push(plain_release("m"))), "");
    let log = fixture.submit(WEB, push_with(plain_release("m"), &[WORKER], false));
    assert!(log.ends_with("h3 m"), "{log}");
}

#[test]
fn aborting_a_half_queued_push_spares_the_active_one() {
    let mut fixture = Fixture::new();
    fixture.enrol(4, "cron", false);
    fixture.hanging_action = "h4 b";
    fixture.submit("cron", push(plain_release("b")));
    let first = fixture.service("cron").active_id();
    fixture.harness.submit(&name(WEB), push_with(plain_release("c"), &["cron"], false));
    fixture.submit(WEB, ABORT);
    assert_eq!(
        (fixture.service("cron").active_id(), fixture.service("cron").next_id()),
        (first, None)
    );
}

#[test]
fn channel_pushes_to_defined_services_that_follow_it() {
    let mut fixture = Fixture::new();
    for (host, service) in [(1, WEB), (2, WEB), (3, WORKER)] {
        let mut enrolment = enrolment(host, service, false);
        enrolment.declares.values_mut().for_each(|it| it.channel = Some("stable".into()));
        fixture.harness.apply(Mutation::Enrol(enrolment));
    }
    let defined = |service| ServiceDefinition {
        name: name(service),
        line: 1,
        keys: Default::default(),
        soak: Duration::from_secs(90),
    };
    let definition =
        Definition { services: [WEB, WORKER, "cron"].map(defined).into(), ..Default::default() };
    let content = ResolvedContent::Release {
        release: Release { definition: Some(definition.into()), ..plain_release("m") },
        provenance: Default::default(),
    };
    let follow = Request::Follow(ChannelReading {
        channel: "stable".into(),
        before: None,
        fingerprint: "1".into(),
        content,
    });
    assert_eq!(fixture.submit(WORKER, follow.clone()), "h1 bin/migrate, h1 m, h2 m, h3 m");
    assert_eq!(
        fixture.harness.fleet.assignment(&h(1)).services[&name(WEB)].policy.soak,
        Duration::from_secs(90)
    );
    fixture.submit(WEB, Request::Revert(Revert { also: vec![name(WORKER)], ..Revert::default() }));
    assert_eq!(
        fixture.submit(WEB, follow.clone()),
        "",
        "the other service's poll must not undo the rollback"
    );
    let mut added = enrolment(4, "cron", false);
    added.declares.values_mut().for_each(|it| it.channel = Some("stable".into()));
    fixture.harness.apply(Mutation::Enrol(added));
    assert_eq!(
        fixture.submit("cron", follow),
        "",
        "a new service's poll must not undo the rollback"
    );
}
