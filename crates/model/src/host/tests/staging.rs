//! The store is listed again if it changed during a listing.

use super::*;
use crate::{
    ReleaseId, Timestamp,
    host::{Effect, Event, Observation, Process, Ticket},
};

/// A host without a running process that has received the list of staged releases.
fn host_with_staged(staged: &[&str]) -> HostMachine {
    let mut host = HostMachine::new(NO_CHECKS, Ledger::default());
    let effects = host.handle(Event::Booted, Timestamp(0));
    let process = Process::Stopped;
    let observed = Observation {
        change_count: 0,
        process,
        migration: None,
        fence: None,
        beside: None,
        instances: vec![],
    };
    for effect in effects {
        let answer = match effect {
            Effect::Observe { ticket } => Event::Observed { ticket, result: Ok(observed.clone()) },
            Effect::QueryStaged { ticket } => Event::StagedRead { ticket, result: Ok(ids(staged)) },
            other => panic!("{other:?}"),
        };
        let _ = host.handle(answer, Timestamp(1));
    }
    host
}

fn ids(ids: &[&str]) -> BTreeSet<ReleaseId> {
    ids.iter().map(|id| release(id).id).collect()
}

fn request_staging(host: &mut HostMachine, stage: &[&str]) -> Vec<Effect> {
    let stage = stage.iter().map(|id| release(id)).collect();
    let assignment = Box::new(ServiceAssignment { stage, ..idle_assignment(None) });
    host.handle(Event::Assigned { revision: Revision(1), assignment }, Timestamp(2))
}

fn list_ticket(effects: &[Effect]) -> Option<Ticket> {
    effects.iter().find_map(|effect| match effect {
        Effect::QueryStaged { ticket } => Some(*ticket),
        _ => None,
    })
}

fn stage_ticket(effects: &[Effect]) -> Option<Ticket> {
    effects.iter().find_map(|effect| match effect {
        Effect::Stage { ticket, .. } => Some(*ticket),
        _ => None,
    })
}

fn collect_ticket(effects: &[Effect]) -> Option<Ticket> {
    effects.iter().find_map(|effect| match effect {
        Effect::Collect { ticket, .. } => Some(*ticket),
        _ => None,
    })
}

/// Asserts that the stale response is dropped, and that the response to a second query is used.
fn assert_listed_again(host: &mut HostMachine, query: Ticket, stale: &[&str], current: &[&str]) {
    let read = Event::StagedRead { ticket: query, result: Ok(ids(stale)) };
    let effects = host.handle(read, Timestamp(9));
    assert_eq!(
        (list_ticket(&effects).is_some(), stage_ticket(&effects)),
        (true, None),
        "{effects:?}"
    );
    assert_eq!(host.sighting(Timestamp(9)).staged, ids(current));
    let ticket = list_ticket(&effects).unwrap();
    let effects =
        host.handle(Event::StagedRead { ticket, result: Ok(ids(current)) }, Timestamp(10));
    assert_eq!((list_ticket(&effects), host.sighting(Timestamp(10)).staged), (None, ids(current)));
}

#[test]
fn staging_invalidates_a_pending_listing() {
    for added in [&["x"][..], &["x", "y"][..]] {
        let mut host = host_with_staged(&[]);
        let mut effects = request_staging(&mut host, added);
        let query = list_ticket(&effects).expect("the host should list the store");
        for _ in added {
            let ticket = stage_ticket(&effects).expect("the host should stage");
            effects = host.handle(Event::StageEnded { ticket, result: Ok(()) }, Timestamp(3));
        }
        assert_listed_again(&mut host, query, &[], added);
    }
}

#[test]
fn collection_invalidates_a_pending_listing() {
    for removed in [&["x"][..], &["x", "y"][..]] {
        let mut host = host_with_staged(&["a", "x", "y"]);
        let query =
            list_ticket(&request_staging(&mut host, &[])).expect("the host should list the store");
        for id in removed {
            host.calls.collect.schedule(Timestamp(3));
            let effects = host.handle(Event::DeadlinePassed, Timestamp(3));
            let ticket = collect_ticket(&effects).expect("the host should collect");
            let result = Ok(vec![release(id).id]);
            let _ = host.handle(Event::Collected { ticket, result }, Timestamp(4));
        }
        let remaining: Vec<&str> =
            ["a", "x", "y"].into_iter().filter(|id| !removed.contains(id)).collect();
        assert_listed_again(&mut host, query, &["a", "x", "y"], &remaining);
    }
}

#[test]
fn new_signature_skips_the_backoff() {
    use crate::{
        host::{FaultKind, ObservedFault},
        signature::Signature,
    };
    let assign_signatures = |host: &mut HostMachine, count| {
        let signature = Signature { content: "x".into(), armored: "".into() };
        let signatures = [(release("x").id, vec![signature; count])].into();
        let assignment = Box::new(ServiceAssignment {
            stage: vec![release("x")],
            signatures,
            ..idle_assignment(None)
        });
        stage_ticket(
            &host.handle(Event::Assigned { revision: Revision(1), assignment }, Timestamp(2)),
        )
    };
    let fail_staging = |host: &mut HostMachine, ticket| {
        let result = Err(ObservedFault { kind: FaultKind::Permanent, text: "too few".into() });
        stage_ticket(&host.handle(Event::StageEnded { ticket, result }, Timestamp(2)))
    };
    let host = &mut host_with_staged(&[]);
    let first = assign_signatures(host, 1).unwrap();
    assert_eq!((fail_staging(host, first), assign_signatures(host, 1)), (None, None));
    let second = assign_signatures(host, 2).unwrap();
    assert_eq!(assign_signatures(host, 3), None);
    let third = fail_staging(host, second).unwrap();
    assert_eq!(fail_staging(host, third), None);
}
