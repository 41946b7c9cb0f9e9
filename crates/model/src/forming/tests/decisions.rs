//! A host's transitions, from the first inventory list to membership.

use super::*;

const AGREED: fn(&Roster) -> Said = |roster| Said::Agreed { cluster: roster.cluster.clone() };
const WITHDRAWN: fn(&Roster) -> Said = |roster| Said::Withdrawn { cluster: roster.cluster.clone() };

#[test]
fn single_host_forms_once_listed() {
    let mut h1 = former("h1", 1);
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
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former("h1", 3);
    assert_effects(&mut h1, 0, list("h1 h2"), "ask(h2 group?)");
    assert_effects(&mut h1, 1, list("h3"), "ask(h2 group?) ask(h3 group?)");
    assert_effects(&mut h1, 2, response_from("h2", no_group()), "");
    assert_effects(
        &mut h1,
        3,
        response_from("h3", no_group()),
        "persist(agreed 1) ask(h2 agree?) ask(h3 agree?)",
    );
    assert_effects(&mut h1, 4, response_from("h2", AGREED(&all)), "");
    assert_effects(&mut h1, 103, Event::DeadlinePassed, "ask(h3 agree?)");
    assert_effects(&mut h1, 104, response_from("h3", AGREED(&all)), "persist(initialising 1) initialise(1)");
}

#[test]
fn younger_host_waits_before_proposing() {
    let mut h3 = former("h3", 3);
    let _ = h3.handle(list("h1 h2 h3"), at(0));
    let _ = h3.handle(response_from("h1", no_group()), at(1));
    assert_effects(&mut h3, 2, response_from("h2", Said::NoGroup { round: 4, agreed: None }), "");
    assert_effects(&mut h3, 2001, Event::DeadlinePassed, "ask(h1 group?) ask(h2 group?)");
    assert_effects(&mut h3, 2002, Event::DeadlinePassed, "persist(agreed 5) ask(h1 agree?) ask(h2 agree?)");
}

/// The recipients of the requests in `effects`.
fn recipients(effects: &[Effect]) -> Vec<&str> {
    let mut recipients = Vec::new();
    for effect in effects {
        if let Effect::Ask { to, .. } = effect {
            recipients.push(to.as_str());
        }
    }
    recipients
}

#[test]
fn only_the_oldest_host_polls_all_peers() {
    let names: Vec<String> = (1..=30).map(|number| format!("h{number}")).collect();
    let all = names.join(" ");
    let mut h1 = former("h1", 30);
    assert_eq!(recipients(&h1.handle(list(&all), at(0))).len(), 29);
    let mut h30 = former("h30", 30);
    assert_eq!(recipients(&h30.handle(list(&all), at(0))), ["h1", "h2", "h3"]);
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
    let mut h3 = former("h3", 30);
    let _ = h3.handle(list(&names.join(" ")), at(0));
    for older in ["h1", "h2", "h4"] {
        let _ = h3.handle(response_from(older, no_group()), at(1));
    }
    assert!(recipients(&h3.handle(Event::DeadlinePassed, at(79_999))).len() < 5);
    assert!(recipients(&h3.handle(Event::DeadlinePassed, at(80_099))).len() > 25);
}

#[test]
fn younger_voter_initialises_when_head_start_is_over() {
    let all = roster(1, "h1 h2 h3");
    let mut h2 = former_with("h2", 3, standing(1, FormingState::Agreed(all.clone())));
    assert_effects(&mut h2, 0, Event::DeadlinePassed, "ask(h1 agree?) ask(h3 agree?)");
    let _ = h2.handle(response_from("h1", AGREED(&all)), at(1));
    assert_effects(&mut h2, 2, response_from("h3", AGREED(&all)), "");
    assert_eq!(h2.deadline(), Some(at(100)));
    assert_effects(&mut h2, 1001, Event::DeadlinePassed, "");
    assert_eq!(h2.deadline(), Some(at(1002)));
    assert_effects(&mut h2, 1002, Event::DeadlinePassed, "persist(initialising 1) initialise(1)");
}

