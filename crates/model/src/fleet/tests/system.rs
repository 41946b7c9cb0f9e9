//! The rules of `@system`. The simulator covers whole trials.

use std::time::Duration;

use super::*;
use crate::{
    Timestamp,
    planner::{self, Sightings},
    system::{End, Reboot, SystemAssignment, SystemReport, SystemState, Verdict},
};

const NOW: Timestamp = Timestamp(0);

fn ask(request: Request) -> Act {
    Act::Ask { service: ServiceName::system(), by: by("because"), request }
}

fn push(name: &str) -> Request {
    Request::Push {
        release: release(name),
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    }
}

fn report(host: u32, report: SystemReport) -> Act {
    Act::Report { host: h(host), service: ServiceName::system(), report: Report::System(Box::new(report)) }
}

fn enrol(host: u32, level: u32) -> Act {
    Act::Enrol(Enrolment { level, system: Some(declaration()), ..enrolment(host, &format!("state-{host}")) })
}

pub(super) fn every_act(fence: Fence) -> Vec<Act> {
    let verdicts = [
        (id("s"), Verdict::Ready { system: "new".into() }),
        (id("t"), Verdict::Unnamed),
        (id("u"), Verdict::Refused("another processor".into())),
        (id("v"), Verdict::Unavailable("no space".into())),
    ];
    let halts = [
        Halt::WrongSystem { host: h(1), reason: "another processor".into() },
        Halt::Trial { host: h(1), reason: "it is lost".into() },
    ];
    let steps = halts.map(|why| Step::Halt { rollout: RolloutId(30), why }).to_vec();
    let mut acts = vec![
        enrol(1, LEVEL_3),
        ask(Request::AllowLevel),
        ask(Request::Reboot(Reboot::Always)),
        ask(Request::Reboot(Reboot::IfNeeded)),
        Act::Plan { service: ServiceName::system(), planned_at: Revision(39), steps },
        report(1, SystemReport::State(SystemState { verdicts: verdicts.into(), ..SystemState::default() })),
        report(1, SystemReport::Begin { fence, silence_limit: Duration::from_secs(60) }),
        report(1, SystemReport::Moved { fence, to: PhaseKind::Reverting, reason: Some("no route".into()) }),
    ];
    for end in
        [End::Changed, End::Reverted, End::Abandoned("busy".into()), End::Failed(failure(Cause::Release))]
    {
        acts.push(report(
            1,
            SystemReport::Ended { fence, end, state: SystemState::default(), serving: [web()].into() },
        ));
    }
    acts
}

/// Hosts that serve `web`, and have staged the release `s` with these systems. Their agents support the next level.
fn staged(systems: &[&str]) -> Lab {
    let mut lab = Lab::newest(systems.len().try_into().unwrap());
    for (host, _) in (1..).zip(systems) {
        lab.apply(enrol(host, SUPPORTED_LEVEL + 1));
    }
    lab.apply(ask(push("s")));
    for (host, system) in (1..).zip(systems) {
        let verdicts = [(id("s"), Verdict::Ready { system: (*system).into() })].into();
        let state = SystemState { installed: Some("old".into()), verdicts, ..SystemState::default() };
        lab.apply(report(host, SystemReport::State(state)));
    }
    lab
}

fn sightings(lab: &Lab) -> Sightings {
    let mut sightings = Sightings::new(Duration::from_secs(10), NOW);
    lab.fleet.present().for_each(|(host, _)| sightings.hear(host, NOW));
    sightings.observe(&lab.fleet, NOW);
    sightings
}

/// Applies the planner's choices, and returns the hosts that have a slot of `@system`.
fn granted(lab: &mut Lab) -> Vec<u32> {
    for _ in 0..10 {
        for act in planner::plan(&lab.fleet, &sightings(lab), NOW).acts {
            lab.apply(act);
        }
    }
    let hosts = (1..).zip(lab.fleet.hosts.values());
    hosts.filter(|(_, it)| it.system().unwrap().change.is_some()).map(|(host, _)| host).collect()
}

fn keep(lab: &mut Lab, host: u32) {
    let here = lab.fleet.hosts[&h(host)].system().unwrap();
    let fence = here.change.as_ref().unwrap().fence;
    let before = here.system_state().unwrap().clone();
    let state = SystemState {
        current: here.change.as_ref().unwrap().to.clone(),
        fallback_level: Some(SUPPORTED_LEVEL),
        last_grant: Some(fence),
        ..before
    };
    let ended = SystemReport::Ended { fence, end: End::Changed, state, serving: [web()].into() };
    assert_eq!(lab.apply(report(host, ended)), Reply::Done);
}

