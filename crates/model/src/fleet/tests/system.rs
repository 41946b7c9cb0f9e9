//! The rules of `@system`, the pseudo-service that updates the hosts' operating system. The
//! simulator tests the trial of a new system from start to end.

use std::time::Duration;

use super::*;
use crate::{
    Timestamp,
    planner::{self, Sightings},
    system::{End, Reboot, SystemAssignment, SystemReport, SystemState, Verdict},
};

const NOW: Timestamp = Timestamp(0);

fn system_request(request: Request) -> Mutation {
    Mutation::Request { service: ServiceName::system(), by: by("because"), request }
}

fn push(name: &str) -> Request {
    Request::Push {
        release: release(name),
        policy: None,
        provenance: Default::default(),
        options: Default::default(),
    }
}

fn report(host: u32, report: SystemReport) -> Mutation {
    Mutation::Report {
        host: h(host),
        service: ServiceName::system(),
        report: Report::System(Box::new(report)),
    }
}

fn enrol(host: u32, level: u32) -> Mutation {
    Mutation::Enrol(Enrolment {
        level,
        system: Some(declaration()),
        ..enrolment(host, &format!("state-{host}"))
    })
}

pub(super) fn sample_mutations(fence: Fence) -> Vec<Mutation> {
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
    let mut mutations = vec![
        enrol(1, LEVEL_3),
        system_request(Request::AllowLevel),
        system_request(Request::Reboot(Reboot::Always)),
        system_request(Request::Reboot(Reboot::IfNeeded)),
        Mutation::Plan { service: ServiceName::system(), planned_at: Revision(39), steps },
        report(
            1,
            SystemReport::State(SystemState {
                verdicts: verdicts.into(),
                ..SystemState::default()
            }),
        ),
        report(1, SystemReport::Begin { fence, silence_limit: Duration::from_secs(60) }),
        report(
            1,
            SystemReport::Moved {
                fence,
                to: PhaseKind::Reverting,
                reason: Some("no route".into()),
            },
        ),
    ];
    for end in [
        End::Changed,
        End::Reverted,
        End::Abandoned("busy".into()),
        End::Failed(failure(Cause::Release)),
    ] {
        mutations.push(report(
            1,
            SystemReport::Ended {
                fence,
                end,
                state: SystemState::default(),
                serving: [web()].into(),
            },
        ));
    }
    mutations
}

/// Creates one host per entry of `systems`. Each serves `web`, and has staged the `@system` release
/// `s`, which gives it the system that its entry names. The agents support the next fleet level.
fn staged(systems: &[&str]) -> Fixture {
    let mut fixture = Fixture::at_newest_level(systems.len().try_into().unwrap());
    for (host, _) in (1..).zip(systems) {
        fixture.apply(enrol(host, SUPPORTED_LEVEL + 1));
    }
    fixture.apply(system_request(push("s")));
    for (host, system) in (1..).zip(systems) {
        let verdicts = [(id("s"), Verdict::Ready { system: (*system).into() })].into();
        let state =
            SystemState { installed: Some("old".into()), verdicts, ..SystemState::default() };
        fixture.apply(report(host, SystemReport::State(state)));
    }
    fixture
}

fn sightings(fixture: &Fixture) -> Sightings {
    let mut sightings = Sightings::new(Duration::from_secs(10), NOW);
    fixture.fleet.present().for_each(|(host, _)| sightings.record_report(host, NOW));
    sightings.observe(&fixture.fleet, NOW);
    sightings
}

/// Applies the planner's choices, and returns the hosts that have a slot of `@system`.
fn plan_grants(fixture: &mut Fixture) -> Vec<u32> {
    for _ in 0..10 {
        for mutation in planner::plan(&fixture.fleet, &sightings(fixture), NOW).mutations {
            fixture.apply(mutation);
        }
    }
    let hosts = (1..).zip(fixture.fleet.hosts.values());
    hosts.filter(|(_, it)| it.system().unwrap().change.is_some()).map(|(host, _)| host).collect()
}

