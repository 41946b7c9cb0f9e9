//! The active rollout and the queue behind it.

use super::*;

#[test]
fn push_to_an_unknown_service_is_refused() {
    let mut fixture = Fixture { fleet: Fleet::default(), sequence: 0 };
    assert_refused(&fixture.push("a"), "unknown service");
    fixture.enrol(1);
    fixture.terminate(1);
    assert_refused(&fixture.push("a"), "unknown service");
    let pause = Mutation::Request {
        service: "wbe".parse().unwrap(),
        by: by("because"),
        request: Request::Pause,
    };
    let Reply::Refused(refusal) = fixture.apply(pause) else { panic!("expected a refusal") };
    assert_eq!(refusal.to_string(), "no host declares service wbe; declared are: web");
}

#[test]
fn repeated_push_joins_its_rollout() {
    let mut fixture = Fixture::serving(2);
    let done = fixture.service().rollouts().keys().copied().next_back().unwrap();
    assert_eq!(fixture.push("a"), Reply::Joined(done), "completed");
    let active = fixture.push_and_stage("b");
    assert_eq!(fixture.push("b"), Reply::Joined(active), "under way");
    let next = fixture.push_accepted("c");
    assert_eq!(fixture.push("c"), Reply::Joined(next), "waiting");
    let newer = fixture.push_accepted("b");
    assert_ne!(newer, active, "c was the latest target, so pushing b should create a new rollout");
}

#[test]
fn release_identity_ignores_the_source() {
    let mut fixture = Fixture::serving(1);
    let active = fixture.push_accepted("b");
    let moved = Release { source: "/elsewhere/b".into(), ..release("b") };
    assert_eq!(
        fixture.submit(Request::Push {
            release: moved,
            policy: None,
            provenance: Default::default(),
            options: Default::default()
        }),
        Reply::Joined(active)
    );
}

#[test]
fn rollout_keeps_the_provenance_of_its_first_push() {
    let mut fixture = Fixture::serving(1);
    let provenance_of = |rev: &str| Provenance { git_rev: rev.into(), ..Provenance::default() };
    let push = |rev| Request::Push {
        release: release("b"),
        policy: None,
        provenance: provenance_of(rev),
        options: Default::default(),
    };
    let Reply::Accepted(active) = fixture.submit(push("1a2b")) else { panic!("not accepted") };
    assert_eq!(fixture.rollout(active).provenance, provenance_of("1a2b"));
    assert_eq!(fixture.submit(push("3c4d")), Reply::Joined(active));
    assert_eq!(
        fixture.rollout(active).provenance,
        provenance_of("1a2b"),
        "unchanged by the second push"
    );
}

#[test]
fn completed_release_is_pushed_to_lagging_hosts() {
    let mut fixture = Fixture::serving(1);
    fixture.enrol(2);
    let rollout = fixture.push_accepted("a");
    assert_eq!(
        (fixture.part(rollout, 1), fixture.part(rollout, 2)),
        (PartState::Changed, PartState::Pending)
    );
}

#[test]
fn successor_drops_excluded_and_drained_hosts() {
    for take_out in [Request::Exclude { host: h(1) }, Request::Drain { host: h(1) }] {
        for (mut fixture, expected) in [
            (Fixture::serving(2), PartState::Changed),
            (Fixture::at_newest_level(2), PartState::Dropped),
        ] {
            fixture.push_and_stage("b");
            let rollout = fixture.push_accepted("a");
            fixture.start_wave(&[1]);
            fixture.grant(1).unwrap();
            fixture.finish_change(1);
            fixture.submit(take_out.clone());
            fixture.report_staged("a");
            fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }).unwrap();
            assert_eq!(
                fixture.part(rollout, 1),
                expected,
                "{take_out:?} at level {}",
                fixture.fleet.level
            );
        }
    }
}

#[test]
fn pause_holds_the_successor_too() {
    let mut fixture = Fixture::serving(2);
    let old = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    assert_eq!(fixture.submit(Request::Pause), Reply::Done);
    let new = fixture.push_accepted("c");
    fixture.report_staged("c");
    assert_step_refused(
        &fixture.step(Step::EndStaging { rollout: new, dropped: Vec::new() }),
        "busy",
    );
    assert_eq!(fixture.active(), old);
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.step(Step::EndStaging { rollout: new, dropped: Vec::new() }), Ok(()));
    assert_eq!(fixture.outcome(old), Some(&Outcome::Superseded { by: new }));
}

