//! Forming tests: table-driven for single hosts, and randomised with faults for whole fleets.

mod answers;
mod bootstrap;
mod decisions;
mod holds;
mod large_fleets;
mod random_faults;
mod rosters;
mod silent_hosts;
mod world;

use std::{collections::BTreeMap, num::NonZeroUsize, sync::Arc, time::Duration};

use super::*;
use crate::{ClusterId, HostId, Timestamp};

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const HEAD_START: Duration = Duration::from_millis(1000);
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn id(name: &str) -> HostId {
    name.parse().unwrap()
}

/// The number in a host's name, which determines its other properties: `h3` has state UUID 3, the
/// address 10.0.0.3:7000, and was launched third.
pub(super) fn number(name: &str) -> u8 {
    name.trim_start_matches('h').parse().unwrap()
}

pub(super) fn identity(name: &str) -> Identity {
    Identity { host: id(name), state: StateUuid(number(name).into()) }
}

pub(super) fn listing(name: &str) -> Listing {
    let address = ([10, 0, 0, number(name)], 7000).into();
    Listing {
        host: id(name),
        address,
        zone: None,
        launched: number(name).into(),
        terminated: false,
    }
}

/// Builds an inventory listing. In `"h1 h2 -h3"`, h1 and h2 are running and h3 is terminated.
pub(super) fn list(text: &str) -> Event {
    let parse_host = |word: &str| match word.strip_prefix('-') {
        Some(name) => Listing { terminated: true, ..listing(name) },
        None => listing(word),
    };
    Event::Listed(text.split_whitespace().map(parse_host).collect())
}

pub(super) fn roster(round: u64, names: &str) -> Roster {
    let hosts: Vec<_> = names.split_whitespace().map(|n| (listing(n), identity(n).state)).collect();
    let proposer = identity(names.split_whitespace().next().unwrap()).state;
    Roster::new(proposer, round, &hosts, BTreeMap::new()).unwrap()
}

pub(super) fn machine_with(name: &str, expected: usize, record: Record) -> FormingMachine {
    let expected = NonZeroUsize::new(expected).unwrap();
    let options = Options {
        expected,
        retry: RETRY_INTERVAL,
        head_start: HEAD_START,
        peer_timeout: Some(SILENCE_TIMEOUT),
        launch_window: None,
    };
    FormingMachine::new(identity(name), options, record, Timestamp(0))
}

pub(super) fn machine(name: &str, expected: usize) -> FormingMachine {
    machine_with(name, expected, Record::default())
}

pub(super) fn stored_state(round: u64, state: FormingState) -> Record {
    Record { round, state, ..Record::default() }
}

pub(super) fn at(millis: u64) -> Timestamp {
    Timestamp(millis)
}

pub(super) fn response_from(name: &str, body: ResponseBody) -> Event {
    Event::Response {
        to: id(name),
        response: ResponseMessage { from: identity(name), gone: BTreeMap::new(), body },
    }
}

pub(super) fn terminated(names: &str) -> BTreeMap<HostId, Gone> {
    names.split_whitespace().map(|name| (id(name), Gone::Terminated)).collect()
}

pub(super) fn no_group() -> ResponseBody {
    ResponseBody::NoGroup { round: 0, agreed: None }
}

pub(super) fn request_from(name: &str, request: RequestBody) -> Event {
    Event::Request(RequestMessage {
        from: identity(name),
        gone: BTreeMap::new(),
        question: request,
    })
}

pub(super) fn withdraw(roster: &Roster) -> RequestBody {
    RequestBody::Withdraw { cluster: roster.cluster.clone(), round: roster.round }
}

pub(super) fn cluster(name: &str) -> ClusterId {
    name.parse().unwrap()
}

/// Summarises effects, for example as `persist(agreed 1) reply(agreed) ask(h2 agree?)`.
pub(super) fn summarize(effects: &[Effect]) -> String {
    let summaries = effects.iter().map(|effect| match effect {
        Effect::Persist(record) => format!("persist({})", summarize_state(&record.state)),
        Effect::Reply(response) => format!("reply({})", summarize_response(&response.body)),
        Effect::Send { to, request, .. } => {
            format!("ask({to} {})", summarize_request(&request.question))
        }
        Effect::Initialise(roster) => format!("initialise({})", roster.round),
        Effect::Join { cluster, .. } => format!("join({cluster})"),
        Effect::Refuse(refused) => format!("refuse({refused})"),
    });
    summaries.collect::<Vec<_>>().join(" ")
}

fn summarize_state(state: &FormingState) -> String {
    match state {
        FormingState::Free => "free".into(),
        FormingState::Agreed(roster) => format!("agreed {}", roster.round),
        FormingState::Withdrawn(roster) => format!("withdrawn {}", roster.round),
        FormingState::Initialising(roster) => format!("initialising {}", roster.round),
        FormingState::Member { cluster } => format!("member {cluster}"),
    }
}

fn summarize_response(body: &ResponseBody) -> &'static str {
    match body {
        ResponseBody::NoGroup { .. } => "no group",
        ResponseBody::Group { .. } => "group",
        ResponseBody::Agreed { .. } => "agreed",
        ResponseBody::Refused { .. } => "refused",
        ResponseBody::Withdrawn { .. } => "withdrawn",
    }
}

fn summarize_request(request: &RequestBody) -> &'static str {
    match request {
        RequestBody::Group => "group?",
        RequestBody::Agree(_) => "agree?",
        RequestBody::Withdraw { .. } => "withdraw?",
    }
}

/// Handles one event, and asserts its effects.
#[track_caller]
pub(super) fn assert_effects(machine: &mut FormingMachine, now: u64, event: Event, effects: &str) {
    let case = format!("{event:?}");
    assert_eq!(
        summarize(&machine.handle(event, at(now))),
        effects,
        "after {case}\nin {:#?}",
        machine.record()
    );
}
