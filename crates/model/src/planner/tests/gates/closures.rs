//! Windows and freezes.

use super::*;

pub(super) fn closed() -> WindowReading {
    WindowReading::Closed { opens_in: 3600 * SECOND, opens_at: "Monday".into() }
}

pub(super) fn office_hours() -> Rig {
    let gate = Gate { name: "hours".into(), window: Some(Window::default()), ..Gate::default() };
    Rig::new(3, |it| (it.gates, it.deadlines.stage) = (vec![gate], 30 * SECOND))
}

#[test]
fn a_window_holds_only_the_start_and_stops_the_staging_deadline() {
    let mut rig = office_hours();
    rig.window = Some(closed());
    rig.play.silent.insert("h3".parse().unwrap());
    rig.push("b");
    rig.wait(100);
    assert_eq!(rig.holds(), [("gate_closed", false)]);
    rig.play.silent.clear();
    assert_eq!(rig.wait(30), "aaa");
    rig.window = Some(OPEN);
    rig.wait(1);
    rig.window = Some(closed());
    assert_eq!(rig.wait(60), "bbb");
}

#[test]
fn a_first_wave_that_is_held_as_a_later_one_no_longer_needs_the_start_window() {
    let mut rig = office_hours();
    rig.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    rig.push("b");
    assert_eq!(rig.wait(60), "baa");
    rig.push("c");
    let rollout = rig.push("b");
    rig.wait(30);
    rig.window = Some(closed());
    rig.wait(1);
    assert_eq!(rig.holds(), [("gate_approval", true)]);
    rig.approve("bob", rollout);
    assert_eq!(rig.wait(60), "bbb");
}

#[test]
fn a_first_wave_that_only_an_alarm_holds_as_a_later_one_no_longer_needs_the_start_window() {
    let mut rig = office_hours();
    rig.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    rig.push("b");
    assert_eq!(rig.wait(60), "baa");
    rig.push("c");
    rig.push("b");
    rig.set_policy(|it| {
        it.gates.truncate(1);
        it.alarms = vec![alarm("up", AlarmAction::Halt)];
    });
    assert_eq!(rig.wait(30), "baa");
    rig.window = Some(closed());
    assert_eq!(rig.wait(300), "bbb");
}

#[test]
fn a_rollout_that_has_lost_its_hosts_still_shows_the_freeze() {
    let mut rig = Rig::new(1, |_| ());
    rig.push("b");
    rig.wait(8);
    rig.operate(Request::Exclude { host: "h1".parse().unwrap() });
    rig.play.apply(Act::Freeze { by: person("olga") });
    rig.join("h2");
    assert!(rig.wait(60).ends_with('a'));
    assert_eq!(rig.holds(), [("frozen", true)]);
}

#[test]
fn a_stale_reading_opens_nothing() {
    for (closes_in, age) in [(None, 120), (Some(5 * SECOND), 5)] {
        let mut rig = office_hours();
        rig.window = Some(WindowReading::Open { closes_in });
        rig.wait(1);
        rig.window = None;
        rig.wait(age);
        rig.push("b");
        assert_eq!(rig.wait(30), "aaa");
    }
}

