//! A migration runs at most once, despite crashes and lost state.

use super::*;
use crate::{
    fleet::{MigrationEnd, MigrationGrant, Report},
    host::{Exit, MigrationProgress, MigrationRun},
};

fn migration_end(world: &World) -> Option<&MigrationEnd> {
    world.reports.iter().find_map(|report| match report {
        Report::MigrationEnded { end, .. } => Some(end),
        _ => None,
    })
}

#[test]
fn start_and_end_are_reported() {
    for (exit, reason) in [
        (Exit::Code(0), None),
        (Exit::Code(3), Some("exit code 3")),
        (Exit::Signal(9), Some("killed by signal 9")),
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.migrate("b", 5);
        world.run(secs(5));
        assert_eq!(
            (world.actions.clone(), world.report_names()),
            (vec!["migrate b".into()], vec!["migration started".into()])
        );
        assert_eq!(world.host.sighting(world.now).problem, None);
        world.end_migration(exit);
        world.run(secs(5));
        let expected = match reason {
            None => MigrationEnd::Succeeded,
            Some(reason) => MigrationEnd::Failed { reason: reason.to_owned() },
        };
        assert_eq!(migration_end(&world), Some(&expected));
        let tail = world.reports.iter().find_map(|report| match report {
            Report::MigrationEnded { tail, .. } => Some(tail.to_string()),
            _ => None,
        });
        // This text is the fake supervisor's log tail for fence 1.5.
        assert_eq!(tail.as_deref(), Some("the last words under 1.5"));
    }
}

#[test]
fn migration_is_stopped_at_its_deadline() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 5);
    world.run(secs(300));
    world.crash();
    world.run(secs(299));
    assert_eq!(world.actions, ["migrate b"]);
    world.run(secs(15));
    assert_eq!(world.actions, ["migrate b", "stop migration"]);
    assert_eq!(
        migration_end(&world),
        Some(&MigrationEnd::Unknown {
            reason: "deadline of 10m passed; it was stopped, but may still commit".into()
        })
    );
}

#[test]
fn unknown_exit_is_reported_and_not_retried() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 5);
    world.run(secs(5));
    world.end_migration(Exit::Unknown);
    world.reboot();
    world.run(secs(30));
    assert!(
        matches!(migration_end(&world), Some(MigrationEnd::Unknown { .. })),
        "{:?}",
        world.reports
    );
    assert_eq!(world.actions.iter().filter(|action| *action == "migrate b").count(), 1);
}

#[test]
fn started_grant_without_a_record_is_unknown() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 5);
    if let Some(grant) = &mut world.assignment.migrate {
        grant.started = true;
    }
    world.assign();
    world.run(secs(5));
    // `world` may really have started the migration, so use a fresh host. Its grant says that the
    // migration has started, but the host has no record of it.
    let mut fresh_world = serving(WITH_BALANCER, Some("a"));
    fresh_world.assignment.migrate = world.assignment.migrate.clone();
    fresh_world.migrate("b", 5);
    if let Some(grant) = &mut fresh_world.assignment.migrate {
        grant.started = true;
    }
    fresh_world.crash();
    fresh_world.run(secs(30));
    assert!(
        matches!(migration_end(&fresh_world), Some(MigrationEnd::Unknown { .. })),
        "{:?}",
        fresh_world.reports
    );
    assert_eq!(fresh_world.actions, [""; 0]);
}

#[test]
fn migration_waits_for_one_already_running_on_the_host() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migration = Some((release("b").id, MigrationRun::Running { fence: fence(3), pid: 9 }));
    world.crash();
    world.migrate("b", 5);
    world.run(secs(60));
    assert_eq!(world.actions, [""; 0]);
    assert_eq!(
        world.host.sighting(world.now).problem.as_deref(),
        Some("another migration still runs here")
    );
    world.end_migration(Exit::Code(1));
    world.run(secs(5));
    assert_eq!(world.actions, ["migrate b"], "a newer grant is an operator's retry");
}

#[test]
fn unstaged_migration_ends_as_not_started() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("zz", 5);
    world.run(secs(700));
    assert!(
        matches!(migration_end(&world), Some(MigrationEnd::NotStarted { .. })),
        "{:?}",
        world.reports
    );
    let tails = world.reports.iter().filter_map(|report| match report {
        Report::MigrationEnded { tail, .. } => Some(&**tail),
        _ => None,
    });
    assert_eq!(tails.collect::<Vec<_>>(), [""], "no output");
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn lock_revoked_before_the_start_runs_nothing() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("zz", 5);
    world.run(secs(5));
    world.assignment.migrate = None;
    world.assign();
    world.staged.insert(release("zz").id);
    world.crash();
    world.run(secs(60));
    assert_eq!((world.actions.clone(), world.report_names()), (vec![], vec![]));
    let state = world.host.ledger().migration.as_ref().map(|entry| entry.state);
    assert_eq!(state, Some(MigrationProgress::Ended));
}

