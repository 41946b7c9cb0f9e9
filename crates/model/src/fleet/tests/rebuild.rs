//! Rebuilding a cluster from one host's copy of the state. Later log entries may be lost, so the
//! rebuilt cluster must not assume that pending changes and migrations never started.

use std::collections::BTreeSet;

use super::*;

/// Rebuilds the cluster from the fixture's current state.
pub(super) fn rebuild_cluster(fixture: &mut Fixture) {
    let last = fixture.fleet.revision;
    let from =
        Predecessor { cluster: "c1-x".parse().unwrap(), last, host: h(4), by: by("a zone burned") };
    fixture.fleet.rebuild(RebuildParams {
        from,
        newest: Incarnation(1),
        nonce: 5,
        lost_hosts: BTreeSet::new(),
        at: WallTime(2000),
    });
}

/// Five hosts in a rollout of `b`. `h1` has a grant, and `h2` is draining.
fn mid_rollout() -> Fixture {
    let mut fixture = Fixture::serving_with(5, policy(2));
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2]);
    fixture.grant(1).unwrap();
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture
}

#[test]
fn revisions_and_fences_exceed_the_lost_clusters() {
    let mut fixture = mid_rollout();
    let revision = fixture.fleet.revision;
    let old = fixture.fence(1);
    rebuild_cluster(&mut fixture);
    assert!(
        revision.0 + 100_000 <= fixture.fleet.revision.0,
        "{revision} {}",
        fixture.fleet.revision
    );
    assert_eq!(fixture.fleet.incarnation, Incarnation(1).next(5));
    assert_eq!(
        fixture.fence(1),
        old,
        "a change that is under way keeps the fence that its host knows"
    );
    assert_eq!(fixture.fleet.predecessors.len(), 1);

    let rebuilt_revision = fixture.fleet.revision;
    rebuild_cluster(&mut fixture);
    assert!(rebuilt_revision < fixture.fleet.revision);
    assert_eq!(fixture.fleet.incarnation.counter(), 3);
    let clusters: Vec<_> =
        fixture.fleet.predecessors.iter().map(|predecessor| predecessor.last).collect();
    assert_eq!(clusters, [revision, rebuilt_revision]);

    fixture.submit(Request::Resume);
    for host in 1..=5 {
        fixture.report_availability(host, Availability::In, Cause::Infrastructure);
    }
    for host in [1, 2] {
        fixture.finish_change(host);
    }
    fixture.end_wave();
    fixture.start_wave(&[3]);
    fixture.grant(3).unwrap();
    assert!(
        old < fixture.fence(3) && fixture.fence(3).incarnation.counter() == 3,
        "{}",
        fixture.fence(3)
    );
}

#[test]
fn known_incarnation_is_not_reused() {
    let mut fixture = Fixture::serving(3);
    let from = Predecessor {
        cluster: "c1-x".parse().unwrap(),
        last: Revision(9),
        host: h(1),
        by: by("again"),
    };
    fixture.fleet.rebuild(RebuildParams {
        from,
        newest: Incarnation(7),
        nonce: 1,
        lost_hosts: BTreeSet::new(),
        at: WallTime(2000),
    });
    assert!(fixture.fleet.incarnation > Incarnation(7) && fixture.fleet.incarnation.counter() == 8);
}

#[test]
fn rival_rebuilds_issue_distinct_fences() {
    let rivals = [9, 7].map(|nonce| {
        let mut fixture = Fixture::serving(3);
        let last = fixture.fleet.revision;
        let from =
            Predecessor { cluster: "c1-x".parse().unwrap(), last, host: h(1), by: by("a half") };
        let newest = Incarnation(1);
        let lost_hosts = BTreeSet::new();
        fixture.fleet.rebuild(RebuildParams {
            from,
            newest,
            nonce,
            lost_hosts,
            at: WallTime(2000),
        });
        for host in 1..=3 {
            fixture.report_availability(host, Availability::In, Cause::Infrastructure);
        }
        fixture.push_and_stage("b");
        fixture.start_wave(&[1]);
        fixture.grant(1).unwrap();
        fixture
    });
    let [theirs, mut ours] = rivals;
    let other = theirs.fence(1);
    let old = ours.fence(1);
    assert_eq!(other.revision, old.revision, "both should continue from the same revision");
    assert!(old < other, "{old} {other}");

    // Host 2 was in the other cluster, and rejects fences older than that cluster's incarnation.
    ours.apply(Mutation::Enrol(Enrolment {
        ledger_incarnation: Some(other.incarnation),
        ..enrolment(2, "state-2")
    }));
    ours.finish_change(1);
    ours.end_wave();
    ours.start_wave(&[2]);
    ours.grant(2).unwrap();
    assert!(other < ours.fence(2), "{other} {}", ours.fence(2));
    // A host that has seen no newer incarnation changes nothing.
    let current = ours.fleet.incarnation;
    for ledger_incarnation in [None, Some(old.incarnation), Some(current)] {
        ours.apply(Mutation::Enrol(Enrolment { ledger_incarnation, ..enrolment(3, "state-3") }));
        assert_eq!(ours.fleet.incarnation, current);
    }
    // The two clusters still issue distinct fences afterwards.
    let mut theirs = theirs;
    theirs.apply(Mutation::Enrol(Enrolment {
        ledger_incarnation: Some(old.incarnation.next(0)),
        ..enrolment(2, "state-2")
    }));
    assert!(theirs.fleet.incarnation.nonce() != current.nonce(), "{:?}", theirs.fleet.incarnation);
}

