//! Roster validation, and the behaviour of hosts that are bound to a roster.

use super::*;

#[test]
fn malformed_rosters_are_rejected() {
    type Break = fn(&mut Vec<Seat>);
    let table: [(&str, Break, Malformed); 6] = [
        ("empty", |seats| seats.clear(), Malformed::Empty),
        ("not in launch order", |seats| seats.swap(1, 2), Malformed::Order),
        ("duplicate host", |seats| seats[2] = seats[1].clone(), Malformed::Order),
        ("duplicate host, out of order", |seats| seats[2] = seats[0].clone(), Malformed::Order),
        ("one state directory", |seats| seats[2].identity.state = StateUuid(1), Malformed::SharedState),
        ("missing voter", |seats| seats[1].voter = false, Malformed::Voters),
    ];
    let whole = roster(1, "h1 h2 h3");
    assert_eq!(whole.check(), Ok(()));
    for (case, breaks, malformed) in table {
        let mut broken = whole.clone();
        breaks(Arc::make_mut(&mut broken.seats));
        assert_eq!(broken.check(), Err(malformed), "{case}");
    }
    assert_eq!(Roster { round: 2, ..whole }.check(), Err(Malformed::Cluster), "another round");
}

#[test]
fn not_named_refusal_shows_the_identity() {
    let why = Refusal::NotNamed { identity: identity("h2") };
    let text = "it is h2 (state 00000000-0000-0000-0000-000000000002), which is not on the member list";
    assert_eq!(why.to_string(), text);
}

#[test]
fn younger_voters_wait_one_head_start() {
    let all = roster(1, "h1 h2 h3");
    let mut h3 = former_with("h3", 3, standing(1, FormingState::Agreed(all.clone())));
    for (other, now) in [("h1", 1), ("h2", 2)] {
        let _ = h3.handle(response_from(other, Said::Agreed { cluster: all.cluster.clone() }), at(now));
    }
    assert_effects(&mut h3, 1001, Event::DeadlinePassed, "");
    assert_eq!(h3.deadline(), Some(at(1002)));
    assert_effects(&mut h3, 1002, Event::DeadlinePassed, "persist(initialising 1) initialise(1)");
}

#[test]
fn withdrawn_peer_is_not_asked_again() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Withdrawn(all.clone())));
    let withdrawn = Said::Withdrawn { cluster: all.cluster };
    assert_effects(&mut h1, 0, response_from("h2", withdrawn), "ask(h3 withdraw?)");
    assert_effects(&mut h1, 100, Event::DeadlinePassed, "ask(h3 withdraw?)");
}

#[test]
fn member_ignores_forming_events() {
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Member { cluster: cluster("c1") }));
    let before = h1.clone();
    for now in [0, 100, 10_000] {
        assert_effects(&mut h1, now, Event::DeadlinePassed, "");
        assert_effects(&mut h1, now, list("h1 h2 h3"), "");
        assert_effects(&mut h1, now, response_from("h2", Said::Group { cluster: cluster("c9") }), "");
    }
    assert_eq!(h1, before);
}

#[test]
fn timeless_resets_timers_and_keeps_responses() {
    let mut h2 = former("h2", 2);
    let _ = h2.handle(list("h1 h2 h3"), at(700));
    let _ = h2.handle(response_from("h1", no_group()), at(800));
    let _ = h2.handle(list("-h3"), at(900));
    assert!(h2.ready.is_some(), "it waits for the head start of h1");
    let timeless = h2.clone().timeless();
    assert_eq!((timeless.due, timeless.ready), (at(100), Some(at(0))));
    assert!(timeless.asked.is_empty() && timeless.silent.is_empty() && timeless.disagreed.is_none());
    assert_eq!((timeless.heard, timeless.known, timeless.record), (h2.heard, h2.known, h2.record));
}