#[test]
fn non_voter_waits_then_joins() {
    let both = roster(1, "h1 h2");
    let group = Said::Group { cluster: both.cluster.clone() };
    let mut h2 = former_with("h2", 2, standing(1, FormingState::Agreed(both.clone())));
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
    let mut h2 = former("h2", 5);
    let _ = h2.handle(list("h1 h2"), at(0));
    let group = Said::Group { cluster: cluster("c9") };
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
    let all = roster(1, "h1 h2 h3");
    let table = [
        (FormingState::Agreed(all.clone()), "ask(h2 agree?) ask(h3 agree?)"),
        (FormingState::Withdrawn(all.clone()), "ask(h2 withdraw?) ask(h3 withdraw?)"),
        (FormingState::Initialising(all.clone()), "initialise(1)"),
        (FormingState::Member { cluster: all.cluster.clone() }, ""),
    ];
    for (stored, effects) in table {
        let mut h1 = former_with("h1", 3, standing(1, stored));
        assert_effects(&mut h1, 0, Event::DeadlinePassed, effects);
    }
}

#[test]
fn failed_initialisation_is_retried() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Initialising(all.clone())));
    let failed = || Event::InitialiseFailed { problem: "disk is full".into() };
    assert_effects(&mut h1, 0, Event::DeadlinePassed, "initialise(1)");
    assert_effects(&mut h1, 50, failed(), "");
    assert_eq!(h1.holds()[0].to_string(), format!("starting cluster {}: disk is full", all.cluster));
    assert_eq!(h1.deadline(), Some(at(150)));
    assert_effects(&mut h1, 150, Event::DeadlinePassed, "initialise(1)");
    assert_effects(&mut former("h1", 3), 0, failed(), "refuse(this host was not initialising a cluster)");
}

#[test]
fn next_roster_includes_the_omitted_host() {
    let two = roster(1, "h1 h2");
    let mut h1 = former_with("h1", 2, standing(1, FormingState::Agreed(two.clone())));
    let why = Refusal::LeavesOut(vec![listing("h3")]);
    let refused = Said::Refused { cluster: two.cluster.clone(), why };
    let ask = "persist(withdrawn 1) ask(h2 withdraw?) ask(h3 group?)";
    assert_effects(&mut h1, 0, response_from("h2", refused), ask);
    assert_effects(&mut h1, 1, response_from("h2", WITHDRAWN(&two)), "persist(free)");
    assert_effects(&mut h1, 101, Event::DeadlinePassed, "ask(h2 group?) ask(h3 group?)");
    let _ = h1.handle(response_from("h2", Said::NoGroup { round: 1, agreed: None }), at(102));
    let proposed = "persist(agreed 2) ask(h2 agree?) ask(h3 agree?)";
    assert_effects(&mut h1, 103, response_from("h3", no_group()), proposed);
}

#[test]
fn agreement_ends_when_all_live_hosts_withdraw() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Withdrawn(all.clone())));
    let _ = h1.handle(response_from("h2", WITHDRAWN(&all)), at(0));
    assert_eq!(h1.record().standing, FormingState::Withdrawn(all.clone()));
    assert_effects(
        &mut h1,
        1,
        response_from("h3", WITHDRAWN(&all)),
        "persist(free) ask(h2 group?) ask(h3 group?)",
    );
}