#[test]
fn a_preview_waits_for_a_window_and_ends_at_an_approval() {
    let mut rig = office_hours();
    rig.window = Some(closed());
    rig.set_policy(|it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    rig.wait(1);
    let ask = |Rig { play, .. }: &Rig| {
        preview(&play.fleet, &play.sightings, play.now, &web(), &release("b"), None).unwrap()
    };
    let shown = ask(&rig);
    assert_eq!(shown.ahead.end, preview::End::Over(Outcome::Completed));
    assert_eq!(shown.holds[0].1, Some(3599 * SECOND));
    assert_eq!(
        shown.gates.iter().map(|it| it.state).collect::<Vec<_>>(),
        [GateState::Closed, GateState::NotAsked]
    );
    rig.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    assert_eq!(ask(&rig).ahead.end, preview::End::Held);
}

#[test]
fn a_freeze_stops_a_wave_and_an_override_is_for_one_rollout() {
    let mut rig = Rig::new(3, |_| ());
    let rollout = rig.push("b");
    rig.wait(25);
    assert_refused(&rig.play.apply(Act::Freeze { by: Operator::default() }), "reason");
    rig.play.apply(Act::Freeze { by: person("olga") });
    assert_eq!(rig.wait(60), "bba");
    assert_eq!(rig.holds(), [("frozen", true)]);
    rig.assert_step_refused(Step::Grant { rollout, host: "h3".parse().unwrap() });
    assert_refused(&rig.operate(Request::OpenGate { rollout, gate: "frieze".into() }), "it has freeze");
    rig.operate(Request::OpenGate { rollout, gate: FREEZE.into() });
    assert_eq!(rig.wait(60), "bbb");
    rig.operate(Request::Restart);
    rig.wait(5);
    assert_eq!(rig.holds(), [("frozen", true)]);
    rig.play.apply(Act::Thaw { by: person("olga") });
    rig.wait(60);
    assert_eq!(rig.service().active, None);
}

#[test]
fn nothing_holds_a_rollback() {
    for request in [Request::Rollback, push("a", None)] {
        let mut rig = Rig::new(2, |_| ());
        rig.push("b");
        rig.wait(60);
        rig.set_policy(|it| {
            it.gates = [GatePoint::Start, GatePoint::Wave, GatePoint::Done].map(approval).into();
            it.alarms = vec![alarm("up", AlarmAction::Rollback)];
        });
        rig.alarm = Some(AlarmReading::Firing);
        rig.play.apply(Act::Freeze { by: person("olga") });
        rig.ask(person("ann"), request);
        assert_eq!(rig.wait(60), "aa");
        assert_eq!(rig.service().active, None);
    }
}

#[test]
fn stop_aborts_a_push_that_waits_for_its_start() {
    let mut rig = office_hours();
    rig.window = Some(closed());
    let rollout = rig.push("b");
    rig.wait(10);
    assert_eq!(rig.operate(Request::Stop), Reply::Done);
    assert_eq!(rig.phase(rollout), "aborted");
}

#[test]
fn a_rollback_does_not_quarantine_a_push_that_waits_for_its_start() {
    let mut rig = office_hours();
    rig.window = Some(closed());
    let rollout = rig.push("b");
    rig.wait(10);
    assert_refused(&rig.operate(Request::RollbackAndQuarantine), "has not deployed b");
    assert_eq!((rig.service().active, rig.service().quarantine.len()), (Some(rollout), 0));
}

#[test]
fn the_system_does_not_wait_for_a_first_wave_that_is_held_as_a_later_one() {
    let mut rig = Rig::new(3, |it| {
        (it.gates, it.max_unavailable_percent) = (vec![approval(GatePoint::Wave)], Some(100));
    });
    rig.push("b");
    assert_eq!(rig.wait(60), "baa");
    // The freeze lets the canary stage the release before it falls silent.
    rig.play.apply(Act::Freeze { by: person("olga") });
    let rollout = rig.push("c");
    rig.wait(10);
    rig.play.silent.insert("h1".parse().unwrap());
    rig.wait(30);
    rig.play.apply(Act::Thaw { by: person("olga") });
    rig.wait(5);
    assert_eq!((rig.phase(rollout), rig.service().rollouts[&rollout].waves), ("rolling", 0));
    assert!(rig.holds().contains(&("gate_approval", true)), "{:?}", rig.holds());
    let is_free = |rig: &Rig| {
        let Harness { fleet, sightings, now, .. } = &rig.play;
        let name = web();
        let index = crate::planner::HostIndex::new(fleet, sightings, *now);
        let planner =
            crate::planner::ServicePlanner::new(fleet, &name, rig.service(), sightings, &index, *now);
        planner.check_host_slot(&"h3".parse().unwrap()).is_ok()
    };
    assert!(is_free(&rig));
    rig.approve("bob", rollout);
    assert!(!is_free(&rig));
}
