//! Forming without unresponsive hosts.

use super::*;

/// Creates a host that has responses from all peers except `silent`.
fn waiting_host(name: &str, expected: usize, listed: &str, silent: &str) -> Former {
    let mut former = former(name, expected);
    let _ = former.handle(list(listed), at(0));
    for other in listed.split_whitespace().filter(|other| *other != name && !silent.contains(other)) {
        let _ = former.handle(response_from(other, no_group()), at(1));
    }
    former
}

#[test]
fn silent_host_is_omitted_after_the_timeout() {
    let mut h1 = waiting_host("h1", 3, "h1 h2 h3 h4", "h4");
    let _ = h1.handle(Event::DeadlinePassed, at(19_999));
    assert_eq!(h1.record().standing, FormingState::Free);
    let _ = h1.handle(Event::DeadlinePassed, at(20_499));
    let roster = h1.record().bound().expect("h1 should propose");
    assert_eq!((roster.seats.len(), roster.seat(&id("h4"))), (3, None));
    assert!(roster.without.contains_key(&id("h4")));
}

#[test]
fn silent_hosts_are_not_omitted_when_unsafe() {
    for (case, expected, listed, silent) in [
        ("fewer answer than are expected", 3, "h1 h2 h3 h4", "h3 h4"),
        ("fewer than half are expected", 2, "h1 h2 h3 h4", "h4"),
        ("the oldest is silent", 2, "h1 h2 h3", "h1"),
    ] {
        let name = if silent.contains("h1") { "h3" } else { "h1" };
        let mut former = waiting_host(name, expected, listed, silent);
        for now in (500..100_000).step_by(500) {
            let _ = former.handle(Event::DeadlinePassed, at(now));
            for other in listed.split(' ').filter(|other| *other != name && !silent.contains(other)) {
                let _ = former.handle(response_from(other, no_group()), at(now));
            }
        }
        assert_eq!(former.record().standing, FormingState::Free, "{case}");
    }
}

#[test]
fn oldest_is_omitted_only_if_launched_together() {
    for (together, is_bound) in [(None, false), (Some(1), false), (Some(2), true)] {
        let mut h2 = waiting_host("h2", 2, "h1 h2 h3", "h1");
        h2.options.together = together;
        let _ = h2.handle(Event::DeadlinePassed, at(20_499));
        let _ = h2.handle(response_from("h3", no_group()), at(20_500));
        let _ = h2.handle(Event::DeadlinePassed, at(22_000));
        assert_eq!(h2.record().bound().is_some(), is_bound, "launched at most {together:?} apart");
    }
}

/// The response of a host that knows `listed` to a roster of h1 to h3 that omits h4.
fn response_to_partial_roster(expected: usize, listed: &str, patience: Option<Duration>) -> Said {
    let mut h2 = former("h2", expected);
    h2.options.patience = patience;
    let _ = h2.handle(list(listed), at(0));
    let mut roster = roster(1, "h1 h2 h3");
    roster.without.insert(id("h4"), "it has not answered".into());
    let effects = h2.handle(request_from("h1", Question::Agree(roster)), at(1));
    let said = effects.into_iter().find_map(|effect| match effect {
        Effect::Reply(answer) => Some(answer.said),
        _ => None,
    });
    said.expect("h2 should reply")
}

#[test]
fn recipient_validates_omitted_hosts() {
    assert!(matches!(
        response_to_partial_roster(3, "h1 h2 h3 h4", Some(SILENCE_TIMEOUT)),
        Said::Agreed { .. }
    ));
    for (case, expected, listed, patience, missing) in [
        (
            "it knows a host that the proposer did not wait for",
            3,
            "h1 h2 h3 h4 h5",
            Some(SILENCE_TIMEOUT),
            "h5",
        ),
        ("it expects fewer than half", 2, "h1 h2 h3 h4", Some(SILENCE_TIMEOUT), "h4"),
        ("it has no timeout for silent hosts", 3, "h1 h2 h3 h4", None, "h4"),
    ] {
        let Said::Refused { why, .. } = response_to_partial_roster(expected, listed, patience) else {
            panic!("expected a refusal: {case}")
        };
        assert_eq!(why, Refusal::LeavesOut(vec![listing(missing)]), "{case}");
    }
}

#[test]
fn refused_omission_restarts_the_timeout() {
    let mut h1 = waiting_host("h1", 3, "h1 h2 h3 h4", "h4");
    let _ = h1.handle(Event::DeadlinePassed, at(20_000));
    let offered = h1.record().bound().expect("h1 should propose").clone();
    let why = Refusal::LeavesOut(vec![listing("h4")]);
    let cluster = offered.cluster.clone();
    let _ = h1.handle(response_from("h2", Said::Refused { cluster: cluster.clone(), why }), at(20_001));
    for other in ["h2", "h3"] {
        let _ = h1.handle(response_from(other, Said::Withdrawn { cluster: cluster.clone() }), at(20_002));
    }
    for (now, is_bound) in [(21_000, false), (39_999, false), (40_600, true)] {
        let _ = h1.handle(Event::DeadlinePassed, at(now));
        for other in ["h2", "h3"] {
            let _ = h1.handle(response_from(other, Said::NoGroup { round: 1, agreed: None }), at(now));
        }
        assert_eq!(h1.record().bound().is_some(), is_bound, "at {now}");
    }
}

#[test]
fn host_that_stops_responding_is_omitted() {
    let mut h1 = waiting_host("h1", 3, "h1 h2 h3 h4 h5", "h4");
    for now in (100..22_000).step_by(100) {
        let _ = h1.handle(Event::DeadlinePassed, at(now));
        for host in ["h2", "h5"] {
            let _ = h1.handle(response_from(host, no_group()), at(now));
        }
    }
    let roster = h1.record().bound().expect("h1 should propose");
    let seats: Vec<&str> = roster.seats.iter().map(|seat| seat.identity.host.as_str()).collect();
    assert_eq!(seats, ["h1", "h2", "h5"], "h3 has answered once");
}
