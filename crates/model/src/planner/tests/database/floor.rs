//! The schema floor (P14), and the pushes that it refuses.

use super::*;

#[test]
fn a_release_below_the_floor_is_refused_until_schema_set() {
    let mut rig = Rig::new();
    rig.enrol(1, WEB, true);
    rig.ask(WEB, push_with(schema(1, 1), &[], true));
    let below = Refusal::BelowFloor {
        release: plain("a").id,
        generation: 0,
        floor: 1,
        backup: Some("web.dump".into()),
        restore: Some(
            Restore {
                backup: rig.service(WEB).database.history.backups.first().cloned(),
                ..Restore::default()
            }
            .into(),
        ),
    };
    assert_eq!(rig.refusal(WEB, Request::Rollback), below);
    assert_eq!(rig.refusal(WEB, push(plain("a"))), below);
    assert_eq!(
        rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false }),
        ""
    );
    assert_eq!(rig.ask(WEB, Request::Rollback), "h1 a, h2 a");
    assert!(rig.ask(WEB, push_with(schema(1, 1), &[], true)).contains("bin/migrate"));
}

#[test]
fn a_rollback_ends_the_stop_for_a_restore() {
    for back in [Request::Rollback, push(plain("a"))] {
        let mut rig = Rig::new();
        rig.ask(WEB, push_with(schema(1, 1), &[], true));
        rig.ask(WEB, Request::Stop);
        assert!(matches!(rig.refusal(WEB, back.clone()), Refusal::Stopped { .. }));
        rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
        assert!(matches!(rig.refusal(WEB, push(schema(1, 1))), Refusal::Stopped { .. }));
        let done = rig.ask(WEB, back);
        assert!(done.ends_with("h2 a") && !done.contains("m1") && !done.contains("migrate"), "{done}");
    }
}

#[test]
fn a_migration_without_a_new_generation_runs_again_only_after_undo() {
    for undo in [vec![], vec![plain("m").id]] {
        let mut rig = Rig::new();
        rig.refusal(
            WEB,
            Request::SetSchema { generation: 0, undo: vec![plain("m").id], keep_migrations: false },
        );
        rig.ask(WEB, push(plain("m")));
        rig.ask(WEB, Request::Stop);
        rig.ask(WEB, Request::SetSchema { generation: 0, undo: undo.clone(), keep_migrations: false });
        if undo.is_empty() {
            rig.ask(WEB, Request::Start);
        }
        assert!(rig.ask(WEB, Request::Rollback).ends_with("h2 a"));
        assert_eq!(rig.ask(WEB, push(plain("m"))).contains("bin/migrate"), !undo.is_empty());
    }
}

#[test]
fn a_skipped_generation_is_refused() {
    let mut rig = Rig::new();
    assert_eq!(rig.refusal(WEB, push(schema(2, 1))).word(), "not tolerated");
    rig.ask(WEB, push(schema(1, 0)));
    assert_eq!(rig.ask(WEB, push(schema(2, 1))), "h1 bin/migrate, h1 m2, h2 m2");
    assert_eq!(rig.floor(), 1);
}

#[test]
fn tolerates_above_the_generation_is_refused() {
    let mut rig = Rig::new();
    assert!(rig.refusal(WEB, push_with(schema(1, 2), &[], true)).to_string().contains("above generation 1"));
}

#[test]
fn a_schema_needs_one_migration_for_the_fleet() {
    let mut rig = Rig::new();
    let per_host = set_policy(|it| it.migrate = crate::policy::MigratePer::Host);
    rig.ask(WORKER, per_host.clone());
    rig.refusal(WORKER, push(schema(1, 0)));
    rig.refusal(WEB, push_with(plain("m"), &[WORKER], false));
    rig.ask(WEB, push(schema(1, 0)));
    rig.refusal(WEB, per_host);
}

#[test]
fn a_silent_and_excluded_host_holds_the_migration_until_it_is_gone() {
    let mut rig = Rig::new();
    rig.silence(2);
    rig.ask(WEB, Request::Exclude { host: h(2) });
    rig.ask(WEB, push(schema(1, 0)));
    assert_eq!(rig.ask(WEB, push(schema(2, 1))), "");
    rig.assert_held("old_release_runs");
    let steps = vec![Step::GrantMigration { host: h(1), release: plain("m2").id }];
    rig.play.apply(Act::Plan { service: name(WEB), planned_at: rig.service(WEB).changed, steps });
    assert_eq!(rig.service(WEB).migration_lock, None);
    rig.play.apply(Act::Depart { host: h(2), evidence: Evidence::Terminated });
    assert_eq!(rig.run(), "h1 bin/migrate, h1 m2");
}

#[test]
fn a_drained_host_returns_without_its_old_release() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.max_unavailable = 2.try_into().unwrap()));
    rig.ask(WEB, Request::Drain { host: h(2) });
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, push(schema(2, 1)));
    rig.refusal(WEB, Request::BreakSlot { host: h(2) });
    assert_eq!(rig.ask(WEB, Request::Admit { host: h(2) }), "h2 stops, h2 m2");
}

