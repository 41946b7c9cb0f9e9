//! Gates, alarms and approvals are checked again when a host is about to change, not only when its
//! wave is planned.

use super::{
    windows_and_freezes::{closed, office_hours},
    *,
};

fn drain(fixture: &mut Fixture) {
    fixture.submit_as_operator(Request::Drain { host: "h3".parse().unwrap() });
    fixture.wait(20);
}

fn admit_after_closing(fixture: &mut Fixture) -> String {
    fixture.wait(20);
    fixture.window = Some(closed());
    fixture.submit_as_operator(Request::Admit { host: "h3".parse().unwrap() });
    fixture.wait(90)
}

/// A rollout of `b` that has changed one of three hosts, and waits for approval of the next wave.
fn with_canary() -> (Fixture, RolloutId) {
    let mut fixture = Fixture::new(3, |policy| {
        policy.gates = vec![approval(GatePoint::Wave)];
        policy.alarms = vec![alarm("errors{$changed}", AlarmAction::Rollback)];
    });
    let rollout = fixture.push("b");
    assert_eq!(fixture.wait(40), "baa");
    (fixture, rollout)
}

#[test]
fn first_host_needs_an_open_window() {
    let mut fixture = office_hours();
    drain(&mut fixture);
    fixture.push("b");
    assert_eq!(admit_after_closing(&mut fixture), "aaa");
    fixture.window = Some(OPEN);
    assert_eq!(fixture.wait(70), "bbb");
}

#[test]
fn first_host_of_a_later_wave_needs_an_open_window() {
    let mut fixture = office_hours();
    fixture.set_policy(|policy| policy.gates[0].at = GatePoint::Wave);
    fixture.window = Some(closed());
    fixture.push("b");
    fixture.wait(40);
    drain(&mut fixture);
    fixture.window = Some(OPEN);
    assert_eq!(admit_after_closing(&mut fixture), "baa");
}

#[test]
fn alarm_guards_a_paused_canary() {
    let (mut fixture, rollout) = with_canary();
    fixture.submit(person("ann"), Request::Pause);
    fixture.alarm = Some(AlarmReading::Firing);
    assert_eq!(fixture.wait(100), "aaa");
    assert_eq!(fixture.phase(rollout), "rolled back");
}

#[test]
fn alarm_guards_the_canary_of_a_superseded_push() {
    let (mut fixture, first) = with_canary();
    drain(&mut fixture);
    let second = fixture.push("c");
    fixture.wait(20);
    assert_eq!(fixture.phase(first), "superseded");
    assert_eq!(wanted_alarms(&fixture.harness.fleet)[0].changed, ["h1".parse().unwrap()]);
    fixture.alarm = Some(AlarmReading::Firing);
    fixture.submit_as_operator(Request::Admit { host: "h3".parse().unwrap() });
    assert_eq!(fixture.wait(100), "aaa");
    assert_eq!(fixture.phase(second), "rolled back");
}

#[test]
fn deployer_cannot_keep_canary_by_pausing_its_rollback() {
    let (mut fixture, _) = with_canary();
    fixture.submit(person("ann"), Request::Abort { leave: false });
    assert_refused(&fixture.submit(person("ann"), Request::Pause), "role operator");
    assert_eq!(fixture.submit_as_operator(Request::Pause), Reply::Done);
}

#[test]
fn approval_stops_counting_after_a_ban_or_a_push() {
    let ban = Mutation::Ban { ban: Ban::Person("bob".into()), by: person("ada") };
    let join = Mutation::Request { service: web(), by: person("bob"), request: push("b", None) };
    for (mutation, refusal) in [(ban, "is banned"), (join, "is the pusher")] {
        let (mut fixture, rollout) = with_canary();
        fixture.approve("bob", rollout);
        fixture.harness.apply(mutation);
        assert_eq!(fixture.wait(200), "baa");
        assert_refused(&fixture.approve("bob", rollout), refusal);
        fixture.approve("cat", rollout);
        assert_eq!(fixture.wait(200), "bbb");
    }
}

#[test]
fn invalidated_approval_revokes_an_unstarted_grant() {
    let gates = vec![Gate { approvals: 2, ..approval(GatePoint::Start) }];
    for request in
        [push("b", None), Request::SetPolicy { policy: Policy { gates, ..Policy::default() } }]
    {
        let mut fixture = Fixture::new(1, |policy| policy.gates = vec![approval(GatePoint::Start)]);
        let rollout = fixture.push("b");
        let host = "h1".parse::<crate::HostId>().unwrap();
        fixture.wait(10);
        fixture.approve("olga", rollout);
        let steps = vec![
            Step::EndStaging { rollout, dropped: Vec::new() },
            Step::StartWave { rollout, hosts: vec![host.clone()] },
            Step::Grant { rollout, host: host.clone() },
        ];
        fixture.harness.apply(Mutation::Plan {
            service: web(),
            planned_at: fixture.service().changed,
            steps,
        });
        let has_grant = |fixture: &Fixture| {
            fixture.harness.fleet.hosts[&host].services[&web()].change.is_some()
        };
        assert!(has_grant(&fixture));
        fixture.submit_as_operator(request);
        assert!(!has_grant(&fixture));
    }
}
