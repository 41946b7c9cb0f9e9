//! Percentages, zones, invalid policies and manual quarantines.

use std::sync::Arc;

use super::*;

/// Rolls a release out, and returns each host's wave.
fn waves(rig: &mut Rig) -> Vec<u32> {
    let rollout = rig.push("b");
    rig.wait(120);
    rig.service().rollouts[&rollout].parts.values().map(|part| part.wave.unwrap()).collect()
}

#[test]
fn percentages_follow_the_size_of_the_fleet() {
    let mut rig = Rig::new(7, |it| (it.max_unavailable_percent, it.wave_percent) = (Some(25), Some(30)));
    assert_eq!(waves(&mut rig), [0, 1, 1, 1, 2, 2, 2]);
    rig.join("h8");
    assert_eq!(rig.play.fleet.max_unavailable(&web()), 1);
    rig.wait(30);
    rig.push("c");
    assert_eq!(rig.wait(40), "cccbbbbb");
    assert_eq!(rig.service().policy.unavailable_limit(2), 1);
}

#[test]
fn zones_change_one_after_the_other() {
    let mut rig = Rig::new(5, |it| it.order = HostOrder::Zone);
    for (host, zone) in rig.play.fleet.hosts.values_mut().skip(1).zip(["y", "x", "y", "x"]) {
        Arc::make_mut(host).zone = Some(zone.into());
    }
    assert_eq!(waves(&mut rig), [3, 2, 0, 2, 1]);
}

#[test]
fn invalid_gates_and_old_fleets_are_refused() {
    let mut rig = Rig::new(1, |_| ());
    let valid = || approval(GatePoint::Start);
    let set = |gates| Request::SetPolicy { policy: Policy { gates, ..DEFAULTS } };
    for (gates, words) in [
        (vec![valid(), valid()], "has this name"),
        (vec![Gate { name: FREEZE.into(), ..valid() }], "reserved"),
        (vec![Gate { name: "--help".into(), ..valid() }], "begin with"),
        (vec![Gate { approvals: 0, ..valid() }], "no condition"),
    ] {
        assert_refused(&rig.operate(set(gates)), words);
    }
    rig.play.fleet.level = 2;
    assert_refused(&rig.operate(set(vec![valid()])), "fleet level 3");
    assert_refused(&rig.play.apply(Act::Freeze { by: person("olga") }), "fleet level 3");
}

#[test]
fn assignments_carry_no_alarms() {
    let rig = Rig::new(1, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    assert_eq!(rig.play.fleet.assignment(&"h1".parse().unwrap()).services[&web()].policy, DEFAULTS);
}

#[test]
fn a_rollback_quarantines_a_running_or_completed_push() {
    for seconds in [25, 60] {
        let mut rig = Rig::new(2, |_| ());
        rig.push("b");
        rig.wait(seconds);
        assert_refused(
            &rig.operate(Request::Quarantine { release: release("b").id }),
            "rollback --quarantine",
        );
        rig.operate(Request::RollbackAndQuarantine);
        assert_eq!(rig.wait(90), "aa");
        assert_refused(&rig.operate(push("b", None)), "marked as bad by olga: because");
    }
}

#[test]
fn a_rollback_skips_a_release_that_an_operator_has_quarantined() {
    let mut rig = Rig::new(1, |_| ());
    for name in ["b", "c"] {
        rig.push(name);
        rig.wait(30);
    }
    rig.operate(Request::Quarantine { release: release("b").id });
    rig.operate(Request::Rollback);
    assert_eq!(rig.wait(30), "a");
}