#[test]
fn the_slot_of_an_admitted_host_cannot_be_broken_before_it_has_dropped_its_old_release() {
    let mut rig = Rig::new();
    rig.ask(WEB, set_policy(|it| it.max_unavailable = 2.try_into().unwrap()));
    rig.ask(WEB, Request::Drain { host: h(2) });
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, push(schema(2, 1)));
    rig.play.ask(&name(WEB), Request::Admit { host: h(2) });
    assert!(rig.refusal(WEB, Request::BreakSlot { host: h(2) }).to_string().contains("outgrown"));
}

#[test]
fn a_new_host_gets_no_release_below_the_floor() {
    let mut rig = Rig::new();
    rig.fails = "h1 m1";
    rig.ask(WEB, push_with(schema(1, 1), &[], true));
    rig.ask(WEB, Request::Abort { leave: true });
    assert_eq!(rig.enrol(4, WEB, false), "");
    rig.assert_held("below_floor");
    assert_eq!(rig.refusal(WEB, Request::Restart).word(), "below floor");
}

#[test]
fn the_floor_rises_at_the_grant_and_falls_if_nothing_starts() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(schema(1, 0)));
    rig.hangs = "h1 bin/migrate";
    rig.ask(WEB, push(schema(2, 1)));
    assert_eq!(rig.floor(), 1);
    rig.refusal(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    rig.end_task(MigrationEnd::NotStarted { reason: "it is gone".into() });
    assert_eq!(rig.floor(), 0);
}

#[test]
fn schema_set_cannot_raise_the_floor_above_running_code() {
    let mut rig = Rig::new();
    assert!(
        rig.refusal(WEB, Request::SetSchema { generation: 1, undo: Vec::new(), keep_migrations: false })
            .to_string()
            .contains("h1 may still run a")
    );
}

#[test]
fn a_failed_rollback_does_not_migrate_the_restored_database() {
    let mut rig = Rig::new();
    rig.ask(WEB, push(schema(1, 0)));
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    rig.fails = "h2 a";
    assert_eq!(rig.ask(WEB, Request::Rollback), "h1 a, h2 a");
    assert_eq!(rig.phase(WEB), "halted");
    assert_eq!(rig.enrol(4, WEB, false), "");
    assert!(rig.refusal(WEB, ABORT).to_string().contains("--leave"));
}

#[test]
fn a_fleet_with_older_agents_refuses_every_database_feature() {
    let mut rig = Rig::new();
    rig.play = Harness::new();
    rig.play.apply(Act::Enrol(Enrolment { level: 2, ..enrolment(1, WEB, true) }));
    rig.run();
    for request in [
        push(schema(1, 0)),
        push_with(plain("m"), &[], true),
        push_with(plain("b"), &[WORKER], false),
        set_policy(|it| it.downtime = true),
        set_policy(|it| it.schema_of = Some(name(WORKER))),
        set_policy(|it| it.contract_after = crate::policy::ContractAfter::Manual),
        Request::Contract,
        Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false },
    ] {
        assert!(rig.refusal(WEB, request).to_string().ends_with("level 3: upgrade the agents of h1"));
    }
    rig.ask(WEB, push(plain("m")));
    let state = serde_json::to_string(&rig.play.fleet.services).unwrap()
        + &serde_json::to_string(&rig.play.fleet.hosts).unwrap();
    for key in ["backs_up", "database", "downtime", "generation", "joint", "contract", "schema"] {
        assert!(!state.contains(key), "{key}");
    }
}

#[test]
fn the_running_release_migrates_again_after_schema_set_unless_migrations_are_kept() {
    for keep_migrations in [false, true] {
        let mut rig = Rig::new();
        rig.ask(WEB, push(schema(1, 0)));
        rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations });
        assert_eq!(rig.ask(WEB, push(schema(1, 0))).contains("bin/migrate"), !keep_migrations);
    }
}

#[test]
fn a_skipped_generation_without_a_migration_is_refused() {
    assert_eq!(
        Rig::new().refusal(WEB, push(Release { migrates: false, ..schema(2, 1) })).word(),
        "not tolerated"
    );
}

#[test]
fn a_push_does_not_join_a_rollout_that_ignored_its_manifest() {
    assert!(Rig::new().refusal(WEB, push(contracting("a"))).to_string().contains("new id"));
}

#[test]
fn a_channel_retries_a_release_once_the_old_code_is_gone() {
    let mut rig = Rig::partners();
    rig.ask(WEB, push(schema(1, 0)));
    let found = crate::fleet::Found::Release { release: schema(2, 1), provenance: Default::default() };
    let word = crate::fleet::ChannelReading { channel: "c".into(), before: None, mark: "2".into(), found };
    assert_eq!(rig.ask(WEB, Request::Follow(word.clone())), "");
    rig.ask(WORKER, push(schema(1, 0)));
    assert!(rig.ask(WEB, Request::Follow(word)).ends_with("h2 m2"));
}

#[test]
fn after_a_restore_a_later_generation_without_a_migration_does_not_end_the_stop() {
    let mut rig = Rig::new();
    let later = Release { schema: schema(1, 0).schema, ..plain("b") };
    for release in [schema(1, 0), later.clone(), schema(2, 0)] {
        rig.ask(WEB, push(release));
    }
    rig.ask(WEB, Request::Stop);
    rig.ask(WEB, Request::SetSchema { generation: 0, undo: Vec::new(), keep_migrations: false });
    assert_eq!(rig.refusal(WEB, push(later)).word(), "stopped");
    rig.ask(WEB, push(plain("a")));
    assert_eq!(rig.service(WEB).stopped, None);
}
