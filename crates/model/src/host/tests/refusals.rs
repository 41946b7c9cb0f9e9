//! Supervisor errors: which are retried, which fail the step, and which count against the release.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::{
    fleet::{Cause, Failure, MigrationEnd, Report},
    host::{Denied, FaultKind, ObservedFault, Process},
};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

fn fault(kind: FaultKind) -> Denied {
    Denied::Fault(ObservedFault { kind, text: "ask the keeper: no".to_owned() })
}

fn failure(world: &World) -> Option<&Failure> {
    world.reports.iter().find_map(|report| match report {
        Report::Failed { failure, .. } => Some(failure),
        _ => None,
    })
}

fn migration_end(world: &World) -> Option<&MigrationEnd> {
    world.reports.iter().find_map(|report| match report {
        Report::MigrationEnded { end, .. } => Some(end),
        _ => None,
    })
}

fn status_error(world: &World) -> String {
    world.host.sighting(world.now).problem.unwrap_or_default()
}

#[test]
fn transient_keeper_errors_are_retried() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.injected_errors = vec![
        ("stop", fault(FaultKind::Transient)),
        ("stop", fault(FaultKind::Throttled)),
        ("start", fault(FaultKind::Transient)),
        ("start", fault(FaultKind::Throttled)),
    ];
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    assert_eq!(
        (world.report_count("failed"), world.running()),
        (0, Some("b")),
        "{:?}",
        world.reports
    );
}

#[test]
fn only_exec_errors_blame_the_release() {
    let permanent = fault(FaultKind::Permanent);
    let exec = Denied::Exec { text: "no interpreter".to_owned() };
    let occupied = Denied::Occupied { text: "z runs".to_owned() };
    for (denied, cause, reason) in [
        (permanent, Cause::Infrastructure, "ask the keeper: no"),
        (occupied, Cause::Infrastructure, "start: z runs"),
        (exec, Cause::Release, "no interpreter"),
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.injected_errors = vec![("start", denied)];
        world.change(Some("a"), Some("b"));
        let failed = |world: &World| failure(world).is_some();
        assert!(
            world.run_until(secs(20), failed),
            "{reason}: {:?}",
            world.host.sighting(world.now)
        );
        let failure = failure(&world).unwrap();
        assert_eq!((failure.phase, failure.cause), (PhaseKind::Starting, cause));
        assert_eq!(failure.reason, reason);
        assert!(world.run_until(secs(60), is_settled));
        assert_eq!(world.running(), Some("a"));
    }
}

#[test]
fn vanished_process_does_not_blame_the_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.verify_ms = 1_000;
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(60), |world| world.running() == Some("b")));
    world.process = Process::Stopped;
    world.notify();
    assert!(
        world.run_until(secs(10), |world| failure(world).is_some()),
        "{}",
        status_error(&world)
    );
    let failure = failure(&world).unwrap();
    assert_eq!((failure.phase, failure.cause), (PhaseKind::Starting, Cause::Infrastructure));
    assert_eq!(failure.reason, "the supervisor no longer runs it");
}

#[test]
fn failed_release_is_not_kept_running() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(300), |world| failure(world).is_some()));
    world.supervisor_is_down = true;
    assert!(world.run_until(secs(600), |world| world.report_count("stuck") == 1));
    world.run(secs(5));
    assert_eq!((world.running(), world.keep_running), (Some("b"), false));

    // The same holds when the grant forbids a fallback to the old release.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { in_service_after: None, ..HEALTHY });
    world.grant(ChangeGrant { fallback: false, ..grant(5, Some("a"), Some("b")) });
    assert!(world.run_until(secs(300), |world| world.report_count("stuck") == 1));
    world.run(secs(1));
    assert_eq!(
        (world.running(), world.keep_running),
        (Some("b"), false),
        "b should still be draining"
    );
}

#[test]
fn keeper_restarts_a_crashing_old_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let exits = Behaviour {
        exits_after: Some((Duration::from_millis(5), 1)),
        healthy_after: None,
        ..HEALTHY
    };
    world.behaviours = [("a".into(), exits), ("b".into(), exits)].into();
    world.verify_ms = 30;
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(60), |world| world.report_count("stuck") == 1),
        "{:?}",
        world.report_names()
    );
    world.run(secs(60));
    let starts = world.actions.iter().filter(|action| *action == "start a").count();
    assert!(starts <= 2, "{starts} times");
    assert!(world.host.sighting(world.now).restarts > 10, "the keeper starts it again and again");
}

#[test]
fn failed_migrate_call_is_retried() {
    for denied in
        [fault(FaultKind::Transient), Denied::Occupied { text: "ask the keeper: no".to_owned() }]
    {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.injected_errors = vec![("migrate", denied)];
        world.migrate("b", 5);
        assert!(world.run_until(secs(2), |world| {
            status_error(world).starts_with("ask the keeper: no; retrying")
        }));
        assert_eq!((world.actions.len(), migration_end(&world)), (0, None));
        world.run(secs(10));
        assert_eq!(
            (world.actions.clone(), migration_end(&world)),
            (vec!["migrate b".to_owned()], None)
        );
        world.end_migration(crate::host::Exit::Code(0));
        world.run(secs(5));
        assert_eq!(migration_end(&world), Some(&MigrationEnd::Succeeded));
    }
}

#[test]
fn unrecorded_migrate_call_is_retried() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.ignored_migrations = 1;
    world.migrate("b", 5);
    let expected_text = "the supervisor has no record of the migration yet; retrying";
    assert!(
        world.run_until(secs(2), |world| status_error(world).starts_with(expected_text)),
        "{}",
        status_error(&world)
    );
    world.run(secs(10));
    assert_eq!(
        (world.actions.clone(), status_error(&world)),
        (vec!["migrate b".to_owned()], String::new())
    );
}

#[test]
fn permanent_migrate_errors_are_not_retried() {
    let stale = "the supervisor has seen fence 1.9, which is newer".to_owned();
    for (denied, expected) in [
        (
            fault(FaultKind::Permanent),
            MigrationEnd::NotStarted { reason: "ask the keeper: no".to_owned() },
        ),
        (Denied::Stale { newest: fence(9) }, MigrationEnd::NotStarted { reason: stale }),
        (
            Denied::Exec { text: "no shell".into() },
            MigrationEnd::Failed { reason: "no shell".into() },
        ),
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.injected_errors = vec![("migrate", denied)];
        world.migrate("b", 5);
        world.run(secs(2));
        assert_eq!(migration_end(&world), Some(&expected));
        world.run(secs(60));
        assert_eq!(world.actions, [""; 0]);
    }
}

#[test]
fn failed_migration_stop_is_retried() {
    for denied in [
        fault(FaultKind::Transient),
        Denied::Stale { newest: fence(9) },
        Denied::Occupied { text: "busy".to_owned() },
    ] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.injected_errors = vec![("stop migration", denied)];
        world.migrate("b", 5);
        world.run(secs(610));
        assert_eq!(world.actions, ["migrate b", "stop migration", "stop migration"]);
        assert_eq!(
            migration_end(&world),
            Some(&MigrationEnd::Unknown {
                reason: "deadline of 10m passed; it was stopped, but may still commit".into()
            })
        );
    }
}