#[test]
fn service_and_system_requests_are_not_interchangeable() {
    let mut lab = staged(&["x"]);
    let downtime = Request::SetPolicy { policy: Policy { downtime: true, ..policy(1) } };
    for request in [Request::Restart, Request::Stop, Request::Drain { host: h(1) }, push("m1"), downtime] {
        assert_refused(&lab.apply(ask(request)), "not now");
    }
    assert_eq!(granted(&mut lab), [1]);
    for request in [Request::Reboot(Reboot::Always), Request::AllowLevel, Request::BreakSlot { host: h(1) }] {
        assert_refused(&lab.ask(request), "not now");
    }
    assert_eq!(lab.apply(ask(Request::BreakSlot { host: h(1) })), Reply::Done);
    assert_eq!(lab.here(1).change, None);
}

#[test]
fn fleet_below_level_3_records_nothing_of_systems() {
    let mut lab = Lab::serving(1);
    lab.apply(Act::RaiseLevel { level: 2 });
    for act in every_act(Fence { incarnation: Incarnation(1), revision: Revision(1) }) {
        assert_eq!(matches!(act, Act::Enrol(_)), !matches!(lab.apply(act), Reply::Refused(_)));
    }
    assert_eq!(lab.fleet.services.len(), 1);
    assert_eq!(lab.fleet.hosts[&h(1)].system(), None);
}

#[test]
fn level_waits_for_the_previous_system_or_an_operator() {
    let mut lab = staged(&["x"]);
    let raise = || Act::RaiseLevel { level: SUPPORTED_LEVEL + 1 };
    assert_eq!(granted(&mut lab), [1]);
    assert_refused(&lab.apply(raise()), "not now");
    assert_refused(&lab.apply(ask(Request::AllowLevel)), "busy");
    keep(&mut lab, 1);
    assert!(granted(&mut lab).is_empty());
    assert_refused(&lab.apply(raise()), "not now");
    assert_eq!(lab.apply(ask(Request::AllowLevel)), Reply::Done);
    assert_eq!(lab.apply(raise()), Reply::Done);
}

#[test]
fn each_system_of_an_index_has_its_own_canary() {
    let mut lab = staged(&["x", "x", "y", "y"]);
    lab.ask(Request::SetPolicy { policy: policy(4) });
    lab.apply(ask(Request::SetPolicy { policy: policy(4) }));
    for canary in [1, 3] {
        assert_eq!(granted(&mut lab), [canary]);
        keep(&mut lab, canary);
    }
    assert_eq!(granted(&mut lab), [2, 4]);
}

#[test]
fn unchanged_system_takes_no_service_slot() {
    let mut lab = staged(&["old"]);
    assert_eq!(granted(&mut lab), [1]);
    assert_eq!(lab.here(1).change, None);
}

#[test]
fn host_with_an_unhealthy_service_goes_first() {
    let mut lab = staged(&["x", "x"]);
    lab.report_out(2, Cause::Surroundings);
    assert_eq!(granted(&mut lab), [2]);
}

#[test]
fn preview_simulates_a_system_change() {
    let mut lab = staged(&["x", "x", "x"]);
    assert_eq!(granted(&mut lab), [1]);
    for (service, name) in [(web(), "m1"), (ServiceName::system(), "s"), (ServiceName::system(), "t")] {
        let preview = planner::preview(&lab.fleet, &sightings(&lab), NOW, &service, &release(name), None);
        let ahead = preview.unwrap().ahead;
        assert_eq!(ahead.end, planner::preview::End::Over(Outcome::Completed), "{name}");
        assert_eq!(ahead.waves.iter().flat_map(|wave| &wave.turns).count(), 3, "{name}");
    }
}

#[test]
fn voter_waits_until_the_others_are_a_majority() {
    let mut lab = staged(&["x", "x"]);
    for _ in 0..10 {
        let mut sightings = sightings(&lab);
        sightings.set_voters(h(2), [h(1), h(2), h(9)].into());
        let holds = planner::plan(&lab.fleet, &sightings, NOW).holds;
        assert!(holds.iter().all(|(hold, _)| hold.needs_person == (hold.why.name() == "voter_needed")));
        for act in planner::plan(&lab.fleet, &sightings, NOW).acts {
            lab.apply(act);
        }
    }
    assert!(lab.fleet.hosts.values().all(|host| host.system_change().is_none()));
    assert_eq!(granted(&mut lab), [1]);
}