fn finish_trial(fixture: &mut Fixture, host: u32) {
    let host_service = fixture.fleet.hosts[&h(host)].system().unwrap();
    let fence = host_service.change.as_ref().unwrap().fence;
    let before = host_service.system_state().unwrap().clone();
    let state = SystemState {
        current: host_service.change.as_ref().unwrap().to.clone(),
        fallback_level: Some(SUPPORTED_LEVEL),
        last_grant: Some(fence),
        ..before
    };
    let ended = SystemReport::Ended { fence, end: End::Changed, state, serving: [web()].into() };
    assert_eq!(fixture.apply(report(host, ended)), Reply::Done);
}

#[test]
fn service_and_system_requests_are_not_interchangeable() {
    let mut fixture = staged(&["x"]);
    let downtime = Request::SetPolicy { policy: Policy { downtime: true, ..policy(1) } };
    for request in
        [Request::Restart, Request::Stop, Request::Drain { host: h(1) }, push("m1"), downtime]
    {
        assert_refused(&fixture.apply(system_request(request)), "not now");
    }
    assert_eq!(plan_grants(&mut fixture), [1]);
    for request in
        [Request::Reboot(Reboot::Always), Request::AllowLevel, Request::BreakSlot { host: h(1) }]
    {
        assert_refused(&fixture.submit(request), "not now");
    }
    assert_eq!(fixture.apply(system_request(Request::BreakSlot { host: h(1) })), Reply::Done);
    assert_eq!(fixture.host_service(1).change, None);
}

#[test]
fn fleet_below_level_3_records_nothing_of_systems() {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Mutation::RaiseLevel { level: 2 });
    for mutation in sample_mutations(Fence { incarnation: Incarnation(1), revision: Revision(1) }) {
        assert_eq!(
            matches!(mutation, Mutation::Enrol(_)),
            !matches!(fixture.apply(mutation), Reply::Refused(_))
        );
    }
    assert_eq!(fixture.fleet.services.len(), 1);
    assert_eq!(fixture.fleet.hosts[&h(1)].system(), None);
}

#[test]
fn level_waits_for_the_previous_system_or_an_operator() {
    let mut fixture = staged(&["x"]);
    let raise = || Mutation::RaiseLevel { level: SUPPORTED_LEVEL + 1 };
    assert_eq!(plan_grants(&mut fixture), [1]);
    assert_refused(&fixture.apply(raise()), "not now");
    assert_refused(&fixture.apply(system_request(Request::AllowLevel)), "busy");
    finish_trial(&mut fixture, 1);
    assert!(plan_grants(&mut fixture).is_empty());
    assert_refused(&fixture.apply(raise()), "not now");
    assert_eq!(fixture.apply(system_request(Request::AllowLevel)), Reply::Done);
    assert_eq!(fixture.apply(raise()), Reply::Done);
}

#[test]
fn rollback_from_a_release_replaces_a_reboot() {
    let mut fixture = staged(&["x"]);
    let complete = |fixture: &mut Fixture| {
        assert_eq!(plan_grants(fixture), [1]);
        finish_trial(fixture, 1);
        assert!(plan_grants(fixture).is_empty());
    };
    complete(&mut fixture);
    fixture.apply(system_request(push("t")));
    let mut state = fixture.fleet.hosts[&h(1)].system().unwrap().system_state().unwrap().clone();
    state.verdicts.insert(id("t"), Verdict::Ready { system: "y".into() });
    fixture.apply(report(1, SystemReport::State(state)));
    complete(&mut fixture);

    let reboot = fixture.apply(system_request(Request::Reboot(Reboot::Always)));
    assert!(matches!(reboot, Reply::Accepted(_)), "{reboot:?}");
    let revert = Revert { from: Some(id("t")), ..Revert::default() };
    let reply = fixture.apply(system_request(Request::Revert(revert)));
    let active = fixture.fleet.services[&ServiceName::system()].active().unwrap();
    assert_eq!((reply, &active.target), (Reply::Accepted(active.id), &Some(release("s"))));
}