#[test]
fn availability_resets_and_slots_stay_held() {
    let mut fixture = mid_rollout();
    rebuild_cluster(&mut fixture);
    for host in 1..=5 {
        assert_eq!(fixture.host_service(host).availability, Availability::Unknown, "h{host}");
    }
    // h1 may have started its change before the quorum was lost, so it keeps its slot.
    assert_eq!(fixture.host_service(1).change.as_ref().unwrap().phase, PhaseKind::Draining);
    fixture.submit(Request::Resume);
    for host in [3, 4] {
        fixture.report_availability(host, Availability::In, Cause::Infrastructure);
    }
    assert_eq!(fixture.host_service(3).availability, Availability::In);
    // h1 and h2 hold both slots, and h5 has not reported, so no other host may leave service.
    fixture.submit(Request::Drain { host: h(3) });
    assert_step_refused(&fixture.step(Step::Park { host: h(3) }), "no free slot");

    // A host that had started its change continues from its local state.
    fixture.report_phases(1, &[PhaseKind::Stopping]);
    fixture.finish_change(1);
    assert_eq!(fixture.host_service(1).availability, Availability::In);
    fixture.terminate(2);
    assert_eq!(
        fixture.service().rollouts()[&fixture.active()].parts[&h(2)].state,
        PartState::Dropped
    );
}

#[test]
fn active_rollout_is_paused() {
    let mut fixture = mid_rollout();
    let rollout = fixture.active();
    rebuild_cluster(&mut fixture);
    let paused = fixture.rollout(rollout).paused.clone().unwrap();
    assert!(
        paused.reason.contains("rebuilt") && paused.reason.contains("a zone burned"),
        "{paused:?}"
    );
    fixture.submit(Request::Resume);
    assert_eq!(fixture.rollout(rollout).paused, None);

    let mut fixture = mid_rollout();
    fixture.submit(Request::Pause);
    rebuild_cluster(&mut fixture);
    let rollout = fixture.active();
    assert_eq!(fixture.rollout(rollout).paused, Some(by("because")), "the earlier pause is kept");

    let mut fixture = mid_rollout();
    rebuild_cluster(&mut fixture);
    assert_eq!(fixture.submit(Request::Abort { leave: false }), Reply::Done);
}

#[test]
fn possibly_started_migration_needs_a_verdict() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_and_stage("m2");
    assert_eq!(fixture.rollout(rollout).phase, RolloutPhase::Migrating);
    rebuild_cluster(&mut fixture);
    let state = fixture.service().migration(&release("m2"), &h(1));
    assert!(
        matches!(&state, MigrationState::Unknown { reason, .. } if reason.contains("rebuilt")),
        "{state:?}"
    );
    assert!(matches!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Migrating, .. }
    ));
    assert!(
        fixture.grant_migration(1, "m2").is_err(),
        "the migration should not restart without a verdict"
    );
    fixture.submit(Request::ResolveMigration { release: id("m2"), verdict: Verdict::Retry });
    fixture.submit(Request::Resume);
    assert_eq!(fixture.grant_migration(1, "m2"), Ok(()));
}

#[test]
fn finished_and_running_migrations_keep_their_state() {
    let mut fixture = Fixture::serving(3);
    fixture.deploy("m1");
    fixture.push_and_stage("m2");
    fixture.grant_migration(2, "m2").unwrap();
    rebuild_cluster(&mut fixture);
    assert_eq!(fixture.service().migration(&release("m1"), &h(1)), MigrationState::Succeeded);
    assert!(matches!(
        fixture.service().migration(&release("m2"), &h(1)),
        MigrationState::Running { .. }
    ));
    assert_eq!(fixture.end_migration(2, MigrationEnd::Succeeded), Reply::Done);
    assert_eq!(fixture.service().migration(&release("m2"), &h(1)), MigrationState::Succeeded);
}

