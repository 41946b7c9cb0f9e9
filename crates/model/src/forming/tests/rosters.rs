//! Roster validation, and the behaviour of hosts that are bound to a roster.

use super::*;

#[test]
fn malformed_rosters_are_rejected() {
    type Corrupt = fn(&mut Vec<RosterMember>);
    let table: [(&str, Corrupt, Malformed); 6] = [
        ("empty", |members| members.clear(), Malformed::Empty),
        ("not in launch order", |members| members.swap(1, 2), Malformed::Order),
        ("duplicate host", |members| members[2] = members[1].clone(), Malformed::Order),
        (
            "duplicate host, out of order",
            |members| members[2] = members[0].clone(),
            Malformed::Order,
        ),
        (
            "one state directory",
            |members| members[2].identity.state = StateUuid(1),
            Malformed::SharedState,
        ),
        ("missing voter", |members| members[1].voter = false, Malformed::Voters),
    ];
    let valid = roster(1, "h1 h2 h3");
    assert_eq!(valid.check(), Ok(()));
    for (case, corrupt, malformed) in table {
        let mut broken = valid.clone();
        corrupt(Arc::make_mut(&mut broken.members));
        assert_eq!(broken.check(), Err(malformed), "{case}");
    }
    assert_eq!(Roster { round: 2, ..valid }.check(), Err(Malformed::Cluster), "another round");
}

#[test]
fn not_named_refusal_shows_the_identity() {
    let why = Refusal::NotNamed { identity: identity("h2") };
    let text =
        "it is h2 (state 00000000-0000-0000-0000-000000000002), which is not on the member list";
    assert_eq!(why.to_string(), text);
}

#[test]
fn younger_voters_wait_one_head_start() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h3 = machine_with("h3", 3, stored_state(1, FormingState::Agreed(full_roster.clone())));
    for (other, now) in [("h1", 1), ("h2", 2)] {
        let _ = h3.handle(
            response_from(other, ResponseBody::Agreed { cluster: full_roster.cluster.clone() }),
            at(now),
        );
    }
    assert_effects(&mut h3, 1001, Event::DeadlinePassed, "");
    assert_eq!(h3.deadline(), Some(at(1002)));
    assert_effects(&mut h3, 1002, Event::DeadlinePassed, "persist(initialising 1) initialise(1)");
}

#[test]
fn withdrawn_peer_is_not_asked_again() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Withdrawn(full_roster.clone())));
    let withdrawn = ResponseBody::Withdrawn { cluster: full_roster.cluster };
    assert_effects(&mut h1, 0, response_from("h2", withdrawn), "ask(h3 withdraw?)");
    assert_effects(&mut h1, 100, Event::DeadlinePassed, "ask(h3 withdraw?)");
}

#[test]
fn member_ignores_forming_events() {
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Member { cluster: cluster("c1") }));
    let before = h1.clone();
    for now in [0, 100, 10_000] {
        assert_effects(&mut h1, now, Event::DeadlinePassed, "");
        assert_effects(&mut h1, now, list("h1 h2 h3"), "");
        assert_effects(
            &mut h1,
            now,
            response_from("h2", ResponseBody::Group { cluster: cluster("c9") }),
            "",
        );
    }
    assert_eq!(h1, before);
}

#[test]
fn without_timestamps_resets_timers_and_keeps_responses() {
    let mut h2 = machine("h2", 2);
    let _ = h2.handle(list("h1 h2 h3"), at(700));
    let _ = h2.handle(response_from("h1", no_group()), at(800));
    let _ = h2.handle(list("-h3"), at(900));
    assert!(h2.ready_at.is_some(), "it waits for the head start of h1");
    let reset = h2.clone().without_timestamps();
    assert_eq!((reset.due, reset.ready_at), (at(100), Some(at(0))));
    assert!(
        reset.last_request.is_empty() && reset.silent.is_empty() && reset.last_refusal.is_none()
    );
    assert_eq!(
        (reset.peer_states, reset.known, reset.record),
        (h2.peer_states, h2.known, h2.record)
    );
}