#[test]
fn each_system_of_an_index_has_its_own_canary() {
    let mut fixture = staged(&["x", "x", "y", "y"]);
    fixture.submit(Request::SetPolicy { policy: policy(4) });
    fixture.apply(system_request(Request::SetPolicy { policy: policy(4) }));
    for canary in [1, 3] {
        assert_eq!(plan_grants(&mut fixture), [canary]);
        finish_trial(&mut fixture, canary);
    }
    assert_eq!(plan_grants(&mut fixture), [2, 4]);
}

#[test]
fn unchanged_system_takes_no_service_slot() {
    let mut fixture = staged(&["old"]);
    assert_eq!(plan_grants(&mut fixture), [1]);
    assert_eq!(fixture.host_service(1).change, None);
}

#[test]
fn host_with_an_unhealthy_service_goes_first() {
    let mut fixture = staged(&["x", "x"]);
    fixture.report_out(2, Cause::Infrastructure);
    assert_eq!(plan_grants(&mut fixture), [2]);
}

#[test]
fn preview_simulates_a_system_change() {
    let mut fixture = staged(&["x", "x", "x"]);
    assert_eq!(plan_grants(&mut fixture), [1]);
    for (service, name) in
        [(web(), "m1"), (ServiceName::system(), "s"), (ServiceName::system(), "t")]
    {
        let preview = planner::preview(
            &fixture.fleet,
            &sightings(&fixture),
            NOW,
            &service,
            &release(name),
            None,
        );
        let forecast = preview.unwrap().forecast;
        assert_eq!(forecast.end, planner::preview::End::Finished(Outcome::Completed), "{name}");
        assert_eq!(forecast.waves.iter().flat_map(|wave| &wave.turns).count(), 3, "{name}");
    }
}

#[test]
fn voter_waits_until_the_others_are_a_majority() {
    let mut fixture = staged(&["x", "x"]);
    for _ in 0..10 {
        let mut sightings = sightings(&fixture);
        sightings.set_voters(h(2), [h(1), h(2), h(9)].into());
        let holds = planner::plan(&fixture.fleet, &sightings, NOW).holds;
        assert!(
            holds.iter().all(|(hold, _)| hold.needs_person == (hold.why.name() == "voter_needed"))
        );
        for mutation in planner::plan(&fixture.fleet, &sightings, NOW).mutations {
            fixture.apply(mutation);
        }
    }
    assert!(fixture.fleet.hosts.values().all(|host| host.system_change().is_none()));
    assert_eq!(plan_grants(&mut fixture), [1]);
}

#[test]
fn termination_during_a_trial_halts_the_rollout() {
    let mut fixture = staged(&["x", "x"]);
    assert_eq!(plan_grants(&mut fixture), [1]);
    let fence = fixture.fence(1);
    fixture.apply(report(1, SystemReport::Begin { fence, silence_limit: Duration::from_secs(60) }));
    fixture.terminate(1);
    assert_halted(&fixture);
}

#[test]
fn canary_failure_after_its_trial_halts_the_rollout() {
    for is_lost in [true, false] {
        let mut fixture = staged(&["x", "x"]);
        assert_eq!(plan_grants(&mut fixture), [1]);
        finish_trial(&mut fixture, 1);
        if is_lost {
            fixture.terminate(1);
        } else {
            fixture.report_out(1, Cause::Release);
        }
        assert_halted(&fixture);
    }
}