#[test]
fn staging_push_halts_at_its_migration() {
    let mut fixture = Fixture::serving(3);
    let rollout = fixture.push_accepted("m2");
    rebuild_cluster(&mut fixture);
    fixture.submit(Request::Resume);
    fixture.report_staged("m2");
    assert_eq!(fixture.step(Step::EndStaging { rollout, dropped: Vec::new() }), Ok(()));
    assert!(matches!(
        fixture.rollout(rollout).phase,
        RolloutPhase::Halted { during: HaltedPhase::Migrating, .. }
    ));
}

#[test]
fn cached_replies_survive_a_rebuild() {
    let mut fixture = Fixture::serving(3);
    let push = Command {
        proposer: "ci".into(),
        sequence: 1,
        at: WallTime(1),
        mutation: Mutation::Request {
            service: web(),
            by: by("ci"),
            request: Request::Push {
                release: release("b"),
                policy: None,
                provenance: Default::default(),
                options: Default::default(),
            },
        },
    };
    let first = fixture.send(&push);
    rebuild_cluster(&mut fixture);
    assert_eq!(fixture.send(&push), first);
}

#[test]
fn predecessors_are_serialized_only_after_a_rebuild() {
    let mut fixture = Fixture::serving(1);
    assert!(!serde_json::to_string(&fixture.fleet).unwrap().contains("predecessors"));
    rebuild_cluster(&mut fixture);
    let text = serde_json::to_string(&fixture.fleet).unwrap();
    assert_eq!(serde_json::from_str::<Fleet>(&text).unwrap(), fixture.fleet);
    let reported: Vec<_> =
        fixture.fleet.events.iter().filter(|event| event.kind.name() == "rebuilt").collect();
    assert_eq!(reported.len(), 1);
    assert!(reported[0].kind.to_string().contains("c1-x"), "{}", reported[0].kind);
}

#[test]
fn host_with_a_lost_disk_departs() {
    let mut fixture = mid_rollout();
    let last = fixture.fleet.revision;
    let from = Predecessor {
        cluster: "c1-x".parse().unwrap(),
        last,
        host: h(4),
        by: by("all disks burned"),
    };
    let lost_hosts = BTreeSet::from([h(1), h(9)]);
    fixture.fleet.rebuild(RebuildParams {
        from,
        newest: Incarnation(1),
        nonce: 5,
        lost_hosts,
        at: WallTime(2000),
    });
    assert!(fixture.fleet.hosts[&h(1)].departed.is_some());
    let present: Vec<_> = fixture.fleet.present().map(|(host, _)| host.clone()).collect();
    assert_eq!(present, [h(2), h(3), h(4), h(5)]);
    assert!(
        fixture.fleet.hosts[&h(2)]
            .services
            .values()
            .all(|host_service| host_service.change.is_some()),
        "h2 should keep its slot"
    );
}

#[test]
fn only_an_unused_cluster_can_be_replaced() {
    let mark_replaced =
        |why: &str| Mutation::MarkReplaced { to: "c1-x".parse().unwrap(), by: by(why) };
    let push = |fixture: &mut Fixture| {
        fixture.submit(Request::Push {
            release: release("b"),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        })
    };
    let mut first = Fixture::undeployed(3);
    assert_refused(&first.apply(mark_replaced(" ")), "reason missing");
    // If a push precedes `MarkReplaced` in the log, the mark is refused. If it follows, the push is
    // refused.
    assert!(matches!(push(&mut first), Reply::Accepted(_)));
    assert_refused(&first.apply(mark_replaced("all disks burned")), "not now");

    let mut fixture = Fixture::undeployed(3);
    assert_eq!(fixture.apply(mark_replaced("all disks burned")), Reply::Done);
    assert_eq!(
        fixture.apply(mark_replaced("the same again")),
        Reply::Done,
        "an interrupted recovery can be repeated"
    );
    // "gives way" labels the refusal of a cluster that is marked as replaced.
    assert_refused(&push(&mut fixture), "gives way");
    assert_refused(&fixture.submit(Request::SetPolicy { policy: policy(2) }), "gives way");
    let text = serde_json::to_string(&fixture.fleet).unwrap();
    assert_eq!(serde_json::from_str::<Fleet>(&text).unwrap(), fixture.fleet);
    assert!(!serde_json::to_string(&first.fleet).unwrap().contains("gives_way"));
}

