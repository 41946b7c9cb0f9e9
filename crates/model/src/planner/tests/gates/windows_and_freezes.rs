//! Windows and freezes.

use super::*;

pub(super) fn closed() -> WindowReading {
    WindowReading::Closed { opens_in: 3600 * SECOND, opens_at: "Monday".into() }
}

pub(super) fn office_hours() -> Fixture {
    let gate = Gate { name: "hours".into(), window: Some(Window::default()), ..Gate::default() };
    Fixture::new(3, |it| (it.gates, it.deadlines.stage) = (vec![gate], 30 * SECOND))
}

#[test]
fn window_holds_the_start_and_pauses_staging_deadline() {
    let mut fixture = office_hours();
    fixture.window = Some(closed());
    fixture.harness.silent.insert("h3".parse().unwrap());
    fixture.push("b");
    fixture.wait(100);
    assert_eq!(fixture.holds(), [("gate_closed", false)]);
    fixture.harness.silent.clear();
    assert_eq!(fixture.wait(30), "aaa");
    fixture.window = Some(OPEN);
    fixture.wait(1);
    fixture.window = Some(closed());
    assert_eq!(fixture.wait(60), "bbb");
}

#[test]
fn wave_held_for_approval_ignores_the_start_window() {
    let mut fixture = office_hours();
    fixture.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    fixture.push("b");
    assert_eq!(fixture.wait(60), "baa");
    fixture.push("c");
    let rollout = fixture.push("b");
    fixture.wait(30);
    fixture.window = Some(closed());
    fixture.wait(1);
    assert_eq!(fixture.holds(), [("gate_approval", true)]);
    fixture.approve("bob", rollout);
    assert_eq!(fixture.wait(60), "bbb");
}

#[test]
fn wave_held_by_an_alarm_ignores_the_start_window() {
    let mut fixture = office_hours();
    fixture.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    fixture.push("b");
    assert_eq!(fixture.wait(60), "baa");
    fixture.push("c");
    fixture.push("b");
    fixture.set_policy(|it| {
        it.gates.truncate(1);
        it.alarms = vec![alarm("up", AlarmAction::Halt)];
    });
    assert_eq!(fixture.wait(30), "baa");
    fixture.window = Some(closed());
    assert_eq!(fixture.wait(300), "bbb");
}

#[test]
fn rollout_that_has_lost_its_hosts_still_shows_freeze() {
    let mut fixture = Fixture::new(1, |_| ());
    fixture.push("b");
    fixture.wait(8);
    fixture.submit_as_operator(Request::Exclude { host: "h1".parse().unwrap() });
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    fixture.join("h2");
    assert!(fixture.wait(60).ends_with('a'));
    assert_eq!(fixture.holds(), [("frozen", true)]);
}

#[test]
fn stale_window_reading_does_not_open_the_gate() {
    for (closes_in, age) in [(None, 120), (Some(5 * SECOND), 5)] {
        let mut fixture = office_hours();
        fixture.window = Some(WindowReading::Open { closes_in });
        fixture.wait(1);
        fixture.window = None;
        fixture.wait(age);
        fixture.push("b");
        assert_eq!(fixture.wait(30), "aaa");
    }
}

#[test]
fn preview_waits_for_a_window_and_ends_at_an_approval() {
    let mut fixture = office_hours();
    fixture.window = Some(closed());
    fixture.set_policy(|it| it.alarms = vec![alarm("up", AlarmAction::Halt)]);
    fixture.wait(1);
    let preview_push = |Fixture { harness, .. }: &Fixture| {
        preview(&harness.fleet, &harness.sightings, harness.now, &web(), &release("b"), None)
            .unwrap()
    };
    let previewed = preview_push(&fixture);
    assert_eq!(previewed.forecast.end, preview::End::Finished(Outcome::Completed));
    assert_eq!(previewed.holds[0].1, Some(3599 * SECOND));
    assert_eq!(
        previewed.gates.iter().map(|it| it.state).collect::<Vec<_>>(),
        [GateState::Closed, GateState::NotPolled]
    );
    fixture.set_policy(|it| it.gates.push(approval(GatePoint::Wave)));
    assert_eq!(preview_push(&fixture).forecast.end, preview::End::Held);
}

