//! Forming without unresponsive hosts.

use super::*;

/// Creates a host that has responses from all peers except `silent`.
fn waiting_host(name: &str, expected: usize, listed: &str, silent: &str) -> FormingMachine {
    let mut machine = machine(name, expected);
    let _ = machine.handle(list(listed), at(0));
    for other in listed.split_whitespace().filter(|other| *other != name && !silent.contains(other))
    {
        let _ = machine.handle(response_from(other, no_group()), at(1));
    }
    machine
}

#[test]
fn silent_host_is_omitted_after_the_timeout() {
    let mut h1 = waiting_host("h1", 3, "h1 h2 h3 h4", "h4");
    let _ = h1.handle(Event::DeadlinePassed, at(19_999));
    assert_eq!(h1.record().state, FormingState::Free);
    let _ = h1.handle(Event::DeadlinePassed, at(20_499));
    let roster = h1.record().bound_roster().expect("h1 should propose");
    assert_eq!((roster.members.len(), roster.member(&id("h4"))), (3, None));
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
        let mut machine = waiting_host(name, expected, listed, silent);
        for now in (500..100_000).step_by(500) {
            let _ = machine.handle(Event::DeadlinePassed, at(now));
            for other in listed.split(' ').filter(|other| *other != name && !silent.contains(other))
            {
                let _ = machine.handle(response_from(other, no_group()), at(now));
            }
        }
        assert_eq!(machine.record().state, FormingState::Free, "{case}");
    }
}

#[test]
fn oldest_is_omitted_only_if_launched_together() {
    for (launch_window, is_bound) in [(None, false), (Some(1), false), (Some(2), true)] {
        let mut h2 = waiting_host("h2", 2, "h1 h2 h3", "h1");
        h2.options.launch_window = launch_window;
        let _ = h2.handle(Event::DeadlinePassed, at(20_499));
        let _ = h2.handle(response_from("h3", no_group()), at(20_500));
        let _ = h2.handle(Event::DeadlinePassed, at(22_000));
        assert_eq!(
            h2.record().bound_roster().is_some(),
            is_bound,
            "launched at most {launch_window:?} apart"
        );
    }
}

/// Offers h2 a roster of h1 to h3 that omits h4, and returns its response. `listed` is h2's own
/// inventory list.
fn response_to_partial_roster(
    expected: usize,
    listed: &str,
    peer_timeout: Option<Duration>,
) -> ResponseBody {
    let mut h2 = machine("h2", expected);
    h2.options.peer_timeout = peer_timeout;
    let _ = h2.handle(list(listed), at(0));
    let mut roster = roster(1, "h1 h2 h3");
    roster.without.insert(id("h4"), "it has not answered".into());
    let effects = h2.handle(request_from("h1", RequestBody::Agree(roster)), at(1));
    let body = effects.into_iter().find_map(|effect| match effect {
        Effect::Reply(response) => Some(response.body),
        _ => None,
    });
    body.expect("h2 should reply")
}

#[test]
fn recipient_validates_omitted_hosts() {
    assert!(matches!(
        response_to_partial_roster(3, "h1 h2 h3 h4", Some(SILENCE_TIMEOUT)),
        ResponseBody::Agreed { .. }
    ));
    for (case, expected, listed, peer_timeout, missing) in [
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
        let ResponseBody::Refused { why, .. } =
            response_to_partial_roster(expected, listed, peer_timeout)
        else {
            panic!("expected a refusal: {case}")
        };
        assert_eq!(why, Refusal::LeavesOut(vec![listing(missing)]), "{case}");
    }
}

#[test]
fn refused_omission_restarts_the_timeout() {
    let mut h1 = waiting_host("h1", 3, "h1 h2 h3 h4", "h4");
    let _ = h1.handle(Event::DeadlinePassed, at(20_000));
    let offered = h1.record().bound_roster().expect("h1 should propose").clone();
    let why = Refusal::LeavesOut(vec![listing("h4")]);
    let cluster = offered.cluster.clone();
    let _ = h1.handle(
        response_from("h2", ResponseBody::Refused { cluster: cluster.clone(), why }),
        at(20_001),
    );
    for other in ["h2", "h3"] {
        let _ = h1.handle(
            response_from(other, ResponseBody::Withdrawn { cluster: cluster.clone() }),
            at(20_002),
        );
    }
    for (now, is_bound) in [(21_000, false), (39_999, false), (40_600, true)] {
        let _ = h1.handle(Event::DeadlinePassed, at(now));
        for other in ["h2", "h3"] {
            let _ = h1.handle(
                response_from(other, ResponseBody::NoGroup { round: 1, agreed: None }),
                at(now),
            );
        }
        assert_eq!(h1.record().bound_roster().is_some(), is_bound, "at {now}");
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
    let roster = h1.record().bound_roster().expect("h1 should propose");
    let members: Vec<&str> =
        roster.members.iter().map(|member| member.identity.host.as_str()).collect();
    assert_eq!(members, ["h1", "h2", "h5"], "h3 should be omitted although it answered once");
}
