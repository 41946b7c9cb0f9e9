//! Rollouts with downtime, which stop all hosts before migrating.

use super::*;

#[test]
fn downtime_policy_applies_only_when_a_migration_runs() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.downtime = true));
    assert_eq!(
        fixture.submit(WEB, push(plain_release("m"))),
        "h1 stops, h2 stops, h1 bin/migrate, h1 m, h2 m"
    );
    assert_eq!(fixture.submit(WEB, Request::Restart), "h1 m, h2 m");
    assert_eq!(fixture.submit(WEB, push(plain_release("b"))), "h1 b, h2 b");
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 m, h2 m");
    assert_eq!(
        fixture.submit(WEB, push_with(plain_release("c"), &[], true)),
        "h1 stops, h2 stops, h1 c, h2 c"
    );
}

#[test]
fn silent_host_holds_downtime_before_any_stop() {
    let mut fixture = Fixture::new();
    fixture.silence(2);
    fixture.submit(WEB, Request::Exclude { host: h(2) });
    assert_eq!(fixture.submit(WEB, push_with(plain_release("m"), &[], true)), "");
    fixture.assert_held("old_release_runs");
    fixture.harness.silent.clear();
    assert_eq!(fixture.run(), "h1 stops, h2 stops, h1 bin/migrate, h1 m");
}

#[test]
fn failed_downtime_without_schema_needs_manual_rollback() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/migrate";
    assert_eq!(
        fixture.submit(WEB, push_with(plain_release("m"), &[], true)),
        "h1 stops, h2 stops, h1 bin/migrate"
    );
    assert_eq!(fixture.phase(WEB), "halted");
    assert_eq!(fixture.enrol(4, WEB, false), "");
    fixture.failing_action = "h1 fix";
    assert_eq!(fixture.submit(WEB, push(plain_release("fix"))), "h1 fix");
    assert_eq!(fixture.submit(WEB, ABORT), "h1 a, h2 a, h4 a");
}

#[test]
fn automatic_rollback_needs_a_tolerant_schema() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 bin/migrate";
    assert_eq!(
        fixture.submit(WEB, push_with(schema_release(1, 0), &[], true)),
        "h1 stops, h2 stops, h1 bin/migrate, h1 a, h2 a"
    );
    fixture.submit(WEB, push_with(schema_release(2, 2), &[], true));
    assert_eq!(fixture.expect_refusal(WEB, ABORT).label(), "below floor");
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    assert_eq!(fixture.submit(WEB, ABORT), "h1 a, h2 a");
}

#[test]
fn abort_is_refused_while_the_migration_runs() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push_with(schema_release(1, 0), &[], true));
    for request in [ABORT, Request::Abort { leave: true }, Request::Rollback] {
        assert_eq!(fixture.expect_refusal(WEB, request).label(), "busy");
    }
}

#[test]
fn preview_shows_the_downtime_or_its_holds() {
    let mut fixture = Fixture::new();
    assert_eq!(
        fixture.preview(&schema_release(1, 1), &[], false).unwrap_err().label(),
        "not tolerated"
    );
    let forecast = fixture.preview(&schema_release(1, 1), &[], true).unwrap().remove(0).forecast;
    assert_eq!(
        (forecast.downtime, forecast.waves.len(), forecast.end),
        (true, 2, End::Finished(Outcome::Completed))
    );
    fixture.silence(2);
    let blocked = fixture.preview(&schema_release(1, 1), &[], true).unwrap().remove(0);
    assert_eq!(blocked.forecast.end, End::Held);
    assert!(blocked.holds.iter().any(|(hold, _)| hold.why.name() == "old_release_runs"));
}

#[test]
fn abort_with_leave_is_refused_after_downtime_migration() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 m";
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));
    assert!(
        fixture
            .expect_refusal(WEB, Request::Abort { leave: true })
            .to_string()
            .contains("migrated database")
    );
}

