//! The holds that a forming host reports.

use super::*;

#[track_caller]
fn assert_holds(machine: &FormingMachine, expected: &[&str]) {
    let holds: Vec<String> = machine.holds().iter().map(ToString::to_string).collect();
    assert_eq!(holds, expected);
    assert!(machine.holds().iter().all(|hold| !hold.ends_when().to_string().trim().is_empty()));
}

#[test]
fn hold_shows_listed_and_expected_counts() {
    let mut h1 = machine("h1", 3);
    assert_holds(&h1, &["the inventory has not listed this host", "0 of 3 hosts are listed"]);
    let _ = h1.handle(list("h1 h2"), at(0));
    assert_holds(&h1, &["2 of 3 hosts are listed", "h2 has not answered"]);
}

#[test]
fn silent_host_hold_dates_from_the_first_request() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2 h3"), at(7));
    let _ = h1.handle(Event::DeadlinePassed, at(900));
    let _ = h1.handle(response_from("h2", no_group()), at(901));
    assert_eq!(h1.holds(), [FormingHold::NoAnswer { host: id("h3"), since: at(7) }]);
    assert!(h1.holds()[0].ends_when().to_string().contains("<form without h3>"));
    // Omitting h3 from the list changes nothing. Only its termination removes the hold.
    let _ = h1.handle(list("h1 h2"), at(902));
    assert_eq!(h1.holds().len(), 1);
    let _ = h1.handle(list("-h3"), at(903));
    assert_eq!(h1.record().bound_roster().map(|roster| roster.members.len()), Some(2));
}

#[test]
fn duplicate_host_name_is_reported() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2 h3"), at(0));
    let other = Identity { host: id("h2"), state: StateUuid(99) };
    let _ = h1.handle(response_from("h2", no_group()), at(1));
    let response = ResponseMessage { from: other.clone(), gone: BTreeMap::new(), body: no_group() };
    let _ = h1.handle(Event::Response { to: id("h2"), response }, at(2));
    let _ = h1.handle(response_from("h3", no_group()), at(3));
    assert_eq!(
        h1.holds(),
        [FormingHold::DuplicateHost {
            host: id("h2"),
            previous: StateUuid(2),
            current: StateUuid(99)
        }]
    );
    // A changed state directory is also detected in requests.
    let _ = h1.handle(request_from("h2", RequestBody::Group), at(4));
    assert_eq!(
        h1.holds(),
        [FormingHold::DuplicateHost {
            host: id("h2"),
            previous: StateUuid(99),
            current: StateUuid(2)
        }]
    );
    // The hold clears once two consecutive messages from h2 carry the same state directory UUID.
    let _ = h1.handle(response_from("h2", no_group()), at(5));
    assert!(h1.record().bound_roster().is_some());
}

#[test]
fn agreement_of_another_state_directory_does_not_count() {
    let both = roster(1, "h1 h2");
    let mut h1 = machine_with("h1", 2, stored_state(1, FormingState::Agreed(both.clone())));
    let wiped = Identity { host: id("h2"), state: StateUuid(99) };
    let body = ResponseBody::Agreed { cluster: both.cluster.clone() };
    let response = ResponseMessage { from: wiped, gone: BTreeMap::new(), body };
    let _ = h1.handle(Event::Response { to: id("h2"), response }, at(0));
    assert_eq!(h1.cluster(), None);
}

#[test]
fn wrong_host_at_an_address_is_reported() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2"), at(0));
    let response =
        ResponseMessage { from: identity("h3"), gone: BTreeMap::new(), body: no_group() };
    let _ = h1.handle(Event::Response { to: id("h2"), response }, at(1));
    assert_holds(&h1, &["h3 answers at the address of h2"]);
}

#[test]
fn host_listed_twice_holds_until_it_is_listed_once() {
    let mut h1 = machine("h1", 2);
    let duplicate = Listing { address: ([10, 0, 0, 9], 7000).into(), ..listing("h2") };
    let _ = h1.handle(Event::Listed(vec![listing("h1"), listing("h2"), duplicate]), at(0));
    let _ = h1.handle(response_from("h2", no_group()), at(1));
    assert_holds(&h1, &["h2 is listed twice, at 10.0.0.2:7000 and at 10.0.0.9:7000"]);
    let _ = h1.handle(list("h1 h2"), at(2));
    assert!(h1.record().bound_roster().is_some());
}

#[test]
fn cloned_state_directory_is_reported() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2"), at(0));
    let copy = Identity { host: id("h2"), state: StateUuid(1) };
    let response = ResponseMessage { from: copy, gone: BTreeMap::new(), body: no_group() };
    let _ = h1.handle(Event::Response { to: id("h2"), response }, at(1));
    let text = "h1 and h2 have the same state directory, 00000000-0000-0000-0000-000000000001";
    assert_holds(&h1, &[text]);
}

#[test]
fn two_clusters_are_reported_and_neither_is_joined() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2 h3"), at(0));
    let _ = h1.handle(response_from("h2", ResponseBody::Group { cluster: cluster("c8") }), at(1));
    let effects = summarize(
        &h1.handle(response_from("h3", ResponseBody::Group { cluster: cluster("c9") }), at(2)),
    );
    assert!(!effects.contains("join"), "{effects}");
    assert_eq!(h1.holds()[0].to_string(), "h2 is in cluster c8, but h3 is in c9");
}

#[test]
fn other_agreements_and_refusals_are_reported() {
    let mut h1 = machine("h1", 2);
    let _ = h1.handle(list("h1 h2"), at(0));
    let _ = h1.handle(
        response_from("h2", ResponseBody::NoGroup { round: 1, agreed: Some(cluster("c7")) }),
        at(1),
    );
    assert_holds(&h1, &["h2 has agreed to the member list of c7"]);

    let two = roster(1, "h1 h2");
    let mut h1 = machine_with("h1", 2, stored_state(1, FormingState::Agreed(two.clone())));
    let refused = ResponseBody::Refused {
        cluster: two.cluster.clone(),
        why: Refusal::TooFew { expected: 4 },
    };
    let _ = h1.handle(response_from("h2", refused), at(0));
    assert_holds(
        &h1,
        &[
            &format!("withdrawing from the member list of {}", two.cluster),
            "h2 has not answered",
            "h2 rejected the last member list: it expects at least 4 hosts",
        ],
    );
}

#[test]
fn state_uuid_parses_and_displays() {
    let text = "0123abcd-4567-89ef-0123-456789abcdef";
    assert_eq!(text.parse::<StateUuid>().unwrap().to_string(), text);
    for bad in
        ["", "0123abcd", "0123abcd-4567-89ef-0123-456789abcdeg", "+123abcd456789ef0123456789abcdef"]
    {
        assert!(bad.parse::<StateUuid>().is_err(), "{bad:?} should not parse");
    }
}
