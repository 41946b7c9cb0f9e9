//! The status shown during waits, and the handling of late responses.

use super::*;
use crate::{
    Timestamp,
    host::{Denied, Event, FaultKind, ObservedFault, ProbeError, Stored, Ticket, format_duration},
};

#[test]
fn durations_are_human_readable() {
    for (ms, text) in
        [(250, "250ms"), (5_000, "5s"), (90_000, "1m 30s"), (600_000, "10m"), (7_380_000, "2h 3m")]
    {
        assert_eq!(format_duration(Duration::from_millis(ms)), text);
    }
}

#[test]
fn v1_ledger_stays_readable() {
    let text = r#"{"version":"v1","serving":{"id":"a","source":"/a","migrates":false},"returning":false,
        "policy":{},"fence":{"incarnation":1,"revision":5},"change":null,"migration":null,"reports":[],"last_report":7}"#;
    let ledger: Ledger = serde_json::from_str::<Stored>(text).unwrap().into();
    assert_eq!((ledger.fence, ledger.last_report.0), (Some(fence(5)), 7));
    assert_eq!(ledger.policy, Policy::default());
}

#[test]
fn boot_waits_for_the_first_observation() {
    let mut host = HostMachine::new(
        WITH_BALANCER,
        Ledger { serving: Some(release("a")), ..Ledger::default() },
    );
    let first = host.handle(Event::Booted, Timestamp(0));
    assert_eq!(first.len(), 2, "only the supervisor and the store are asked: {first:?}");
    let change = Some(grant(5, Some("a"), Some("b")));
    let assignment = Box::new(ServiceAssignment { change, ..idle_assignment(Some("a")) });
    let effects = host.handle(Event::Assigned { revision: Revision(1), assignment }, Timestamp(1));
    assert_eq!(effects, []);
    let fault =
        ObservedFault { kind: FaultKind::Transient, text: "reach the keeper: refused".into() };
    let effects =
        host.handle(Event::Observed { ticket: Ticket(1), result: Err(fault) }, Timestamp(2));
    assert_eq!(effects, []);
    let status_error = host.sighting(Timestamp(2)).problem;
    assert!(status_error.is_some_and(|status_error| {
        status_error.starts_with("reach the keeper: refused; retrying in")
    }));
    assert!(host.deadline().is_some_and(|due| due < Timestamp(1_000)), "it is tried again soon");
}

#[test]
fn answers_with_old_tickets_are_dropped_in_every_phase() {
    let denied = || Denied::Exec { text: "late".into() };
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    for _ in 0..120 {
        let before = world.host.ledger().clone();
        let ticket = Ticket(0);
        for event in [
            Event::Left { ticket, result: Ok(Some(Duration::from_secs(9))) },
            Event::Joined { ticket, result: Ok(()) },
            Event::Probed { ticket, result: Err(ProbeError::Service("late".into())) },
            Event::TargetHealthRead {
                ticket,
                age: Duration::ZERO,
                result: Ok(crate::host::TargetHealth::Absent),
            },
            Event::TailRead { ticket, result: Ok("late".into()) },
            Event::Stopped { ticket, result: Err(denied()) },
            Event::Started { ticket, result: Err(denied()) },
            Event::KeepRunningSet { ticket, result: Err(denied()) },
            Event::MigrateCalled { ticket, result: Err(denied()) },
            Event::MigrationStopped { ticket, result: Err(denied()) },
            Event::StageEnded { ticket, result: Ok(()) },
            Event::Collected { ticket, result: Ok(vec![release("b").id]) },
        ] {
            let now = world.now;
            let effects = world.host.handle(event.clone(), now);
            assert_eq!(effects, [], "{event:?}");
        }
        assert_eq!(*world.host.ledger(), before);
        world.run(Duration::from_millis(100));
    }
    assert_eq!(world.host.ledger().serving, Some(release("b")));
}

#[test]
fn every_wait_has_a_reason_and_a_deadline() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("b"));
    let mut phases = std::collections::BTreeSet::new();
    for _ in 0..2_000 {
        world.run(Duration::from_millis(8));
        if let Some(change) = &world.host.ledger().change {
            let sighting = world.host.sighting(world.now);
            assert!(sighting.waits_for.is_some(), "{}: {sighting:?}", change.phase);
            assert!(world.host.deadline().is_some(), "{} has no deadline", change.phase);
            phases.insert(sighting.phase);
        }
    }
    assert_eq!(phases.len(), 6, "{phases:?}");
}
