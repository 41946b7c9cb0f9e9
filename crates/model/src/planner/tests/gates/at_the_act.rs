//! Gates, alarms and approvals count at the moment of the action, not when it was planned.

use super::{
    closures::{closed, office_hours},
    *,
};

fn drain(rig: &mut Rig) {
    rig.operate(Request::Drain { host: "h3".parse().unwrap() });
    rig.wait(20);
}

fn admit_after_closing(rig: &mut Rig) -> String {
    rig.wait(20);
    rig.window = Some(closed());
    rig.operate(Request::Admit { host: "h3".parse().unwrap() });
    rig.wait(90)
}

/// The release `b` waits for its approval on one of three hosts.
fn with_canary() -> (Rig, RolloutId) {
    let mut rig = Rig::new(3, |policy| {
        policy.gates = vec![approval(GatePoint::Wave)];
        policy.alarms = vec![alarm("errors{$changed}", AlarmAction::Rollback)];
    });
    let rollout = rig.push("b");
    assert_eq!(rig.wait(40), "baa");
    (rig, rollout)
}

#[test]
fn the_first_host_needs_an_open_window() {
    let mut rig = office_hours();
    drain(&mut rig);
    rig.push("b");
    assert_eq!(admit_after_closing(&mut rig), "aaa");
    rig.window = Some(OPEN);
    assert_eq!(rig.wait(70), "bbb");
}

#[test]
fn the_first_host_of_a_later_wave_needs_an_open_window() {
    let mut rig = office_hours();
    rig.set_policy(|policy| policy.gates[0].at = GatePoint::Wave);
    rig.window = Some(closed());
    rig.push("b");
    rig.wait(40);
    drain(&mut rig);
    rig.window = Some(OPEN);
    assert_eq!(admit_after_closing(&mut rig), "baa");
}

#[test]
fn an_alarm_guards_a_paused_canary() {
    let (mut rig, rollout) = with_canary();
    rig.ask(person("ann"), Request::Pause);
    rig.alarm = Some(AlarmReading::Firing);
    assert_eq!(rig.wait(100), "aaa");
    assert_eq!(rig.phase(rollout), "rolled back");
}

#[test]
fn an_alarm_guards_the_canary_of_a_superseded_push() {
    let (mut rig, first) = with_canary();
    drain(&mut rig);
    let second = rig.push("c");
    rig.wait(20);
    assert_eq!(rig.phase(first), "superseded");
    assert_eq!(wanted_alarms(&rig.play.fleet)[0].changed, ["h1".parse().unwrap()]);
    rig.alarm = Some(AlarmReading::Firing);
    rig.operate(Request::Admit { host: "h3".parse().unwrap() });
    assert_eq!(rig.wait(100), "aaa");
    assert_eq!(rig.phase(second), "rolled back");
}

#[test]
fn a_deployer_cannot_keep_a_canary_by_pausing_its_rollback() {
    let (mut rig, _) = with_canary();
    rig.ask(person("ann"), Request::Abort { leave: false });
    assert_refused(&rig.ask(person("ann"), Request::Pause), "role operator");
    assert_eq!(rig.operate(Request::Pause), Reply::Done);
}

#[test]
fn an_approval_stops_counting_after_a_ban_or_a_push() {
    let ban = Act::Ban { ban: Ban::Person("bob".into()), by: person("ada") };
    let join = Act::Ask { service: web(), by: person("bob"), request: push("b", None) };
    for (act, refusal) in [(ban, "is banned"), (join, "is the pusher")] {
        let (mut rig, rollout) = with_canary();
        rig.approve("bob", rollout);
        rig.play.apply(act);
        assert_eq!(rig.wait(200), "baa");
        assert_refused(&rig.approve("bob", rollout), refusal);
        rig.approve("cat", rollout);
        assert_eq!(rig.wait(200), "bbb");
    }
}

#[test]
fn an_unused_first_grant_is_revoked_by_a_new_gate_or_the_push_of_its_approver() {
    let gates = vec![Gate { approvals: 2, ..approval(GatePoint::Start) }];
    for request in [push("b", None), Request::SetPolicy { policy: Policy { gates, ..Policy::default() } }] {
        let mut rig = Rig::new(1, |policy| policy.gates = vec![approval(GatePoint::Start)]);
        let rollout = rig.push("b");
        let host = "h1".parse::<crate::HostId>().unwrap();
        rig.wait(10);
        rig.approve("olga", rollout);
        let steps = vec![
            Step::EndStaging { rollout, dropped: Vec::new() },
            Step::StartWave { rollout, hosts: vec![host.clone()] },
            Step::Grant { rollout, host: host.clone() },
        ];
        rig.play.apply(Act::Plan { service: web(), planned_at: rig.service().changed, steps });
        let has_grant = |rig: &Rig| rig.play.fleet.hosts[&host].services[&web()].change.is_some();
        assert!(has_grant(&rig));
        rig.operate(request);
        assert!(!has_grant(&rig));
    }
}
