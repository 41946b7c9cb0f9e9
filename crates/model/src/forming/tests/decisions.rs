//! A host's transitions, from the first inventory list to membership.

use super::*;

const AGREED: fn(&Roster) -> ResponseBody =
    |roster| ResponseBody::Agreed { cluster: roster.cluster.clone() };
const WITHDRAWN: fn(&Roster) -> ResponseBody =
    |roster| ResponseBody::Withdrawn { cluster: roster.cluster.clone() };

#[test]
fn single_host_forms_once_listed() {
    let mut h1 = machine("h1", 1);
    assert_effects(&mut h1, 0, Event::DeadlinePassed, "");
    assert_effects(&mut h1, 1, list(""), "");
    assert_effects(&mut h1, 2, list("h1"), "persist(initialising 1) initialise(1)");
    assert_eq!(h1.deadline(), None);
    let cluster = h1.cluster().unwrap().clone();
    assert_eq!(cluster.as_str(), "c1-00000000-0000-0000-0000-000000000001");
    let member = format!("persist(member {cluster})");
    assert_effects(&mut h1, 3, Event::Initialised { cluster }, &member);
    assert_eq!((h1.deadline(), h1.holds()), (None, Vec::new()));
}

#[test]
fn oldest_host_proposes_then_initialises() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 = machine("h1", 3);
    assert_effects(&mut h1, 0, list("h1 h2"), "ask(h2 group?)");
    assert_effects(&mut h1, 1, list("h3"), "ask(h2 group?) ask(h3 group?)");
    assert_effects(&mut h1, 2, response_from("h2", no_group()), "");
    assert_effects(
        &mut h1,
        3,
        response_from("h3", no_group()),
        "persist(agreed 1) ask(h2 agree?) ask(h3 agree?)",
    );
    assert_effects(&mut h1, 4, response_from("h2", AGREED(&full_roster)), "");
    assert_effects(&mut h1, 103, Event::DeadlinePassed, "ask(h3 agree?)");
    assert_effects(
        &mut h1,
        104,
        response_from("h3", AGREED(&full_roster)),
        "persist(initialising 1) initialise(1)",
    );
}

#[test]
fn younger_host_waits_before_proposing() {
    let mut h3 = machine("h3", 3);
    let _ = h3.handle(list("h1 h2 h3"), at(0));
    let _ = h3.handle(response_from("h1", no_group()), at(1));
    assert_effects(
        &mut h3,
        2,
        response_from("h2", ResponseBody::NoGroup { round: 4, agreed: None }),
        "",
    );
    assert_effects(&mut h3, 2001, Event::DeadlinePassed, "ask(h1 group?) ask(h2 group?)");
    assert_effects(
        &mut h3,
        2002,
        Event::DeadlinePassed,
        "persist(agreed 5) ask(h1 agree?) ask(h2 agree?)",
    );
}

/// The recipients of the requests in `effects`.
fn recipients(effects: &[Effect]) -> Vec<&str> {
    let mut recipients = Vec::new();
    for effect in effects {
        if let Effect::Send { to, .. } = effect {
            recipients.push(to.as_str());
        }
    }
    recipients
}

#[test]
fn only_the_oldest_host_polls_all_peers() {
    let names: Vec<String> = (1..=30).map(|number| format!("h{number}")).collect();
    let all_names = names.join(" ");
    let mut h1 = machine("h1", 30);
    assert_eq!(recipients(&h1.handle(list(&all_names), at(0))).len(), 29);
    let mut h30 = machine("h30", 30);
    assert_eq!(recipients(&h30.handle(list(&all_names), at(0))), ["h1", "h2", "h3"]);
    let _ = h30.handle(response_from("h1", no_group()), at(1));
    let _ = h30.handle(response_from("h3", no_group()), at(1));
    // h2 does not respond, so h4 is polled as well.
    assert_eq!(recipients(&h30.handle(Event::DeadlinePassed, at(100))), ["h2", "h4"]);
    let _ = h30.handle(response_from("h4", no_group()), at(101));
    assert_eq!(recipients(&h30.handle(Event::DeadlinePassed, at(200))), ["h2"]);
}

#[test]
fn younger_host_polls_all_peers_after_a_delay() {
    let names: Vec<String> = (1..=30).map(|number| format!("h{number}")).collect();
    let mut h3 = machine("h3", 30);
    let _ = h3.handle(list(&names.join(" ")), at(0));
    for older in ["h1", "h2", "h4"] {
        let _ = h3.handle(response_from(older, no_group()), at(1));
    }
    assert!(recipients(&h3.handle(Event::DeadlinePassed, at(79_999))).len() < 5);
    assert!(recipients(&h3.handle(Event::DeadlinePassed, at(80_099))).len() > 25);
}

