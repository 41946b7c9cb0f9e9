//! Roster validation, and the behaviour of hosts that are bound to a roster.

use super::*;

#[test]
fn a_roster_that_breaks_a_rule_is_none_by_table() {
    type Break = fn(&mut Vec<Seat>);
    let table: [(&str, Break, Malformed); 6] = [
        ("nobody is in it", |seats| seats.clear(), Malformed::Empty),
        ("not in launch order", |seats| seats.swap(1, 2), Malformed::Order),
        ("one is in it twice", |seats| seats[2] = seats[1].clone(), Malformed::Order),
        (
            "one is in it twice, and not in launch order",
            |seats| seats[2] = seats[0].clone(),
            Malformed::Order,
        ),
        ("one state directory", |seats| seats[2].identity.state = StateUuid(1), Malformed::SharedState),
        ("a voter too few", |seats| seats[1].voter = false, Malformed::Voters),
    ];
    let whole = roster(1, "h1 h2 h3");
    assert_eq!(whole.check(), Ok(()));
    for (what, breaks, malformed) in table {
        let mut broken = whole.clone();
        breaks(Arc::make_mut(&mut broken.seats));
        assert_eq!(broken.check(), Err(malformed), "{what}");
    }
    assert_eq!(Roster { round: 2, ..whole }.check(), Err(Malformed::Cluster), "another round");
}

#[test]
fn a_host_that_a_roster_does_not_name_says_who_it_is() {
    let why = Refusal::NotNamed { identity: identity("h2") };
    let text = "it is h2 (state 00000000-0000-0000-0000-000000000002), which is not on the member list";
    assert_eq!(why.to_string(), text);
}

#[test]
fn all_voters_but_the_oldest_give_it_one_head_start_whatever_their_age() {
    let all = roster(1, "h1 h2 h3");
    let mut h3 = former_with("h3", 3, standing(1, FormingState::Agreed(all.clone())));
    for (other, now) in [("h1", 1), ("h2", 2)] {
        let _ = h3.handle(response_from(other, Said::Agreed { cluster: all.cluster.clone() }), at(now));
    }
    expect(&mut h3, 1001, Event::DeadlinePassed, "");
    assert_eq!(h3.deadline(), Some(at(1002)));
    expect(&mut h3, 1002, Event::DeadlinePassed, "persist(initialising 1) initialise(1)");
}

#[test]
fn who_has_withdrawn_is_not_asked_to_do_so_again() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Withdrawn(all.clone())));
    let withdrawn = Said::Withdrawn { cluster: all.cluster };
    expect(&mut h1, 0, response_from("h2", withdrawn), "ask(h3 withdraw?)");
    expect(&mut h1, 100, Event::DeadlinePassed, "ask(h3 withdraw?)");
}

#[test]
fn a_member_stays_what_it_is() {
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Member { cluster: cluster("c1") }));
    let before = h1.clone();
    for now in [0, 100, 10_000] {
        expect(&mut h1, now, Event::DeadlinePassed, "");
        expect(&mut h1, now, list("h1 h2 h3"), "");
        expect(&mut h1, now, response_from("h2", Said::Group { cluster: cluster("c9") }), "");
    }
    assert_eq!(h1, before);
}

#[test]
fn a_host_without_its_clock_asks_after_one_retry_and_keeps_what_it_heard() {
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
