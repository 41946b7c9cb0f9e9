//! Tests of the leader's silence detection and timers.

use std::time::Duration;

use super::{
    harness::{Harness, SILENT_AFTER},
    script::release,
};
use crate::{
    HostId, RolloutId, ServiceName, Timestamp,
    fleet::{Halt, Mutation, PhaseKind, Reply, Request, Step, Timer},
    planner::{Hold, HoldReason, Sightings, TimedHold, plan},
};

fn at(secs: u64) -> Timestamp {
    Timestamp(1000 * secs)
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

fn harness() -> (Harness, HostId, ServiceName) {
    let host: HostId = "h1".parse().unwrap();
    let web: ServiceName = "web".parse().unwrap();
    let mut harness = Harness::new();
    harness.join(&host, std::slice::from_ref(&web), 80);
    (harness, host, web)
}

fn push_release(harness: &mut Harness, web: &ServiceName) -> RolloutId {
    match harness.submit(
        web,
        Request::Push {
            release: release("r1"),
            policy: None,
            provenance: Default::default(),
            options: Default::default(),
        },
    ) {
        Reply::Accepted(rollout) => rollout,
        reply => panic!("{reply:?}"),
    }
}

#[test]
fn silence_counts_from_the_last_report() {
    let (harness, host, _) = harness();
    let mut sightings = Sightings::new(SILENT_AFTER, at(100));
    sightings.observe(&harness.fleet, at(100));
    sightings.record_report(&host, at(105));
    assert!(sightings.has_reported(&host));
    for (now, silent) in [(105, false), (114, false), (115, true)] {
        assert_eq!(sightings.silent(&harness.fleet, at(now)).contains(&host), silent, "at {now}s");
    }
}

#[test]
fn silence_without_reports_counts_from_first_observation() {
    let (harness, host, _) = harness();
    let mut sightings = Sightings::new(SILENT_AFTER, at(100));
    assert!(sightings.silent(&harness.fleet, at(200)).is_empty(), "not observed yet");
    sightings.observe(&harness.fleet, at(200));
    assert!(!sightings.silent(&harness.fleet, at(209)).contains(&host));
    assert!(sightings.silent(&harness.fleet, at(210)).contains(&host));
}

#[test]
fn silences_include_their_duration() {
    let (harness, host, _) = harness();
    let mut sightings = Sightings::new(SILENT_AFTER, at(100));
    sightings.observe(&harness.fleet, at(100));
    sightings.record_report(&host, at(105));
    assert!(sightings.silences(at(114)).is_empty());
    assert_eq!(sightings.silences(at(115)), [(host.clone(), secs(10))].into());
    assert_eq!(sightings.silences(at(125)), [(host, secs(20))].into());
}

#[test]
fn new_leader_waits_one_interval_for_first_reports() {
    let (harness, host, _) = harness();
    let mut sightings = Sightings::new(SILENT_AFTER, at(100));
    sightings.observe(&harness.fleet, at(100));
    assert_eq!(sightings.first_report_wait([&host], at(103)), Some(secs(7)));
    assert_eq!(
        sightings.first_report_wait([&host], at(110)),
        None,
        "the host counts as silent by now"
    );
    sightings.record_report(&host, at(104));
    assert_eq!(sightings.first_report_wait([&host], at(104)), None);
}

#[test]
fn planner_wakes_when_the_next_host_would_be_silent() {
    let (harness, host, _) = harness();
    let mut sightings = Sightings::new(SILENT_AFTER, at(100));
    sightings.observe(&harness.fleet, at(100));
    sightings.record_report(&host, at(103));
    assert_eq!(plan(&harness.fleet, &sightings, at(104)).wake, Some(at(113)));
}

#[test]
fn timer_resumes_from_committed_time_and_pauses() {
    let (mut harness, host, web) = harness();
    let rollout = push_release(&mut harness, &web);
    let service = harness.fleet.services.get_mut(&web).unwrap();
    service.edit(|service| {
        let open = service.rollouts.get_mut(&rollout).unwrap();
        std::sync::Arc::make_mut(open).elapsed.push((Timer::Staging, 7000));
    });
    let mut sightings = Sightings::new(SILENT_AFTER, at(0));
    sightings.record_report(&host, at(0));
    sightings.observe(&harness.fleet, at(0));
    assert_eq!(sightings.elapsed(&web, rollout, Timer::Staging, at(3)), secs(10));
    harness.submit(&web, Request::Pause);
    sightings.observe(&harness.fleet, at(5));
    assert_eq!(sightings.elapsed(&web, rollout, Timer::Staging, at(500)), secs(12));
    harness.submit(&web, Request::Resume);
    sightings.observe(&harness.fleet, at(600));
    assert_eq!(sightings.elapsed(&web, rollout, Timer::Staging, at(601)), secs(13));
}

#[test]
fn halt_and_resume_restarts_the_staging_deadline() {
    let (mut harness, _, web) = harness();
    let rollout = push_release(&mut harness, &web);
    let commit = |harness: &mut Harness, step| {
        let planned_at = harness.fleet.services[&web].changed;
        let reply =
            harness.apply(Mutation::Plan { service: web.clone(), planned_at, steps: vec![step] });
        assert_eq!(reply, Reply::Planned(vec![Ok(())]));
    };
    let mut sightings = Sightings::new(SILENT_AFTER, at(0));
    sightings.observe(&harness.fleet, at(0));
    commit(&mut harness, Step::Elapsed { rollout, timer: Timer::Staging, elapsed_ms: 10_000 });
    sightings.observe(&harness.fleet, at(12));
    assert_eq!(sightings.elapsed(&web, rollout, Timer::Staging, at(15)), secs(15));
    commit(&mut harness, Step::Halt { rollout, why: Halt::NotStaged { hosts: Vec::new() } });
    assert_eq!(harness.submit(&web, Request::Resume), Reply::Done);
    sightings.observe(&harness.fleet, at(16));
    assert_eq!(sightings.elapsed(&web, rollout, Timer::Staging, at(18)), secs(2));
}

#[test]
fn long_wait_is_committed_from_time_to_time() {
    let (mut harness, _, web) = harness();
    harness.actors[0].behaviour.stage = None;
    let rollout = push_release(&mut harness, &web);
    while harness.step(at(35)) {}
    let committed = harness.fleet.services[&web].rollouts()[&rollout].elapsed(Timer::Staging);
    assert_eq!(committed, secs(30));
}

#[test]
fn overdue_wait_does_not_keep_the_leader_busy() {
    // The staging deadline has passed, but the rollout cannot proceed until the configurations
    // agree.
    let (mut harness, _, web) = harness();
    let other: HostId = "h2".parse().unwrap();
    harness.join(&other, std::slice::from_ref(&web), 81);
    harness.silent.insert(other);
    push_release(&mut harness, &web);
    while harness.step(at(599)) {}
    let rounds = (0..50).take_while(|_| harness.step(at(660))).count();
    assert!(rounds < 50, "the planner wakes too often");
    assert!(harness.holds.iter().any(|(hold, _)| hold.why.name() == "configuration_differs"));
}

#[test]
fn hold_duration_is_keyed_by_name_and_host() {
    let hold = |limit, host: &str| {
        let service = "web".parse().unwrap();
        let why = match host {
            "" => HoldReason::BudgetSpent { out: Vec::new(), limit },
            host => {
                HoldReason::Changing { host: host.parse().unwrap(), phase: PhaseKind::Draining }
            }
        };
        (
            Hold {
                service,
                rollout: None,
                abortable: false,
                restartable: false,
                needs_person: false,
                why,
            },
            None,
        )
    };
    let durations =
        |timed: Vec<TimedHold>| timed.iter().map(|hold| hold.lasted.as_secs()).collect::<Vec<_>>();
    let mut sightings = Sightings::new(SILENT_AFTER, at(0));
    assert_eq!(durations(sightings.time_holds(&[hold(1, ""), hold(0, "h1")], at(10))), [0, 0]);
    assert_eq!(
        durations(sightings.time_holds(&[hold(2, ""), hold(0, "h2")], at(15))),
        [5, 0],
        "only the details changed"
    );
    assert_eq!(durations(sightings.time_holds(&[hold(0, "h2")], at(20))), [5]);
    assert_eq!(
        durations(sightings.time_holds(&[hold(2, "")], at(30))),
        [0],
        "a hold that ended and returned should be timed anew"
    );
}