#[test]
fn rebuild_clears_the_replaced_mark() {
    let mut fixture = Fixture::undeployed(3);
    assert_eq!(
        fixture.apply(Mutation::MarkReplaced {
            to: "c1-x".parse().unwrap(),
            by: by("all disks burned")
        }),
        Reply::Done
    );
    rebuild_cluster(&mut fixture);
    let push = fixture.submit(Request::Push {
        release: release("b"),
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    });
    assert!(matches!(push, Reply::Accepted(_)), "{push:?}");
}

#[test]
fn migration_of_an_aborted_push_becomes_unknown() {
    let mut fixture = Fixture::serving(3);
    fixture.push_accepted("m2");
    fixture.submit(Request::Abort { leave: false });
    assert_eq!(fixture.service().migration(&release("m2"), &h(1)), MigrationState::Never);
    rebuild_cluster(&mut fixture);
    assert!(matches!(
        fixture.service().migration(&release("m2"), &h(1)),
        MigrationState::Unknown { .. }
    ));
}

#[test]
fn granted_migration_counts_as_started() {
    let mut fixture = Fixture::serving(3);
    fixture.push_and_stage("m2");
    fixture.grant_migration(2, "m2").unwrap();
    assert!(!fixture.fleet.assignment(&h(2)).services[&web()].migrate.as_ref().unwrap().started);
    // The lost majority may have broken the lock and run the migration on another host.
    rebuild_cluster(&mut fixture);
    assert!(fixture.fleet.assignment(&h(2)).services[&web()].migrate.as_ref().unwrap().started);
}

#[test]
fn migration_reported_at_enrolment_needs_a_verdict() {
    let mut fixture = Fixture::serving(3);
    let old = Fence { incarnation: fixture.fleet.incarnation, revision: Revision(900) };
    let with_migration = |fence| Enrolment {
        migrated: BTreeMap::from([(web(), (fence, release("m7")))]),
        ..enrolment(2, "state-2")
    };
    let state = |fixture: &Fixture| fixture.service().migration(&release("m7"), &h(1));
    // Before a rebuild the cluster has a record of every grant, so it ignores the reported
    // migration.
    fixture.apply(Mutation::Enrol(with_migration(old)));
    assert_eq!(state(&fixture), MigrationState::Never);
    rebuild_cluster(&mut fixture);
    assert_eq!(fixture.apply(Mutation::Enrol(with_migration(old))), Reply::Done);
    assert!(matches!(state(&fixture), MigrationState::Unknown { host, .. } if host == h(2)));
    fixture.submit(Request::ResolveMigration { release: id("m7"), verdict: Verdict::Retry });
    fixture.apply(Mutation::Enrol(with_migration(old)));
    assert_eq!(state(&fixture), MigrationState::Never, "the operator's verdict stands");
}

#[test]
fn all_migrations_reported_at_enrolment_are_unknown() {
    let mut fixture = Fixture::serving(3);
    let granted = |revision| Fence { incarnation: Incarnation(1), revision: Revision(revision) };
    rebuild_cluster(&mut fixture);
    let reported = Enrolment {
        migrated: BTreeMap::from([(web(), (granted(901), release("m8")))]),
        migrated_before: BTreeMap::from([(web(), vec![(granted(900), release("m7"))])]),
        ..enrolment(2, "state-2")
    };
    let text = serde_json::to_string(&Mutation::Enrol(reported)).unwrap();
    assert_eq!(fixture.apply(serde_json::from_str(&text).unwrap()), Reply::Done);
    for id in ["m7", "m8"] {
        let state = fixture.service().migration(&release(id), &h(1));
        assert!(matches!(state, MigrationState::Unknown { .. }), "{id}: {state:?}");
    }
}

#[test]
fn late_abandon_leaves_availability_unknown() {
    let mut fixture = mid_rollout();
    let fence = fixture.fence(1);
    rebuild_cluster(&mut fixture);
    let abandoned = Report::Abandoned { fence, reason: "it ended before".into() };
    assert_eq!(fixture.report(1, abandoned), Reply::Done);
    assert!(fixture.host_service(1).change.is_none());
    assert_eq!(fixture.host_service(1).availability, Availability::Unknown);
    fixture.report_availability(1, Availability::In, Cause::Infrastructure);
    assert_eq!(fixture.host_service(1).availability, Availability::In);
}
