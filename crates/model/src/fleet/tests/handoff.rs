//! Handoffs: the log entry that frees a host's slot also grants it to the next host.

use std::time::Duration;

use super::*;
use crate::{
    Timestamp, planner,
    policy::{Gate, GatePoint},
};

/// `h1` is changing while three hosts wait. Also returns `h1`'s final report, to which the leader
/// has added the hosts that come next.
fn changing(level: u32, wave: &[u32]) -> (Fixture, Mutation) {
    let mut fixture = Fixture::serving(4);
    fixture.apply(Mutation::RaiseLevel { level });
    fixture.push_and_stage("b");
    fixture.start_wave(wave);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let mut sightings = planner::Sightings::new(Duration::from_secs(5), Timestamp(0));
    (1..=4).for_each(|host| sightings.record_report(&h(host), Timestamp(0)));
    let mut mutation = Mutation::Report {
        host: h(1),
        service: web(),
        report: Report::Changed { fence: fixture.fence(1) },
    };
    planner::plan(&fixture.fleet, &sightings, Timestamp(0)).successors.add_to(&mut mutation);
    (fixture, mutation)
}

fn slot_holders_after(mut fixture: Fixture, mutation: Mutation) -> Vec<u32> {
    assert_eq!(fixture.apply(mutation), Reply::Done);
    (1..=4).filter(|host| fixture.host_service(*host).change.is_some()).collect()
}

#[test]
fn slot_is_handed_off_from_level_2() {
    for (level, holders) in [(1, vec![]), (2, vec![2])] {
        let (fixture, mutation) = changing(level, &[1, 2, 3, 4]);
        assert_eq!(slot_holders_after(fixture, mutation), holders);
    }
}

#[test]
fn handoff_respects_changes_since_the_plan() {
    let web_request = |request| Mutation::Request { service: web(), by: by("because"), request };
    for (intervening, holders) in [
        (web_request(Request::Pause), vec![]),
        (Mutation::MarkSilent { host: h(2) }, vec![]),
        (web_request(Request::Exclude { host: h(2) }), vec![3]),
    ] {
        let (mut fixture, mutation) = changing(2, &[1, 2, 3, 4]);
        fixture.apply(intervening.clone());
        assert_eq!(slot_holders_after(fixture, mutation), holders, "{intervening:?}");
    }
}

#[test]
fn host_does_not_choose_its_successor() {
    let (fixture, mutation) = changing(2, &[1, 2, 3, 4]);
    let command = Command { proposer: "h1/x".into(), sequence: 1, at: WallTime(0), mutation };
    assert_step_refused(&fixture.fleet.check_proposer(&command), "not now");
}

#[test]
fn canary_starts_next_wave_unless_plan_is_stale() {
    let web_request =
        |request| Some(Mutation::Request { service: web(), by: by("because"), request });
    let set = |policy| web_request(Request::SetPolicy { policy });
    for (intervening, waves) in [
        (None, 2),
        (web_request(Request::Pause), 1),
        (Some(Mutation::MarkSilent { host: h(4) }), 1),
        (set(Policy { wave_soak: Duration::from_secs(1), ..policy(1) }), 1),
        (set(Policy { wave: 2.try_into().ok(), ..policy(1) }), 1),
        (web_request(Request::Exclude { host: h(3) }), 1),
    ] {
        let (mut fixture, mutation) = changing(2, &[1]);
        if let Some(other) = intervening.clone() {
            fixture.apply(other);
        }
        assert_eq!(fixture.apply(mutation), Reply::Done);
        assert_eq!(fixture.service().active().unwrap().waves, waves, "{intervening:?}");
        assert_eq!(fixture.host_service(2).change.is_some(), waves == 2, "{intervening:?}");
    }
}

#[test]
fn newer_gate_or_freeze_stops_a_handoff() {
    let gate = Gate {
        name: "hours".into(),
        at: GatePoint::Wave,
        window: Some(Default::default()),
        ..Gate::default()
    };
    let request = Request::SetPolicy { policy: Policy { gates: vec![gate], ..Policy::default() } };
    let gates = Mutation::Request { service: web(), by: by("because"), request };
    for (wave, intervening) in
        [(&[1][..], gates), (&[1, 2], Mutation::Freeze { by: by("because") })]
    {
        let (mut fixture, mutation) = changing(3, wave);
        assert!(matches!(mutation, Mutation::Report { report: Report::HandedOff { .. }, .. }));
        assert_eq!(fixture.apply(intervening), Reply::Done);
        assert!(slot_holders_after(fixture, mutation).is_empty());
    }
}
