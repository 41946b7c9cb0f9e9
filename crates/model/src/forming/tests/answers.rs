//! A host's responses in each stored state.

use super::*;

fn agreed(round: u64, names: &str) -> Record {
    stored_state(round, FormingState::Agreed(roster(round, names)))
}

fn withdrawn(round: u64, names: &str) -> Record {
    stored_state(round, FormingState::Withdrawn(roster(round, names)))
}

/// Sends `request` to a host that expects a fleet of two and knows no peers. Returns its response
/// and new record.
#[track_caller]
fn respond(record: Record, request: RequestBody) -> (ResponseBody, Record) {
    let mut machine = machine_with("h2", 2, record);
    machine.due = at(1_000_000);
    let effects = machine.handle(request_from("h1", request), at(0));
    let replies: Vec<_> = effects.iter().filter(|e| matches!(e, Effect::Reply(_))).collect();
    let [Effect::Reply(response)] = replies[..] else {
        panic!("expected exactly one reply in {effects:?}")
    };
    (response.body.clone(), machine.record().clone())
}

#[test]
fn agreement_is_persisted_before_the_reply() {
    let mut h2 = machine("h2", 2);
    let request = RequestBody::Agree(roster(1, "h1 h2"));
    assert_effects(
        &mut h2,
        0,
        request_from("h1", request.clone()),
        "persist(agreed 1) reply(agreed) ask(h1 agree?)",
    );
    assert_effects(&mut h2, 1, request_from("h1", request), "reply(agreed)");
}

#[test]
fn unacceptable_rosters_are_refused() {
    let mut malformed = roster(3, "h1 h2 h3");
    Arc::make_mut(&mut malformed.members)[1].voter = false;
    let mut other_state_dir = roster(3, "h1 h3");
    Arc::make_mut(&mut other_state_dir.members)[1].identity.host = id("h2");
    let gone = Record { gone: terminated("h3"), ..Record::default() };
    let bound = |round, names| Refusal::Bound { cluster: roster(round, names).cluster };
    let not_named = || Refusal::NotNamed { identity: identity("h2") };
    let table = [
        ("agreed to another", agreed(1, "h1 h2"), roster(3, "h1 h2"), bound(1, "h1 h2")),
        ("withdrawing from another", withdrawn(1, "h1 h2"), roster(3, "h1 h2"), bound(1, "h1 h2")),
        ("withdrawing from it", withdrawn(3, "h1 h2"), roster(3, "h1 h2"), bound(3, "h1 h2")),
        (
            "withdrawn from it",
            stored_state(3, FormingState::Free),
            roster(3, "h1 h2"),
            Refusal::Outdated { round: 3 },
        ),
        ("malformed", Record::default(), malformed, Refusal::Malformed(Malformed::Voters)),
        ("without this host", Record::default(), roster(3, "h1 h3"), not_named()),
        ("with another state directory", Record::default(), other_state_dir, not_named()),
        ("with a gone host", gone, roster(3, "h1 h2 h3"), Refusal::HasGone { host: id("h3") }),
        ("too few", Record::default(), roster(3, "h2"), Refusal::TooFew { expected: 2 }),
    ];
    for (case, record, offered, why) in table {
        let cluster = offered.cluster.clone();
        let (body, after) = respond(record.clone(), RequestBody::Agree(offered));
        assert_eq!(body, ResponseBody::Refused { cluster, why }, "{case}");
        assert_eq!(after, record, "{case}: the record changed");
    }
}

#[test]
fn refusal_names_the_omitted_host() {
    let mut h2 = machine("h2", 2);
    let _ = h2.handle(list("h1 h2 h3"), at(0));
    let _ = h2.handle(list("h2"), at(1));
    let offered = roster(1, "h1 h2");
    let effects = h2.handle(request_from("h1", RequestBody::Agree(offered.clone())), at(2));
    let why = Refusal::LeavesOut(vec![listing("h3")]);
    let body = ResponseBody::Refused { cluster: offered.cluster, why };
    assert!(
        matches!(&effects[..], [Effect::Reply(response)] if response.body == body),
        "{effects:?}"
    );
}