#[test]
fn younger_voter_initialises_when_head_start_is_over() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h2 = machine_with("h2", 3, stored_state(1, FormingState::Agreed(full_roster.clone())));
    assert_effects(&mut h2, 0, Event::DeadlinePassed, "ask(h1 agree?) ask(h3 agree?)");
    let _ = h2.handle(response_from("h1", AGREED(&full_roster)), at(1));
    assert_effects(&mut h2, 2, response_from("h3", AGREED(&full_roster)), "");
    assert_eq!(h2.deadline(), Some(at(100)));
    assert_effects(&mut h2, 1001, Event::DeadlinePassed, "");
    assert_eq!(h2.deadline(), Some(at(1002)));
    assert_effects(&mut h2, 1002, Event::DeadlinePassed, "persist(initialising 1) initialise(1)");
}

#[test]
fn non_voter_waits_then_joins() {
    let both = roster(1, "h1 h2");
    let group = ResponseBody::Group { cluster: both.cluster.clone() };
    let mut h2 = machine_with("h2", 2, stored_state(1, FormingState::Agreed(both.clone())));
    assert_effects(&mut h2, 0, response_from("h1", AGREED(&both)), "ask(h1 agree?)");
    assert_effects(&mut h2, 5000, Event::DeadlinePassed, "ask(h1 agree?)");
    let join = format!("ask(h1 agree?) join({})", both.cluster);
    assert_effects(&mut h2, 5001, response_from("h1", group), &join);
    assert_effects(&mut h2, 5101, Event::DeadlinePassed, &join);
    let member = format!("persist(member {})", both.cluster);
    assert_effects(&mut h2, 5102, Event::Joined { cluster: both.cluster }, &member);
}

#[test]
fn free_host_joins_an_existing_cluster() {
    let mut h2 = machine("h2", 5);
    let _ = h2.handle(list("h1 h2"), at(0));
    let group = ResponseBody::Group { cluster: cluster("c9") };
    assert_effects(&mut h2, 1, response_from("h1", group), "ask(h1 group?) join(c9)");
    assert_effects(
        &mut h2,
        2,
        Event::Joined { cluster: cluster("c8") },
        "refuse(this host has not started cluster c8)",
    );
    assert_effects(&mut h2, 3, Event::Joined { cluster: cluster("c9") }, "persist(member c9)");
    assert_effects(&mut h2, 4, list("h1 -h2"), "");
}

#[test]
fn restart_resumes_from_the_stored_state() {
    let full_roster = roster(1, "h1 h2 h3");
    let table = [
        (FormingState::Agreed(full_roster.clone()), "ask(h2 agree?) ask(h3 agree?)"),
        (FormingState::Withdrawn(full_roster.clone()), "ask(h2 withdraw?) ask(h3 withdraw?)"),
        (FormingState::Initialising(full_roster.clone()), "initialise(1)"),
        (FormingState::Member { cluster: full_roster.cluster.clone() }, ""),
    ];
    for (stored, effects) in table {
        let mut h1 = machine_with("h1", 3, stored_state(1, stored));
        assert_effects(&mut h1, 0, Event::DeadlinePassed, effects);
    }
}

#[test]
fn failed_initialisation_is_retried() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Initialising(full_roster.clone())));
    let failed = || Event::InitialiseFailed { problem: "disk is full".into() };
    assert_effects(&mut h1, 0, Event::DeadlinePassed, "initialise(1)");
    assert_effects(&mut h1, 50, failed(), "");
    assert_eq!(
        h1.holds()[0].to_string(),
        format!("starting cluster {}: disk is full", full_roster.cluster)
    );
    assert_eq!(h1.deadline(), Some(at(150)));
    assert_effects(&mut h1, 150, Event::DeadlinePassed, "initialise(1)");
    assert_effects(
        &mut machine("h1", 3),
        0,
        failed(),
        "refuse(this host was not initialising a cluster)",
    );
}

#[test]
fn next_roster_includes_the_omitted_host() {
    let partial_roster = roster(1, "h1 h2");
    let mut h1 =
        machine_with("h1", 2, stored_state(1, FormingState::Agreed(partial_roster.clone())));
    let why = Refusal::LeavesOut(vec![listing("h3")]);
    let refused = ResponseBody::Refused { cluster: partial_roster.cluster.clone(), why };
    let expected = "persist(withdrawn 1) ask(h2 withdraw?) ask(h3 group?)";
    assert_effects(&mut h1, 0, response_from("h2", refused), expected);
    assert_effects(&mut h1, 1, response_from("h2", WITHDRAWN(&partial_roster)), "persist(free)");
    assert_effects(&mut h1, 101, Event::DeadlinePassed, "ask(h2 group?) ask(h3 group?)");
    let _ =
        h1.handle(response_from("h2", ResponseBody::NoGroup { round: 1, agreed: None }), at(102));
    let proposed = "persist(agreed 2) ask(h2 agree?) ask(h3 agree?)";
    assert_effects(&mut h1, 103, response_from("h3", no_group()), proposed);
}

#[test]
fn agreement_ends_when_all_live_hosts_withdraw() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Withdrawn(full_roster.clone())));
    let _ = h1.handle(response_from("h2", WITHDRAWN(&full_roster)), at(0));
    assert_eq!(h1.record().state, FormingState::Withdrawn(full_roster.clone()));
    assert_effects(
        &mut h1,
        1,
        response_from("h3", WITHDRAWN(&full_roster)),
        "persist(free) ask(h2 group?) ask(h3 group?)",
    );
}