#[test]
fn freeze_override_applies_to_one_rollout() {
    let mut fixture = Fixture::new(3, |_| ());
    let rollout = fixture.push("b");
    fixture.wait(25);
    assert_refused(&fixture.harness.apply(Mutation::Freeze { by: Operator::default() }), "reason");
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    assert_eq!(fixture.wait(60), "bba");
    assert_eq!(fixture.holds(), [("frozen", true)]);
    fixture.assert_step_refused(Step::Grant { rollout, host: "h3".parse().unwrap() });
    assert_refused(
        &fixture.submit_as_operator(Request::OpenGate { rollout, gate: "frieze".into() }),
        "it has freeze",
    );
    fixture.submit_as_operator(Request::OpenGate { rollout, gate: FREEZE.into() });
    assert_eq!(fixture.wait(60), "bbb");
    fixture.submit_as_operator(Request::Restart);
    fixture.wait(5);
    assert_eq!(fixture.holds(), [("frozen", true)]);
    fixture.harness.apply(Mutation::Thaw { by: person("olga") });
    fixture.wait(60);
    assert_eq!(fixture.service().active_id(), None);
}

#[test]
fn rollback_ignores_gates_alarms_and_freezes() {
    for request in [Request::Rollback, push("a", None)] {
        let mut fixture = Fixture::new(2, |_| ());
        fixture.push("b");
        fixture.wait(60);
        fixture.set_policy(|it| {
            it.gates = [GatePoint::Start, GatePoint::Wave, GatePoint::Done].map(approval).into();
            it.alarms = vec![alarm("up", AlarmAction::Rollback)];
        });
        fixture.alarm = Some(AlarmReading::Firing);
        fixture.harness.apply(Mutation::Freeze { by: person("olga") });
        fixture.submit(person("ann"), request);
        assert_eq!(fixture.wait(60), "aa");
        assert_eq!(fixture.service().active_id(), None);
    }
}

#[test]
fn stop_aborts_a_push_that_waits_for_its_start() {
    let mut fixture = office_hours();
    fixture.window = Some(closed());
    let rollout = fixture.push("b");
    fixture.wait(10);
    assert_eq!(fixture.submit_as_operator(Request::Stop), Reply::Done);
    assert_eq!(fixture.phase(rollout), "aborted");
}

#[test]
fn rollback_does_not_quarantine_an_unstarted_push() {
    let mut fixture = office_hours();
    fixture.window = Some(closed());
    let rollout = fixture.push("b");
    fixture.wait(10);
    assert_refused(
        &fixture.submit_as_operator(Request::RollbackAndQuarantine),
        "has not deployed b",
    );
    assert_eq!(
        (fixture.service().active_id(), fixture.service().quarantine().len()),
        (Some(rollout), 0)
    );
}

#[test]
fn system_change_does_not_wait_for_a_gated_wave() {
    let mut fixture = Fixture::new(3, |it| {
        it.gates = vec![approval(GatePoint::Wave)];
        it.max_unavailable_percent = Some(100);
    });
    fixture.push("b");
    assert_eq!(fixture.wait(60), "baa");
    // Hold the rollout with a freeze, so that the canary h1 stages `c` and then falls silent before
    // any wave starts.
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
    let rollout = fixture.push("c");
    fixture.wait(10);
    fixture.harness.silent.insert("h1".parse().unwrap());
    fixture.wait(30);
    fixture.harness.apply(Mutation::Thaw { by: person("olga") });
    fixture.wait(5);
    assert_eq!(
        (fixture.phase(rollout), fixture.service().rollouts()[&rollout].waves),
        ("rolling", 0)
    );
    assert!(fixture.holds().contains(&("gate_approval", true)), "{:?}", fixture.holds());
    let is_free = |fixture: &Fixture| {
        let Harness { fleet, sightings, now, .. } = &fixture.harness;
        let name = web();
        let index = crate::planner::HostIndex::new(fleet, sightings, *now);
        let planner = crate::planner::ServicePlanner::new(
            fleet,
            &name,
            fixture.service(),
            sightings,
            &index,
            *now,
        );
        planner.check_host_slot(&"h3".parse().unwrap()).is_ok()
    };
    assert!(is_free(&fixture));
    fixture.approve("bob", rollout);
    assert!(!is_free(&fixture));
}