#[test]
fn roster_is_refused_by_a_host_that_knows_a_cluster() {
    let mut h2 = machine("h2", 2);
    let _ = h2.handle(list("h1 h2 h3"), at(0));
    let _ = h2.handle(response_from("h3", ResponseBody::Group { cluster: cluster("c9") }), at(1));
    let offered = roster(1, "h1 h2 h3");
    let effects = h2.handle(request_from("h1", RequestBody::Agree(offered.clone())), at(2));
    let why = Refusal::KnowsGroup { host: id("h3"), cluster: cluster("c9") };
    let body = ResponseBody::Refused { cluster: offered.cluster, why };
    assert!(
        matches!(&effects[..], [Effect::Reply(response)] if response.body == body),
        "{effects:?}"
    );
}

#[test]
fn member_always_replies_with_its_cluster() {
    let roster = roster(1, "h1 h2");
    let group = ResponseBody::Group { cluster: roster.cluster.clone() };
    let member = FormingState::Member { cluster: roster.cluster.clone() };
    for state in [member, FormingState::Initialising(roster.clone())] {
        let other = super::roster(7, "h1 h2");
        for request in [RequestBody::Group, RequestBody::Agree(other), withdraw(&roster)] {
            let record = stored_state(1, state.clone());
            assert_eq!(respond(record.clone(), request), (group.clone(), record));
        }
    }
}

#[test]
fn non_member_persists_its_withdrawal() {
    let offered = roster(3, "h1 h2");
    let body = ResponseBody::Withdrawn { cluster: offered.cluster.clone() };
    let table = [
        ("free", Record::default(), stored_state(3, FormingState::Free)),
        (
            "free, and later",
            stored_state(5, FormingState::Free),
            stored_state(5, FormingState::Free),
        ),
        ("agreed", agreed(3, "h1 h2"), withdrawn(3, "h1 h2")),
        ("agreed to another", agreed(2, "h1 h2"), Record { round: 3, ..agreed(2, "h1 h2") }),
        ("withdrawing", withdrawn(3, "h1 h2"), withdrawn(3, "h1 h2")),
    ];
    for (case, record, after) in table {
        assert_eq!(respond(record, withdraw(&offered)), (body.clone(), after), "{case}");
    }
}

#[test]
fn late_agree_after_withdrawal_is_refused() {
    let mut h2 = machine("h2", 2);
    let late = roster(1, "h1 h2");
    let _ = h2.handle(request_from("h1", withdraw(&late)), at(0));
    let mut h2 = machine_with("h2", 2, h2.record().clone());
    let effects = summarize(&h2.handle(request_from("h1", RequestBody::Agree(late)), at(1)));
    assert!(effects.contains("reply(refused)"), "{effects}");
}

#[test]
fn roster_with_another_state_directory_is_refused() {
    let mut wiped = roster(3, "h1 h3");
    Arc::make_mut(&mut wiped.members)[1].identity.host = id("h2");
    let mut h2 = machine("h2", 2);
    let effects = summarize(&h2.handle(request_from("h1", RequestBody::Agree(wiped)), at(0)));
    assert!(effects.contains("reply(refused)"), "{effects}");
}

#[test]
fn raft_message_initialises_an_agreed_or_withdrawn_host() {
    let offered = roster(3, "h1 h2 h3");
    let raft_message = Event::RaftMessage { cluster: offered.cluster.clone(), from: id("h1") };
    for record in [agreed(3, "h1 h2 h3"), withdrawn(3, "h1 h2 h3")] {
        let mut h2 = machine_with("h2", 3, record);
        assert_effects(&mut h2, 0, raft_message.clone(), "persist(initialising 3) initialise(3)");
        assert_eq!(h2.cluster(), Some(&offered.cluster));
    }
    let mut free = machine("h2", 3);
    assert_effects(
        &mut free,
        0,
        raft_message,
        &format!("refuse(this host has not started cluster {})", offered.cluster),
    );
    assert_eq!(free.cluster(), None);
}

#[test]
fn raft_message_from_a_terminated_host_is_ignored() {
    let offered = roster(3, "h1 h2 h3");
    let mut h2 = machine_with("h2", 3, agreed(3, "h1 h2 h3"));
    let request = RequestMessage {
        from: identity("h3"),
        gone: terminated("h1"),
        question: withdraw(&offered),
    };
    let withdrawn = summarize(&h2.handle(Event::Request(request), at(0)));
    assert!(withdrawn.starts_with("persist(withdrawn 3) reply(withdrawn)"), "{withdrawn}");
    let mut h2 = machine_with("h2", 3, h2.record().clone());
    let late = Event::RaftMessage { cluster: offered.cluster.clone(), from: id("h1") };
    let _ = h2.handle(late, at(1));
    assert_eq!(h2.cluster(), None);
}
