//! Large fleets: the number of requests, and forming when some hosts never start.

use super::*;

/// The network latency and the clock tick, in milliseconds.
const STEP: u64 = 10;

/// The cost of forming a cluster.
#[derive(Debug)]
struct FormingCost {
    millis: u64,
    requests: usize,
}

/// Forms a cluster of hosts that all list each other. All start at once, except the `absent` ones.
fn form(hosts: u8, absent: &[u8]) -> Option<FormingCost> {
    let names: Vec<String> = (1..=hosts).map(|number| format!("h{number}")).collect();
    let expected = usize::from(hosts) / 2 + 1;
    let mut machines: Vec<FormingMachine> =
        names.iter().map(|name| machine(name, expected)).collect();
    let present: Vec<usize> =
        (0..usize::from(hosts)).filter(|host| !absent.contains(&host_number(*host))).collect();
    let mut queue: Vec<(usize, Event, Option<usize>)> =
        present.iter().map(|host| (*host, list(&names.join(" ")), None)).collect();
    let mut requests = 0;
    for step in 0..12_000 {
        let now = step * STEP;
        for host in &present {
            if machines[*host].deadline().is_some_and(|due| due <= at(now)) {
                queue.push((*host, Event::DeadlinePassed, None));
            }
        }
        for (host, event, requester) in std::mem::take(&mut queue) {
            for effect in machines[host].handle(event, at(now)) {
                let responder = id(&names[host]);
                match effect {
                    Effect::Send { to, request, .. } => {
                        requests += 1;
                        let to = usize::from(number(to.as_str())) - 1;
                        if present.contains(&to) {
                            queue.push((to, Event::Request(request), Some(host)));
                        }
                    }
                    Effect::Reply(response) => {
                        queue.push((
                            requester.unwrap(),
                            Event::Response { to: responder, response },
                            None,
                        ));
                    }
                    Effect::Initialise(Roster { cluster, .. }) => {
                        queue.push((host, Event::Initialised { cluster }, None));
                    }
                    Effect::Join { cluster, .. } => {
                        queue.push((host, Event::Joined { cluster }, None));
                    }
                    Effect::Persist(_) | Effect::Refuse(_) => {}
                }
            }
        }
        let first = machines[present[0]].cluster();
        if first.is_some() && present.iter().all(|host| machines[*host].cluster() == first) {
            return Some(FormingCost { millis: now, requests });
        }
    }
    None
}

fn host_number(host: usize) -> u8 {
    u8::try_from(host + 1).unwrap()
}

#[test]
fn large_fleet_forms_with_few_requests_per_host() {
    let cost = form(200, &[]).expect("200 hosts should form a cluster");
    assert!(cost.requests < 200 * 20 && cost.millis < 15_000, "{cost:?}");
}

#[test]
fn absent_hosts_are_omitted_except_the_oldest() {
    for absent in [&[2][..], &[60], &[2, 3, 4, 60]] {
        let cost =
            form(60, absent).unwrap_or_else(|| panic!("59 hosts do not form without {absent:?}"));
        assert!(cost.millis < 60_000, "without {absent:?}: {cost:?}");
    }
    assert!(form(5, &[3]).is_some());
    assert!(form(5, &[1]).is_none(), "the absent oldest host may have a cluster");
    assert!(form(5, &[3, 4, 5]).is_none(), "too few hosts are present");
}

#[test]
fn agree_requests_share_one_roster_allocation() {
    let mut h1 =
        machine_with("h1", 3, stored_state(1, FormingState::Agreed(roster(1, "h1 h2 h3"))));
    let own_members =
        h1.record().bound_roster().expect("h1 should be bound to a roster").members.clone();
    let effects = h1.handle(Event::DeadlinePassed, at(0));
    let sent = effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            request: RequestMessage { question: RequestBody::Agree(roster), .. },
            ..
        } => Some(&roster.members),
        _ => None,
    });
    assert_eq!(sent.filter(|members| Arc::ptr_eq(members, &own_members)).count(), 2);
}
