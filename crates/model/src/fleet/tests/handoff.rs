//! A slot is granted in the entry that frees it.

use std::time::Duration;

use super::*;
use crate::{
    Timestamp, planner,
    policy::{Gate, GatePoint},
};

/// `h1` is changing while three hosts wait. Returns its final report, as rewritten by the leader.
fn changing(level: u32, wave: &[u32]) -> (Fixture, Act) {
    let mut fixture = Fixture::serving(4);
    fixture.apply(Act::RaiseLevel { level });
    fixture.push_and_stage("b");
    fixture.start_wave(wave);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let mut sightings = planner::Sightings::new(Duration::from_secs(5), Timestamp(0));
    (1..=4).for_each(|host| sightings.hear(&h(host), Timestamp(0)));
    let mut act =
        Act::Report { host: h(1), service: web(), report: Report::Changed { fence: fixture.fence(1) } };
    planner::plan(&fixture.fleet, &sightings, Timestamp(0)).successors.add_to(&mut act);
    (fixture, act)
}

fn holders_after(mut fixture: Fixture, act: Act) -> Vec<u32> {
    assert_eq!(fixture.apply(act), Reply::Done);
    (1..=4).filter(|host| fixture.host_service(*host).change.is_some()).collect()
}

#[test]
fn slot_is_handed_off_from_level_2() {
    for (level, holders) in [(1, vec![]), (2, vec![2])] {
        let (fixture, act) = changing(level, &[1, 2, 3, 4]);
        assert_eq!(holders_after(fixture, act), holders);
    }
}

#[test]
fn handoff_respects_changes_since_the_plan() {
    let ask = |request| Act::Ask { service: web(), by: by("because"), request };
    for (meanwhile, holders) in [
        (ask(Request::Pause), vec![]),
        (Act::Silent { host: h(2) }, vec![]),
        (ask(Request::Exclude { host: h(2) }), vec![3]),
    ] {
        let (mut fixture, act) = changing(2, &[1, 2, 3, 4]);
        fixture.apply(meanwhile.clone());
        assert_eq!(holders_after(fixture, act), holders, "{meanwhile:?}");
    }
}

#[test]
fn host_does_not_choose_its_successor() {
    let (fixture, act) = changing(2, &[1, 2, 3, 4]);
    let command = Command { proposer: "h1/x".into(), sequence: 1, at: WallTime(0), act };
    assert_step_refused(&fixture.fleet.check_proposer(&command), "not now");
}

#[test]
fn canary_starts_next_wave_unless_plan_is_stale() {
    let ask = |request| Some(Act::Ask { service: web(), by: by("because"), request });
    let set = |policy| ask(Request::SetPolicy { policy });
    for (meanwhile, waves) in [
        (None, 2),
        (ask(Request::Pause), 1),
        (Some(Act::Silent { host: h(4) }), 1),
        (set(Policy { wave_soak: Duration::from_secs(1), ..policy(1) }), 1),
        (set(Policy { wave: 2.try_into().ok(), ..policy(1) }), 1),
        (ask(Request::Exclude { host: h(3) }), 1),
    ] {
        let (mut fixture, act) = changing(2, &[1]);
        if let Some(other) = meanwhile.clone() {
            fixture.apply(other);
        }
        assert_eq!(fixture.apply(act), Reply::Done);
        assert_eq!(fixture.service().active().unwrap().waves, waves, "{meanwhile:?}");
        assert_eq!(fixture.host_service(2).change.is_some(), waves == 2, "{meanwhile:?}");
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
    let gates = Act::Ask { service: web(), by: by("because"), request };
    for (wave, meanwhile) in [(&[1][..], gates), (&[1, 2], Act::Freeze { by: by("because") })] {
        let (mut fixture, act) = changing(3, wave);
        assert!(matches!(act, Act::Report { report: Report::HandedOff { .. }, .. }));
        assert_eq!(fixture.apply(meanwhile), Reply::Done);
        assert!(holders_after(fixture, act).is_empty());
    }
}
