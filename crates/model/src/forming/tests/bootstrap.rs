//! Forming without hosts that an operator excludes.

use std::collections::BTreeSet;

use super::*;

fn bootstrap_without(names: &str, reason: &str) -> Event {
    Event::Bootstrap { without: names.split_whitespace().map(id).collect(), reason: reason.into() }
}

#[test]
fn excluded_host_is_not_awaited() {
    let mut h1 = machine("h1", 3);
    let _ = h1.handle(list("h1 h2 h3"), at(0));
    let _ = h1.handle(response_from("h2", no_group()), at(1));
    assert_effects(
        &mut h1,
        2,
        bootstrap_without("h3", "its disk is broken"),
        "persist(agreed 1) ask(h2 agree?)",
    );
    let roster = h1.record().bound_roster().unwrap();
    assert_eq!(roster.without, BTreeMap::from([(id("h3"), "its disk is broken".to_owned())]));
    assert_eq!(roster.members.len(), 2);

    // The other host learns of the exclusion from the request, without operator action.
    let mut h2 = machine("h2", 3);
    let _ = h2.handle(list("h1 h2 h3"), at(0));
    let gone = h1.record().gone.clone();
    let request =
        RequestMessage { from: identity("h1"), gone, question: RequestBody::Agree(roster.clone()) };
    assert_effects(
        &mut h2,
        1,
        Event::Request(request),
        "persist(agreed 1) reply(agreed) ask(h1 agree?)",
    );
    assert_eq!(h2.record().gone.keys().collect::<BTreeSet<_>>(), BTreeSet::from([&id("h3")]));
}

#[test]
fn exclusion_withdraws_the_pending_roster() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = machine_with("h1", 3, stored_state(1, FormingState::Agreed(all)));
    assert_effects(
        &mut h1,
        0,
        bootstrap_without("h3", "gone"),
        "persist(withdrawn 1) ask(h2 withdraw?)",
    );
}

#[test]
fn excluded_host_joins_without_proposing() {
    let mut h3 = machine("h3", 1);
    let excluded = BTreeMap::from([(id("h3"), Gone::Excluded { reason: "slow".into() })]);
    let request =
        RequestMessage { from: identity("h1"), gone: excluded, question: RequestBody::Group };
    let _ = h3.handle(Event::Request(request), at(0));
    assert_effects(&mut h3, 1, list("h1 h3"), "ask(h1 group?)");
    assert_effects(&mut h3, 2, response_from("h1", no_group()), "");
    assert_eq!(h3.holds()[0].to_string(), "this host is left out: an operator left it out: slow");
    let group = ResponseBody::Group { cluster: cluster("c9") };
    assert_effects(&mut h3, 3, response_from("h1", group), "ask(h1 group?) join(c9)");
}

#[test]
fn invalid_bootstrap_requests_are_refused() {
    let mut member =
        machine_with("h1", 3, stored_state(1, FormingState::Member { cluster: cluster("c9") }));
    assert_effects(
        &mut member,
        0,
        bootstrap_without("h2", "x"),
        "refuse(this host is already in cluster c9)",
    );
    let mut h1 = machine("h1", 3);
    let _ = h1.handle(list("h1 h2"), at(0));
    let table = [
        ("h1", "x", "h1 cannot form a cluster without itself: use another host's agent"),
        ("h7", "x", "unknown host h7: the inventory never listed it"),
        ("h2", " ", "a reason is required to form a cluster without a host"),
    ];
    for (names, reason, refusal) in table {
        assert_effects(&mut h1, 1, bootstrap_without(names, reason), &format!("refuse({refusal})"));
    }
    assert_eq!(*h1.record(), Record::default());
}