#[test]
fn stopped_silent_host_goes_first_in_the_next_push() {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 m";
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));
    fixture.submit(WEB, Request::Pause);
    fixture.hanging_action = "";
    fixture.submit(WEB, push(plain_release("b")));
    fixture.silence(2);
    assert_eq!(fixture.submit(WEB, Request::Resume), "");
    fixture.assert_held("budget_spent");
    fixture.harness.silent.clear();
    let availability = Availability::Out;
    let cause = Cause::Infrastructure;
    fixture.report(
        2,
        Report::Availability {
            availability,
            cause,
            reason: String::new(),
            tail: "".into(),
            release: None,
        },
    );
    assert_eq!(fixture.run(), "h2 b, h1 b");
}

#[test]
fn adoption_during_staging_does_not_start_downtime() {
    let mut fixture = Fixture::new();
    fixture.harness.submit(&name(WORKER), push_with(plain_release("m"), &[], true));
    fixture.harness.submit(&name(WORKER), Request::Exclude { host: h(3) });
    fixture.harness.submit(&name(WORKER), Request::Include { host: h(3) });
    let planned_at = fixture.service(WORKER).changed;
    let steps =
        vec![Step::Adopt { rollout: fixture.service(WORKER).active_id().unwrap(), host: h(3) }];
    let reply = fixture.harness.apply(Mutation::Plan { service: name(WORKER), planned_at, steps });
    assert_eq!((reply, fixture.phase(WORKER)), (Reply::Planned(vec![Ok(())]), "staging"));
    assert_eq!(fixture.run(), "h3 stops, h3 bin/migrate, h3 m");
}

#[test]
fn downtime_without_hosts_stops_an_admitted_host() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, Request::Drain { host: h(1) });
    fixture.silence(2);
    fixture.submit(WEB, push_with(plain_release("m"), &[], true));
    fixture.report(2, Report::Staged { release: plain_release("m").id });
    assert_eq!((fixture.run().as_str(), fixture.phase(WEB)), ("", "migrating"));
    fixture.harness.apply(Mutation::Depart { host: h(2), evidence: Evidence::Terminated });
    fixture.run();
    assert_eq!(
        fixture.submit(WEB, Request::Admit { host: h(1) }),
        "h1 stops, h1 bin/migrate, h1 m"
    );
}

/// Queues `m1` with downtime behind a rollout that hangs.
fn queue_push_with_downtime() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.hanging_action = "h1 b";
    fixture.submit(WEB, push(plain_release("b")));
    fixture.harness.submit(&name(WEB), push_with(plain_release("m1"), &[], true));
    fixture.hanging_action = "";
    fixture
}

#[test]
fn push_inherits_the_downtime_of_a_push_that_it_replaces() {
    for releases in [&["m2"][..], &["m2", "m3"]] {
        let mut fixture = queue_push_with_downtime();
        for release in releases {
            fixture.harness.submit(&name(WEB), push(plain_release(release)));
        }
        let warnings = fixture.service(WEB).next().unwrap().warnings.clone();
        assert!(warnings.iter().any(|it| it.to_string().contains("asked for downtime")));

        let actions = fixture.run();
        let last = releases.last().unwrap();
        assert!(actions.contains("h2 stops") && actions.ends_with(last), "{actions}");
    }
}

#[test]
fn push_inherits_no_downtime_if_the_earlier_push_migrates_first() {
    let mut fixture = Fixture::new();
    fixture.harness.submit(&name(WEB), push_with(plain_release("m1"), &[], true));
    fixture.harness.submit(&name(WEB), Request::Pause);
    fixture.harness.submit(&name(WEB), push(plain_release("m2")));
    for host in [1, 2] {
        fixture.report(host, Report::Staged { release: plain_release("m1").id });
    }
    fixture.harness.submit(&name(WEB), Request::Resume);
    let planned_at = fixture.service(WEB).changed;
    let rollout = fixture.service(WEB).active_id().unwrap();
    let steps = vec![
        Step::EndStaging { rollout, dropped: Default::default() },
        Step::StopHost { rollout, host: h(1) },
    ];
    fixture.harness.apply(Mutation::Plan { service: name(WEB), planned_at, steps });
    let actions = fixture.run();
    assert_eq!(actions.matches("bin/migrate").count(), 2, "{actions}");
    assert_eq!(actions.matches("stops").count(), 2, "{actions}");
}