#[test]
fn failure_on_all_hosts_ignores_the_tolerance() {
    let mut fixture = staged(&["x", "old"]);
    fixture.apply(system_request(Request::SetPolicy {
        policy: Policy { failure_tolerance: 1, ..policy(1) },
    }));
    assert_eq!(plan_grants(&mut fixture), [1]);
    let state = fixture.fleet.hosts[&h(1)].system().unwrap().system_state().unwrap().clone();
    let fence = fixture.fence(1);
    let end = End::Failed(failure(Cause::Release));
    fixture.apply(report(1, SystemReport::Ended { fence, end, state, serving: [web()].into() }));
    assert!(fixture.fleet.services[&ServiceName::system()].quarantine().contains_key(&id("s")));
}

#[test]
fn delayed_report_does_not_undo_a_change() {
    let mut fixture = staged(&["x"]);
    assert_eq!(plan_grants(&mut fixture), [1]);
    finish_trial(&mut fixture, 1);
    assert_refused(
        &fixture.apply(report(1, SystemReport::State(SystemState::default()))),
        "not now",
    );
}

#[test]
fn refusal_after_staging_halts_the_rollout() {
    let mut fixture = staged(&["x", "x"]);
    assert_eq!(plan_grants(&mut fixture), [1]);
    let verdicts = [(id("s"), Verdict::Refused("another processor".into()))].into();
    fixture
        .apply(report(2, SystemReport::State(SystemState { verdicts, ..SystemState::default() })));
    plan_grants(&mut fixture);
    assert_halted(&fixture);
}

#[test]
fn service_that_never_started_is_retried_on_new_system() {
    for has_served in [false, true] {
        let mut fixture = staged(&["x"]);
        assert_eq!(plan_grants(&mut fixture), [1]);
        let host = std::sync::Arc::make_mut(fixture.fleet.hosts.get_mut(&h(1)).unwrap());
        let host_service = host.services.get_mut(&web()).unwrap();
        host_service.current.take_if(|_| !has_served);
        host_service.failed = Some((id("b"), failure(Cause::Release)));
        finish_trial(&mut fixture, 1);
        assert_eq!(fixture.host_service(1).failed.is_some(), has_served);
    }
}

#[track_caller]
fn assert_halted(fixture: &Fixture) {
    let phase = &fixture.fleet.services[&ServiceName::system()].active().unwrap().phase;
    assert!(
        matches!(phase, crate::fleet::RolloutPhase::Halted { why: Halt::Trial { .. }, .. }),
        "{phase}"
    );
}

/// Rolls out an index (a release that lists a system per host). It lists h1, and also h2 if `name`
/// is "full". Returns h2's assignment during its turn.
fn roll_index(fixture: &mut Fixture, name: &str, reason: &str) -> SystemAssignment {
    fixture.apply(Mutation::Request {
        service: ServiceName::system(),
        by: by(reason),
        request: push(name),
    });
    for host in [1, 2] {
        let is_named = host == 1 || name == "full";
        let verdict =
            if is_named { Verdict::Ready { system: name.into() } } else { Verdict::Unnamed };
        let mut state = fixture.fleet.assignment(&h(host)).system.unwrap().state;
        state.verdicts.insert(id(name), verdict);
        fixture.apply(report(host, SystemReport::State(state)));
    }
    let mut assigned = None;
    while let Some(host) = plan_grants(fixture).pop() {
        if host == 2 {
            assigned = fixture.fleet.assignment(&h(host)).system;
        }
        finish_trial(fixture, host);
    }
    assigned.unwrap()
}

#[test]
fn only_rollback_undoes_releases_on_omitted_hosts() {
    for (reason, undone) in [("roll back to partial: bad", vec![id("full")]), ("again", vec![])] {
        let mut fixture = staged(&["x", "x"]);
        for name in ["full", "partial", "full"] {
            roll_index(&mut fixture, name, "");
        }
        let assigned = roll_index(&mut fixture, "partial", reason);
        assert_eq!(
            [assigned.rolls_back, assigned.has_services],
            [!undone.is_empty(); 2],
            "{reason}"
        );
        assert_eq!(Vec::from_iter(assigned.undone), undone);
    }
}