#[test]
fn withdrawal_counts_only_if_peer_knows_all_departures() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Withdrawn(full_roster.clone())));
    // h2 withdraws both before and after h1 learns that h3 is terminated. Neither withdrawal
    // counts, because h2's responses do not show that it knows of the termination.
    let _ = h1.handle(response_from("h2", WITHDRAWN(&full_roster)), at(0));
    let _ = h1.handle(list("h1 h2 -h3"), at(1));
    let _ = h1.handle(response_from("h2", WITHDRAWN(&full_roster)), at(2));
    assert_eq!(h1.record().state, FormingState::Withdrawn(full_roster.clone()));
    let response = ResponseMessage {
        from: identity("h2"),
        gone: terminated("h3"),
        body: WITHDRAWN(&full_roster),
    };
    let _ = h1.handle(Event::Response { to: id("h2"), response }, at(3));
    assert_eq!(h1.record().state, FormingState::Free);
}

#[test]
fn termination_withdraws_the_roster() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 = machine_with("h1", 2, stored_state(1, FormingState::Agreed(full_roster)));
    assert_effects(&mut h1, 0, list("-h3"), "persist(withdrawn 1) ask(h2 withdraw?)");
    let effects = h1.handle(response_from("h3", no_group()), at(1));
    assert_eq!(summarize(&effects), "refuse(h3 is ignored: the inventory reports it terminated)");
}

#[test]
fn existing_cluster_replaces_a_pending_roster() {
    let full_roster = roster(1, "h1 h2 h3");
    let mut h1 = machine_with("h1", 3, stored_state(1, FormingState::Agreed(full_roster.clone())));
    let other = ResponseBody::Group { cluster: cluster("c9") };
    let expected = "persist(withdrawn 1) ask(h2 withdraw?) ask(h3 withdraw?)";
    assert_effects(&mut h1, 0, response_from("h2", other), expected);
    let joins = "persist(free) ask(h2 group?) ask(h3 group?) join(c9)";
    assert_effects(&mut h1, 1, response_from("h3", WITHDRAWN(&full_roster)), joins);
}

#[test]
fn late_and_foreign_answers_change_nothing() {
    let full_roster = roster(2, "h1 h2 h3");
    let other = roster(1, "h1 h2 h3");
    let mut h1 = machine_with("h1", 3, stored_state(2, FormingState::Agreed(full_roster.clone())));
    let _ = h1.handle(Event::DeadlinePassed, at(0));
    let refused = ResponseBody::Refused {
        cluster: other.cluster.clone(),
        why: Refusal::Outdated { round: 1 },
    };
    for body in [no_group(), AGREED(&other), refused, WITHDRAWN(&other), WITHDRAWN(&full_roster)] {
        for host in ["h2", "h3"] {
            assert_effects(&mut h1, 1, response_from(host, body.clone()), "");
        }
    }
    assert!(h1.peer_states.is_empty(), "{:?}", h1.peer_states);
}

#[test]
fn initialised_event_for_another_cluster_is_refused() {
    let full_roster = roster(1, "h1 h2 h3");
    let own_cluster = full_roster.cluster.clone();
    let other = cluster("c9");
    let refused = format!("refuse(this host has not started cluster {other})");
    for record in [
        stored_state(1, FormingState::Initialising(full_roster.clone())),
        stored_state(1, FormingState::Member { cluster: own_cluster.clone() }),
        stored_state(1, FormingState::Agreed(full_roster)),
    ] {
        let has_started = !matches!(record.state, FormingState::Agreed(_));
        let mut h1 = machine_with("h1", 3, record);
        let effects = summarize(&h1.handle(Event::Initialised { cluster: other.clone() }, at(1)));
        assert!(effects.starts_with(&refused), "{effects}");
        let own_effects =
            summarize(&h1.handle(Event::Initialised { cluster: own_cluster.clone() }, at(2)));
        assert_eq!(own_effects.contains("refuse("), !has_started, "{own_effects}");
    }
}

#[test]
fn state_uuid_round_trips_through_json() {
    let text = serde_json::to_string(&identity("h7").state).unwrap();
    assert_eq!(text, r#""00000000-0000-0000-0000-000000000007""#);
    assert_eq!(serde_json::from_str::<StateUuid>(&text).unwrap(), identity("h7").state);
}

#[test]
fn joining_host_accepts_only_its_target_cluster() {
    let mut h3 = machine("h3", 3);
    let _ = h3.handle(list("h1 h2 h3"), at(0));
    let response = response_from("h2", ResponseBody::Group { cluster: cluster("c1") });
    let effects = summarize(&h3.handle(response, at(1)));
    assert!(effects.contains("join(c1)"), "{effects}");
    let raft_message = |name: &str| Event::RaftMessage { cluster: cluster(name), from: id("h1") };
    let effects = summarize(&h3.handle(raft_message("c9"), at(2)));
    assert!(effects.starts_with("refuse(this host has not started cluster c9)"), "{effects}");
    assert_eq!(h3.cluster(), None);
    let _ = h3.handle(raft_message("c1"), at(3));
    assert_eq!(h3.cluster(), Some(&cluster("c1")));
}