#[test]
fn joint_push_stops_no_service_if_the_earlier_push_migrates_first() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.submit(WEB, push_with(plain_release("m2"), &[WORKER], false));
    assert_eq!(fixture.phase(WORKER), "migrating");

    fixture.hanging_action = "";
    let actions = fixture.run();
    assert_eq!(actions.matches("bin/migrate").count(), 2, "{actions}");
    assert!(actions.contains("h3 m2") && !actions.contains("h3 stops"), "{actions}");
}

#[test]
fn downtime_for_one_service_of_a_joint_push_applies_to_all() {
    let mut fixture = Fixture::partners();
    fixture.hanging_action = "h2 stops";
    fixture.submit(WEB, push_with(plain_release("m1"), &[], true));
    fixture.submit(WEB, push_with(plain_release("m2"), &[WORKER], false));
    fixture.submit(WORKER, push_with(plain_release("m2"), &[], true));

    fixture.hanging_action = "";
    let actions = fixture.run();
    assert!(actions.contains("h3 stops") && actions.contains("h3 m2"), "{actions}");
}

#[test]
fn repeated_push_stops_nothing_after_it_has_waited_for_a_rollback() {
    let mut fixture = Fixture::new();
    let request = push_with(plain_release("m"), &[], true);
    assert!(fixture.push_behind_rollback(request.clone()).ends_with("h1 m, h2 m"));
    assert_eq!(fixture.submit(WEB, request), "");
}

#[test]
fn push_without_a_migration_inherits_no_downtime() {
    let mut fixture = Fixture::new();
    fixture.harness.submit(&name(WEB), push_with(plain_release("m1"), &[], true));
    fixture.harness.submit(&name(WEB), push(plain_release("b")));
    assert!(!fixture.service(WEB).next().unwrap().downtime.requested);
}

#[test]
fn deployer_cannot_inherit_a_downtime_that_bypasses_alarms() {
    let alarm = crate::planner::tests::gates::alarm("up", crate::policy::AlarmAction::Halt);
    let mut fixture = queue_push_with_downtime();
    fixture.harness.submit(&name(WEB), set_policy(|it| it.alarms = vec![alarm.clone()]));
    let reply = fixture.harness.apply(Mutation::Request {
        service: name(WEB),
        by: Operator::default(),
        request: push(plain_release("m2")),
    });
    assert!(
        matches!(reply, Reply::Refused(Refusal::Rejected(Rejection::OperatorRequired { .. }))),
        "{reply:?}"
    );
}

#[test]
fn push_with_downtime_keeps_an_inherited_one_from_being_cancelled() {
    let mut fixture = queue_push_with_downtime();
    fixture.harness.submit(&name(WEB), push(plain_release("m2")));
    fixture.harness.submit(&name(WEB), push_with(plain_release("m2"), &[], true));
    let downtime = fixture.service(WEB).next().unwrap().downtime;
    assert!(downtime.forced && downtime.inherited_from.is_none());
}

#[test]
fn push_warns_if_it_leaves_out_a_partner_that_awaits_a_downtime() {
    for (also, warns) in [(&[][..], true), (&[WEB], false)] {
        let mut fixture = Fixture::partners();
        fixture.harness.submit(&name(WEB), push_with(plain_release("m1"), &[], true));
        fixture.harness.submit(&name(WORKER), push_with(plain_release("m2"), also, false));
        let push = fixture.service(WORKER).rollouts().values().next_back().unwrap();
        let is_missed = |it: &crate::fleet::Warning| it.to_string().contains("asked to stop web");
        assert_eq!(push.warnings.iter().any(is_missed), warns, "{:?}", push.warnings);
        assert_eq!(push.downtime.requested, !warns);
    }
}