#[test]
fn newer_push_supersedes_once_fully_staged() {
    let mut fixture = Fixture::serving(3);
    let old = fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    let new = fixture.push_accepted("c");
    assert_eq!(fixture.rollout(new).phase, RolloutPhase::Staging);
    assert_step_refused(
        &fixture.step(Step::EndStaging { rollout: new, dropped: Vec::new() }),
        "not staged",
    );
    assert_eq!(fixture.active(), old, "the old rollout should continue while the new one stages");
    fixture.report_staged("c");
    assert_eq!(fixture.step(Step::EndStaging { rollout: new, dropped: Vec::new() }), Ok(()));
    assert_eq!(fixture.outcome(old), Some(&Outcome::Superseded { by: new }));
    assert_eq!(fixture.outcome(old).unwrap().exit_code(), 4);
    assert_step_refused(&fixture.step(Step::Grant { rollout: old, host: h(3) }), "no rollout");
    fixture.finish_change(2);
    assert_eq!(fixture.host_service(2).current_id(), Some(&id("b")), "a host in mid-step finishes");
    fixture.finish_rollout();
    assert!(
        fixture
            .fleet
            .hosts_declaring(&web())
            .all(|(_, host_service)| host_service.current_id() == Some(&id("c")))
    );
}

#[test]
fn successor_recomputes_parts_on_takeover() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    let successor = fixture.push_accepted("a");
    assert_eq!(fixture.part(successor, 1), PartState::Changed);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    fixture.report_staged("a");
    fixture.step(Step::EndStaging { rollout: successor, dropped: Vec::new() }).unwrap();
    assert_eq!(
        (fixture.part(successor, 1), fixture.part(successor, 2)),
        (PartState::Pending, PartState::Changed)
    );
    fixture.finish_rollout();
    assert_eq!(fixture.host_service(1).current_id(), Some(&id("a")));
}

#[test]
fn superseding_revokes_unstarted_grants() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.push_and_stage("c");
    assert_eq!(fixture.host_service(1).change, None);
}

#[test]
fn queue_keeps_only_the_newest_push() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    let older = fixture.push_accepted("c");
    let newer = fixture.push_accepted("d");
    assert_eq!(fixture.outcome(older), Some(&Outcome::Superseded { by: newer }));
    assert_eq!(fixture.service().next_id(), Some(newer));
}

#[test]
fn push_queues_behind_migration_or_rollback() {
    type Prepare = fn(&mut Fixture);
    let table: &[(&str, Prepare)] = &[
        ("migrating", |fixture| {
            fixture.push_and_stage("m1");
        }),
        ("migration unknown", |fixture| {
            fixture.push_and_stage("m1");
            fixture.run_migration(1, "m1", MigrationEnd::Unknown { reason: "lost".into() });
        }),
        ("rolling back", |fixture| {
            fixture.push_and_stage("b");
            fixture.start_wave(&[1]);
            fixture.grant(1).unwrap();
            fixture.begin_change(1);
            fixture.report_failed(1);
        }),
    ];
    for (case, prepare) in table {
        let mut fixture = Fixture::serving(2);
        prepare(&mut fixture);
        let next = fixture.push_accepted("c");
        assert_eq!(fixture.rollout(next).phase, RolloutPhase::Queued, "{case}");
        fixture.report_staged("c");
        assert_step_refused(
            &fixture.step(Step::EndStaging { rollout: next, dropped: Vec::new() }),
            "outdated",
        );
    }
}

#[test]
fn queued_push_stages_early_and_runs_next() {
    let mut fixture = Fixture::serving(2);
    let first = fixture.push_and_stage("m1");
    fixture.grant_migration(1, "m1").unwrap();
    let next = fixture.push_accepted("c");
    fixture.end_migration(1, MigrationEnd::Succeeded);
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Queued);
    fixture.step(Step::EndMigrating { rollout: first }).unwrap();
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Staging);
    fixture.enrol(3);
    fixture.finish_rollout();
    assert_eq!((fixture.active(), fixture.service().next_id()), (next, None));
    assert!(fixture.rollout(next).parts.contains_key(&h(3)), "the new host takes part");
    assert_eq!(fixture.rollout(next).before, Some(release("m1")), "`before` is recomputed");
}

