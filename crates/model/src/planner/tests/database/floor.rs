//! The schema floor (promise P14), and the pushes that it refuses.

use super::*;

#[test]
fn release_below_floor_is_refused_until_schema_set() {
    let mut fixture = Fixture::new();
    fixture.enrol(1, WEB, true);
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    let below = Refusal::BelowFloor {
        release: plain_release("a").id,
        generation: 0,
        floor: 1,
        backup: Some("web.dump".into()),
        restore: Some(
            Restore {
                backup: fixture.service(WEB).database().history.backups.first().cloned(),
                ..Restore::default()
            }
            .into(),
        ),
    };
    assert_eq!(fixture.expect_refusal(WEB, Request::Rollback), below);
    assert_eq!(fixture.expect_refusal(WEB, push(plain_release("a"))), below);
    assert_eq!(
        fixture.submit(
            WEB,
            Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false }
        ),
        ""
    );
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 a, h2 a");
    assert!(
        fixture.submit(WEB, push_with(schema_release(1, 1), &[], true)).contains("bin/migrate")
    );
}

#[test]
fn rollback_restarts_a_service_stopped_for_a_restore() {
    for rollback in [Request::Rollback, push(plain_release("a"))] {
        let mut fixture = Fixture::new();
        fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
        fixture.submit(WEB, Request::Stop);
        assert!(matches!(fixture.expect_refusal(WEB, rollback.clone()), Refusal::Stopped { .. }));
        fixture.submit(
            WEB,
            Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
        );
        assert!(matches!(
            fixture.expect_refusal(WEB, push(schema_release(1, 1))),
            Refusal::Stopped { .. }
        ));
        let actions = fixture.submit(WEB, rollback);
        assert!(
            actions.ends_with("h2 a") && !actions.contains("m1") && !actions.contains("migrate"),
            "{actions}"
        );
    }
}

#[test]
fn unversioned_migration_reruns_only_after_undo() {
    for undo in [vec![], vec![plain_release("m").id]] {
        let mut fixture = Fixture::new();
        fixture.expect_refusal(
            WEB,
            Request::SetSchema {
                generation: 0,
                undo: vec![plain_release("m").id],
                keep_migrations: false,
            },
        );
        fixture.submit(WEB, push(plain_release("m")));
        fixture.submit(WEB, Request::Stop);
        fixture.submit(
            WEB,
            Request::SetSchema { generation: 0, undo: undo.clone(), keep_migrations: false },
        );
        if undo.is_empty() {
            fixture.submit(WEB, Request::Start);
        }
        assert!(fixture.submit(WEB, Request::Rollback).ends_with("h2 a"));
        assert_eq!(
            fixture.submit(WEB, push(plain_release("m"))).contains("bin/migrate"),
            !undo.is_empty()
        );
    }
}

#[test]
fn skipped_generation_is_refused() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.expect_refusal(WEB, push(schema_release(2, 1))).label(), "not tolerated");
    fixture.submit(WEB, push(schema_release(1, 0)));
    assert_eq!(fixture.submit(WEB, push(schema_release(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
    assert_eq!(fixture.floor(), 1);
}

#[test]
fn tolerates_above_the_generation_is_refused() {
    let mut fixture = Fixture::new();
    assert!(
        fixture
            .expect_refusal(WEB, push_with(schema_release(1, 2), &[], true))
            .to_string()
            .contains("above generation 1")
    );
}

#[test]
fn schema_is_refused_with_per_host_migrations() {
    let mut fixture = Fixture::new();
    let per_host = set_policy(|it| it.migrate = crate::policy::MigratePer::Host);
    fixture.submit(WORKER, per_host.clone());
    fixture.expect_refusal(WORKER, push(schema_release(1, 0)));
    fixture.expect_refusal(WEB, push_with(plain_release("m"), &[WORKER], false));
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.expect_refusal(WEB, per_host);
}

#[test]
fn silent_excluded_host_holds_the_migration() {
    let mut fixture = Fixture::new();
    fixture.silence(2);
    fixture.submit(WEB, Request::Exclude { host: h(2) });
    fixture.submit(WEB, push(schema_release(1, 0)));
    assert_eq!(fixture.submit(WEB, push(schema_release(2, 1))), "");
    fixture.assert_held("old_release_runs");
    let steps = vec![Step::GrantMigration { host: h(1), release: plain_release("m2").id }];
    fixture.harness.apply(Mutation::Plan {
        service: name(WEB),
        planned_at: fixture.service(WEB).changed,
        steps,
    });
    assert_eq!(fixture.service(WEB).migration_lock(), None);
    fixture.harness.apply(Mutation::Depart { host: h(2), evidence: Evidence::Terminated });
    assert_eq!(fixture.run(), "h1 bin/migrate, h1 m2");
}

#[test]
fn drained_host_returns_without_its_old_release() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.max_unavailable = 2.try_into().unwrap()));
    fixture.submit(WEB, Request::Drain { host: h(2) });
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(WEB, push(schema_release(2, 1)));
    fixture.expect_refusal(WEB, Request::BreakSlot { host: h(2) });
    assert_eq!(fixture.submit(WEB, Request::Admit { host: h(2) }), "h2 stops, h2 m2");
}

#[test]
fn slot_break_is_refused_with_a_release_below_the_floor() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, set_policy(|it| it.max_unavailable = 2.try_into().unwrap()));
    fixture.submit(WEB, Request::Drain { host: h(2) });
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(WEB, push(schema_release(2, 1)));
    fixture.harness.submit(&name(WEB), Request::Admit { host: h(2) });
    assert!(
        fixture
            .expect_refusal(WEB, Request::BreakSlot { host: h(2) })
            .to_string()
            .contains("outgrown")
    );
}

