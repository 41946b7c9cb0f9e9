//! Percentages, zones, invalid policies and manual quarantines.

use std::sync::Arc;

use super::*;

/// Rolls a release out, and returns each host's wave.
fn waves(fixture: &mut Fixture) -> Vec<u32> {
    let rollout = fixture.push("b");
    fixture.wait(120);
    fixture.service().rollouts()[&rollout].parts.values().map(|part| part.wave.unwrap()).collect()
}

#[test]
fn percentages_follow_the_size_of_the_fleet() {
    let mut fixture =
        Fixture::new(7, |it| (it.max_unavailable_percent, it.wave_percent) = (Some(25), Some(30)));
    assert_eq!(waves(&mut fixture), [0, 1, 1, 1, 2, 2, 2]);
    fixture.join("h8");
    assert_eq!(fixture.harness.fleet.max_unavailable(&web()), 1);
    fixture.wait(30);
    fixture.push("c");
    assert_eq!(fixture.wait(40), "cccbbbbb");
    assert_eq!(fixture.service().policy.unavailable_limit(2), 1);
}

#[test]
fn zones_change_one_after_the_other() {
    let mut fixture = Fixture::new(5, |it| it.order = HostOrder::Zone);
    for (host, zone) in fixture.harness.fleet.hosts.values_mut().skip(1).zip(["y", "x", "y", "x"]) {
        Arc::make_mut(host).zone = Some(zone.into());
    }
    assert_eq!(waves(&mut fixture), [3, 2, 0, 2, 1]);
}

#[test]
fn invalid_gates_and_old_fleets_are_refused() {
    let mut fixture = Fixture::new(1, |_| ());
    let valid = || approval(GatePoint::Start);
    let set = |gates| Request::SetPolicy { policy: Policy { gates, ..DEFAULTS } };
    for (gates, expected_text) in [
        (vec![valid(), valid()], "has this name"),
        (vec![Gate { name: FREEZE.into(), ..valid() }], "reserved"),
        (vec![Gate { name: "--help".into(), ..valid() }], "begin with"),
        (vec![Gate { approvals: 0, ..valid() }], "no condition"),
    ] {
        assert_refused(&fixture.submit_as_operator(set(gates)), expected_text);
    }
    fixture.harness.fleet.level = 2;
    assert_refused(&fixture.submit_as_operator(set(vec![valid()])), "fleet level 3");
    assert_refused(
        &fixture.harness.apply(Mutation::Freeze { by: person("olga") }),
        "fleet level 3",
    );
}

#[test]
fn assignments_carry_no_alarms() {
    let fixture = Fixture::new(1, |it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    assert_eq!(
        fixture.harness.fleet.assignment(&"h1".parse().unwrap()).services[&web()].policy,
        DEFAULTS
    );
}

#[test]
fn rollback_quarantines_a_running_or_completed_push() {
    for seconds in [25, 60] {
        let mut fixture = Fixture::new(2, |_| ());
        fixture.push("b");
        fixture.wait(seconds);
        assert_refused(
            &fixture.submit_as_operator(Request::Quarantine { release: release("b").id }),
            "b is the current release or is being rolled out",
        );
        fixture.submit_as_operator(Request::RollbackAndQuarantine);
        assert_eq!(fixture.wait(90), "aa");
        assert_refused(
            &fixture.submit_as_operator(push("b", None)),
            "marked as bad by olga: because",
        );
    }
}

#[test]
fn rollback_skips_a_manually_quarantined_release() {
    let mut fixture = Fixture::new(1, |_| ());
    for name in ["b", "c"] {
        fixture.push(name);
        fixture.wait(30);
    }
    fixture.submit_as_operator(Request::Quarantine { release: release("b").id });
    fixture.submit_as_operator(Request::Rollback);
    assert_eq!(fixture.wait(30), "a");
}