#[test]
fn withdrawal_counts_only_if_peer_knows_all_departures() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Withdrawn(all.clone())));
    // h2 withdraws both before and after h1 learns that h3 is gone. Neither counts until h2 also knows.
    let _ = h1.handle(response_from("h2", WITHDRAWN(&all)), at(0));
    let _ = h1.handle(list("h1 h2 -h3"), at(1));
    let _ = h1.handle(response_from("h2", WITHDRAWN(&all)), at(2));
    assert_eq!(h1.record().standing, FormingState::Withdrawn(all.clone()));
    let answer = Answer { from: identity("h2"), gone: terminated("h3"), said: WITHDRAWN(&all) };
    let _ = h1.handle(Event::Answered { to: id("h2"), answer }, at(3));
    assert_eq!(h1.record().standing, FormingState::Free);
}

#[test]
fn termination_withdraws_the_roster() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 2, standing(1, FormingState::Agreed(all)));
    assert_effects(&mut h1, 0, list("-h3"), "persist(withdrawn 1) ask(h2 withdraw?)");
    let gone = h1.handle(response_from("h3", no_group()), at(1));
    assert_eq!(summarize(&gone), "refuse(h3 is ignored: the inventory reports it terminated)");
}

#[test]
fn existing_cluster_replaces_a_pending_roster() {
    let all = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(1, FormingState::Agreed(all.clone())));
    let other = Said::Group { cluster: cluster("c9") };
    let ask = "persist(withdrawn 1) ask(h2 withdraw?) ask(h3 withdraw?)";
    assert_effects(&mut h1, 0, response_from("h2", other), ask);
    let joins = "persist(free) ask(h2 group?) ask(h3 group?) join(c9)";
    assert_effects(&mut h1, 1, response_from("h3", WITHDRAWN(&all)), joins);
}

#[test]
fn late_and_foreign_answers_change_nothing() {
    let all = roster(2, "h1 h2 h3");
    let other = roster(1, "h1 h2 h3");
    let mut h1 = former_with("h1", 3, standing(2, FormingState::Agreed(all.clone())));
    let _ = h1.handle(Event::DeadlinePassed, at(0));
    let refused = Said::Refused { cluster: other.cluster.clone(), why: Refusal::Outdated { round: 1 } };
    for said in [no_group(), AGREED(&other), refused, WITHDRAWN(&other), WITHDRAWN(&all)] {
        for host in ["h2", "h3"] {
            assert_effects(&mut h1, 1, response_from(host, said.clone()), "");
        }
    }
    assert!(h1.heard.is_empty(), "{:?}", h1.heard);
}

#[test]
fn initialised_event_for_another_cluster_is_refused() {
    let all = roster(1, "h1 h2 h3");
    let mine = all.cluster.clone();
    let other = cluster("c9");
    let refused = format!("refuse(this host has not started cluster {other})");
    for record in [
        standing(1, FormingState::Initialising(all.clone())),
        standing(1, FormingState::Member { cluster: mine.clone() }),
        standing(1, FormingState::Agreed(all)),
    ] {
        let began = !matches!(record.standing, FormingState::Agreed(_));
        let mut h1 = former_with("h1", 3, record);
        let effects = summarize(&h1.handle(Event::Initialised { cluster: other.clone() }, at(1)));
        assert!(effects.starts_with(&refused), "{effects}");
        let again = summarize(&h1.handle(Event::Initialised { cluster: mine.clone() }, at(2)));
        assert_eq!(again.contains("refuse("), !began, "{again}");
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
    let mut h3 = former("h3", 3);
    let _ = h3.handle(list("h1 h2 h3"), at(0));
    let response = response_from("h2", Said::Group { cluster: cluster("c1") });
    let effects = summarize(&h3.handle(response, at(1)));
    assert!(effects.contains("join(c1)"), "{effects}");
    let contact = |name: &str| Event::Contacted { cluster: cluster(name), from: id("h1") };
    let effects = summarize(&h3.handle(contact("c9"), at(2)));
    assert!(effects.starts_with("refuse(this host has not started cluster c9)"), "{effects}");
    assert_eq!(h3.cluster(), None);
    let _ = h3.handle(contact("c1"), at(3));
    assert_eq!(h3.cluster(), Some(&cluster("c1")));
}