#[test]
fn new_host_gets_no_release_below_the_floor() {
    let mut fixture = Fixture::new();
    fixture.failing_action = "h1 m1";
    fixture.submit(WEB, push_with(schema_release(1, 1), &[], true));
    fixture.submit(WEB, Request::Abort { leave: true });
    assert_eq!(fixture.enrol(4, WEB, false), "");
    fixture.assert_held("below_floor");
    assert_eq!(fixture.expect_refusal(WEB, Request::Restart).label(), "below floor");
}

#[test]
fn floor_rises_at_grant_and_falls_if_nothing_starts() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.hanging_action = "h1 bin/migrate";
    fixture.submit(WEB, push(schema_release(2, 1)));
    assert_eq!(fixture.floor(), 1);
    fixture.expect_refusal(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    fixture.end_task(MigrationEnd::NotStarted { reason: "it is gone".into() });
    assert_eq!(fixture.floor(), 0);
}

#[test]
fn schema_set_cannot_raise_floor_above_running_code() {
    let mut fixture = Fixture::new();
    let request = Request::SetSchema { generation: 1, undo: Vec::new(), keep_migrations: false };
    assert!(fixture.expect_refusal(WEB, request).to_string().contains("h1 may still run a"));
}

#[test]
fn failed_rollback_does_not_migrate_restored_database() {
    let mut fixture = Fixture::new();
    fixture.submit(WEB, push(schema_release(1, 0)));
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    fixture.failing_action = "h2 a";
    assert_eq!(fixture.submit(WEB, Request::Rollback), "h1 a, h2 a");
    assert_eq!(fixture.phase(WEB), "halted");
    assert_eq!(fixture.enrol(4, WEB, false), "");
    assert!(fixture.expect_refusal(WEB, ABORT).to_string().contains("--leave"));
}

#[test]
fn fleet_with_older_agents_refuses_every_database_feature() {
    let mut fixture = Fixture::new();
    fixture.harness = Harness::new();
    fixture.harness.apply(Mutation::Enrol(Enrolment { level: 2, ..enrolment(1, WEB, true) }));
    fixture.run();
    for request in [
        push(schema_release(1, 0)),
        push_with(plain_release("m"), &[], true),
        push_with(plain_release("b"), &[WORKER], false),
        set_policy(|it| it.downtime = true),
        set_policy(|it| it.schema_of = Some(name(WORKER))),
        set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual),
        Request::Contract,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    ] {
        assert!(
            fixture
                .expect_refusal(WEB, request)
                .to_string()
                .ends_with("level 3: upgrade the agents of h1")
        );
    }
    fixture.submit(WEB, push(plain_release("m")));
    let state = serde_json::to_string(&fixture.harness.fleet.services).unwrap()
        + &serde_json::to_string(&fixture.harness.fleet.hosts).unwrap();
    for key in ["backs_up", "database", "downtime", "generation", "joint", "contract", "schema"] {
        assert!(!state.contains(key), "{key}");
    }
}

#[test]
fn schema_set_reruns_migrations_unless_kept() {
    for keep_migrations in [false, true] {
        let mut fixture = Fixture::new();
        fixture.submit(WEB, push(schema_release(1, 0)));
        fixture
            .submit(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations });
        assert_eq!(
            fixture.submit(WEB, push(schema_release(1, 0))).contains("bin/migrate"),
            !keep_migrations
        );
    }
}

#[test]
fn skipped_generation_without_a_migration_is_refused() {
    assert_eq!(
        Fixture::new()
            .expect_refusal(WEB, push(Release { migrates: false, ..schema_release(2, 1) }))
            .label(),
        "not tolerated"
    );
}

#[test]
fn push_with_a_changed_schema_needs_a_new_id() {
    assert!(
        Fixture::new()
            .expect_refusal(WEB, push(contract_release("a")))
            .to_string()
            .contains("new id")
    );
}

#[test]
fn channel_retries_release_once_old_code_is_gone() {
    let mut fixture = Fixture::partners();
    fixture.submit(WEB, push(schema_release(1, 0)));
    let content = crate::fleet::ResolvedContent::Release {
        release: schema_release(2, 1),
        provenance: Default::default(),
    };
    let reading = crate::fleet::ChannelReading {
        channel: "c".into(),
        before: None,
        fingerprint: "2".into(),
        content,
    };
    assert_eq!(fixture.submit(WEB, Request::Follow(reading.clone())), "");
    fixture.submit(WORKER, push(schema_release(1, 0)));
    assert!(fixture.submit(WEB, Request::Follow(reading)).ends_with("h2 m2"));
}

#[test]
fn unmigrated_push_is_refused_while_stopped_for_restore() {
    let mut fixture = Fixture::new();
    let later = Release { schema: schema_release(1, 0).schema, ..plain_release("b") };
    for release in [schema_release(1, 0), later.clone(), schema_release(2, 0)] {
        fixture.submit(WEB, push(release));
    }
    fixture.submit(WEB, Request::Stop);
    fixture.submit(
        WEB,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    );
    assert_eq!(fixture.expect_refusal(WEB, push(later)).label(), "stopped");
    fixture.submit(WEB, push(plain_release("a")));
    assert_eq!(fixture.service(WEB).stopped(), None);
}