#[test]
fn rollback_requeues_a_staging_push() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let next = fixture.push_accepted("c");
    fixture.report_failed(1);
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Queued);
    fixture.report_reverted(1);
    let rollback = fixture.active();
    fixture.step(Step::Complete { rollout: rollback }).unwrap();
    assert_eq!((fixture.active(), &fixture.rollout(next).phase), (next, &RolloutPhase::Staging));
}

#[test]
fn restaging_resets_the_deadline() {
    for promoted in [false, true] {
        let mut fixture = Fixture::serving(2);
        let migrating = fixture.push_and_stage("m1");
        let next = fixture.push_accepted("c");
        let timer = Timer::Staging;
        fixture.step(Step::Elapsed { rollout: next, timer, elapsed_ms: 600_000 }).unwrap();
        fixture.run_migration(1, "m1", MigrationEnd::Succeeded);
        assert_eq!(
            fixture.rollout(next).phase,
            RolloutPhase::Queued,
            "it waited for the migration"
        );
        if promoted {
            fixture.submit(Request::Abort { leave: true });
        } else {
            fixture.step(Step::EndMigrating { rollout: migrating }).unwrap();
        }
        assert_eq!(fixture.rollout(next).phase, RolloutPhase::Staging, "promoted: {promoted}");
        assert_eq!(fixture.rollout(next).elapsed(timer).as_secs(), 0, "promoted: {promoted}");
    }
}

#[test]
fn queued_push_can_be_halted_and_resumed() {
    let mut fixture = Fixture::serving(2);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    let next = fixture.push_accepted("c");
    let why = Halt::NotStaged { hosts: vec![(h(1), "no space".into())] };
    fixture.step(Step::Halt { rollout: next, why }).unwrap();
    assert_eq!(fixture.service().next_id(), Some(next));
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Staging);
    fixture.finish_rollout();
    assert_eq!(fixture.active(), next);
}

#[test]
fn abort_reverts_a_superseded_first_rollout() {
    let mut fixture = Fixture::undeployed(2);
    fixture.push_and_stage("a");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.finish_change(1);
    let rollout = fixture.push_and_stage("b");
    fixture.submit(Request::Abort { leave: false });
    assert!(
        matches!(fixture.rollout(rollout).phase, RolloutPhase::RollingBack { .. }),
        "h1 still runs a"
    );
    fixture.finish_rollout();
    assert_eq!(
        (fixture.outcome(rollout), fixture.host_service(1).current_id()),
        (Some(&Outcome::Aborted), None)
    );
}

#[test]
fn staged_push_does_not_supersede_a_migration() {
    let mut fixture = Fixture::serving(2);
    let migrating = fixture.push_accepted("m1");
    let next = fixture.push_accepted("c");
    fixture.report_staged("m1");
    fixture.report_staged("c");
    fixture.step(Step::EndStaging { rollout: migrating, dropped: Vec::new() }).unwrap();
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Staging);
    assert_step_refused(
        &fixture.step(Step::EndStaging { rollout: next, dropped: Vec::new() }),
        "busy",
    );
    fixture.grant_migration(1, "m1").unwrap();
    assert_step_refused(
        &fixture.step(Step::EndStaging { rollout: next, dropped: Vec::new() }),
        "busy",
    );
    assert_eq!(fixture.active(), migrating);
}

#[test]
fn resume_applies_to_the_active_rollout_first() {
    let mut fixture = Fixture::serving(2);
    let active = fixture.push_and_stage("b");
    let next = fixture.push_accepted("c");
    fixture.step(Step::Halt { rollout: next, why: Halt::NotStaged { hosts: Vec::new() } }).unwrap();
    fixture.submit(Request::Pause);
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.rollout(active).paused, None);
    assert!(matches!(fixture.rollout(next).phase, RolloutPhase::Halted { .. }));
    assert_eq!(fixture.submit(Request::Resume), Reply::Done);
    assert_eq!(fixture.rollout(next).phase, RolloutPhase::Staging);
}