#[test]
fn stale_assignment_does_not_revoke_the_lock() {
    for older in [false, true] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.revision = 149;
        world.migrate("zz", 150);
        world.run(secs(5));
        // The agent died before starting the migration. Its replica lags at first, and shows no
        // lock or an older one.
        let grant = world.assignment.migrate.take();
        let older_grant = grant.clone().filter(|_| older);
        world.assignment.migrate =
            older_grant.map(|grant| MigrationGrant { fence: fence(110), ..grant });
        world.revision = 120;
        world.crash();
        world.run(secs(5));
        world.revision = 150;
        world.assignment.migrate = grant;
        world.staged.insert(release("zz").id);
        world.assign();
        world.run(secs(30));
        // Reports for the older grant do not matter, because the fleet would refuse them.
        let is_end_report = |report: &&Report| matches!(report, Report::MigrationEnded { fence, .. } if fence.revision == Revision(150));
        assert_eq!(world.reports.iter().find(is_end_report), None, "older: {older}");
        assert_eq!(world.actions, ["migrate zz"], "older: {older}");
    }
}

#[test]
fn result_is_reported_again_after_a_recovery() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 5);
    world.run(secs(5));
    let lock = world.assignment.migrate.clone();
    world.end_migration(Exit::Code(0));
    world.run(secs(5));
    world.clear_history();
    // The cluster was rebuilt from a replica that had not seen the result.
    world.assignment.migrate = lock;
    world.assign();
    world.run(secs(8));
    assert_eq!(migration_end(&world), Some(&MigrationEnd::Succeeded));
    assert_eq!(world.actions, [""; 0], "it is not started again");
}

#[test]
fn record_of_another_grant_gives_an_unknown_result() {
    for (number, release_id) in [(5, "c"), (4, "b")] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.migrate("b", 5);
        world.run(secs(5));
        world.end_migration(Exit::Code(0));
        world.run(secs(5));
        world.clear_history();
        // The rebuilt cluster holds a different grant.
        world.migrate(release_id, number);
        world.run(secs(8));
        let Some(MigrationEnd::Unknown { reason }) = migration_end(&world) else {
            panic!("{:?}", world.reports)
        };
        assert!(reason.contains(release("b").id.as_str()), "{reason}");
        assert_eq!(world.actions, [""; 0], "a used fence starts nothing");
    }
}

#[test]
fn ledger_keeps_the_last_64_migrated_releases() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(!serde_json::to_string(world.host.ledger()).unwrap().contains("migrated_before"));
    let migrated = |world: &World| {
        let ledger = world.host.ledger();
        let before =
            ledger.migrated_before.iter().map(|(fence, release)| (*fence, release.clone()));
        let all = before.chain(ledger.migrated());
        all.map(|(fence, release)| (fence.revision.0, release.id)).collect::<Vec<_>>()
    };
    for (revision, id) in [(5, "b"), (6, "c"), (7, "b"), (8, "b"), (9, "d")] {
        world.migrate(id, revision);
        world.run(secs(1));
        world.end_migration(Exit::Code(0));
        world.run(secs(1));
    }
    world.crash();
    let expected = [(6, "c"), (8, "b"), (9, "d")].map(|(revision, id)| (revision, release(id).id));
    assert_eq!(migrated(&world), expected);
    for revision in 10..110 {
        world.migrate(&format!("e{revision}"), revision);
        world.run(secs(1));
    }
    let migrated = migrated(&world);
    assert_eq!((migrated.len(), migrated[0].0, migrated[63].0), (64, 46, 109));
}

#[test]
fn deadline_applies_without_a_running_service() {
    for crashes in [false, true] {
        let mut world = serving(WITH_BALANCER, None);
        world.assignment.policy.deadlines.migrate = secs(605);
        world.migrate("b", 5);
        world.run(secs(300));
        if crashes {
            world.crash();
        }
        world.run(secs(304));
        assert_eq!(world.actions, ["migrate b"]);
        // The elapsed time is persisted every 10 s.
        world.run(secs(if crashes { 12 } else { 2 }));
        assert_eq!(world.actions, ["migrate b", "stop migration"], "crashes: {crashes}");
    }
}

#[test]
fn started_grant_does_not_run_after_late_staging() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("zz", 5);
    world.run(secs(5));
    world.staged.insert(release("zz").id);
    if let Some(grant) = &mut world.assignment.migrate {
        grant.started = true;
    }
    world.assign();
    world.crash();
    world.run(secs(30));
    assert!(
        matches!(migration_end(&world), Some(MigrationEnd::Unknown { .. })),
        "{:?}",
        world.reports
    );
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn earlier_migrations_omit_their_jobs() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.migrate("b", 5);
    world.run(secs(1));
    let mut ledger = world.host.ledger().clone();
    let entry = ledger.migration.clone().unwrap();
    let definition = serde_json::json!({ "name": "shop", "services": [], "jobs": [{
        "name": "mail", "line": 1, "service": "web", "command": ["true"],
        "schedule": { "cron": "@daily", "zone": "UTC" }, "timeout": secs(1),
    }]});
    let earlier = &mut ledger.migration.as_mut().unwrap().release;
    *earlier = release("c");
    earlier.definition = serde_json::from_value(definition).unwrap();

    ledger.record_migration(entry);

    let kept = ledger.migrated_before[0].1.definition.as_ref().unwrap();
    assert!(kept.jobs.is_empty() && kept.name.is_some());
}