#[test]
fn termination_during_a_trial_halts_the_rollout() {
    let mut lab = staged(&["x", "x"]);
    assert_eq!(granted(&mut lab), [1]);
    let fence = lab.fence(1);
    lab.apply(report(1, SystemReport::Begin { fence, silence_limit: Duration::from_secs(60) }));
    lab.terminate(1);
    assert_halted(&lab);
}

#[test]
fn canary_failure_after_its_trial_halts_the_rollout() {
    for is_lost in [true, false] {
        let mut lab = staged(&["x", "x"]);
        assert_eq!(granted(&mut lab), [1]);
        keep(&mut lab, 1);
        if is_lost {
            lab.terminate(1);
        } else {
            lab.report_out(1, Cause::Release);
        }
        assert_halted(&lab);
    }
}

#[test]
fn failure_on_all_hosts_ignores_the_tolerance() {
    let mut lab = staged(&["x", "old"]);
    lab.apply(ask(Request::SetPolicy { policy: Policy { failure_tolerance: 1, ..policy(1) } }));
    assert_eq!(granted(&mut lab), [1]);
    let state = lab.fleet.hosts[&h(1)].system().unwrap().system_state().unwrap().clone();
    let fence = lab.fence(1);
    let end = End::Failed(failure(Cause::Release));
    lab.apply(report(1, SystemReport::Ended { fence, end, state, serving: [web()].into() }));
    assert!(lab.fleet.services[&ServiceName::system()].quarantine.contains_key(&id("s")));
}

#[test]
fn delayed_report_does_not_undo_a_change() {
    let mut lab = staged(&["x"]);
    assert_eq!(granted(&mut lab), [1]);
    keep(&mut lab, 1);
    assert_refused(&lab.apply(report(1, SystemReport::State(SystemState::default()))), "not now");
}

#[test]
fn refusal_after_staging_halts_the_rollout() {
    let mut lab = staged(&["x", "x"]);
    assert_eq!(granted(&mut lab), [1]);
    let verdicts = [(id("s"), Verdict::Refused("another processor".into()))].into();
    lab.apply(report(2, SystemReport::State(SystemState { verdicts, ..SystemState::default() })));
    granted(&mut lab);
    assert_halted(&lab);
}

#[test]
fn service_that_never_started_is_retried_on_new_system() {
    for has_served in [false, true] {
        let mut lab = staged(&["x"]);
        assert_eq!(granted(&mut lab), [1]);
        let host = std::sync::Arc::make_mut(lab.fleet.hosts.get_mut(&h(1)).unwrap());
        let here = host.services.get_mut(&web()).unwrap();
        here.current.take_if(|_| !has_served);
        here.failed = Some((id("b"), failure(Cause::Release)));
        keep(&mut lab, 1);
        assert_eq!(lab.here(1).failed.is_some(), has_served);
    }
}

#[track_caller]
fn assert_halted(lab: &Lab) {
    let phase = &lab.fleet.services[&ServiceName::system()].active().unwrap().phase;
    assert!(matches!(phase, crate::fleet::RolloutPhase::Halted { why: Halt::Trial { .. }, .. }), "{phase}");
}

/// Rolls out an index that names h1, and h2 only if it is `full`. Returns h2's assignment during its turn.
fn roll_index(lab: &mut Lab, name: &str, reason: &str) -> SystemAssignment {
    lab.apply(Act::Ask { service: ServiceName::system(), by: by(reason), request: push(name) });
    for host in [1, 2] {
        let is_named = host == 1 || name == "full";
        let verdict = if is_named { Verdict::Ready { system: name.into() } } else { Verdict::Unnamed };
        let mut state = lab.fleet.assignment(&h(host)).system.unwrap().state;
        state.verdicts.insert(id(name), verdict);
        lab.apply(report(host, SystemReport::State(state)));
    }
    let mut assigned = None;
    while let Some(host) = granted(lab).pop() {
        if host == 2 {
            assigned = lab.fleet.assignment(&h(host)).system;
        }
        keep(lab, host);
    }
    assigned.unwrap()
}

#[test]
fn only_rollback_undoes_releases_on_omitted_hosts() {
    for (reason, undone) in [("roll back to partial: bad", vec![id("full")]), ("again", vec![])] {
        let mut lab = staged(&["x", "x"]);
        for name in ["full", "partial", "full"] {
            roll_index(&mut lab, name, "");
        }
        let assigned = roll_index(&mut lab, "partial", reason);
        assert_eq!([assigned.rolls_back, assigned.has_services], [!undone.is_empty(); 2], "{reason}");
        assert_eq!(Vec::from_iter(assigned.undone), undone);
    }
}
