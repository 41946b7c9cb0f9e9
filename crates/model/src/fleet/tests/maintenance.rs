//! Stops of whole services, drains of whole hosts, and crash loops.

use super::*;

#[test]
fn stop_drains_all_hosts_and_blocks_rollouts() {
    let mut lab = Lab::newest(3);
    assert_refused(
        &lab.apply(Act::Ask { service: web(), by: by(""), request: Request::Stop }),
        "reason missing",
    );
    assert_eq!(lab.ask(Request::Stop), Reply::Done);
    for host in 1..=3 {
        lab.step(Step::Park { host: h(host) }).unwrap();
        lab.moves(host, &[PhaseKind::Draining, PhaseKind::Stopping]);
        lab.report(host, Report::Parked { fence: lab.fence(host) });
    }
    assert_refused(&lab.push("b"), "stopped");
    assert_refused(&lab.ask(Request::Restart), "stopped");
    lab.ask(Request::Drain { host: h(1) });
    lab.ask(Request::Admit { host: h(2) });
    let is_out = |lab: &Lab, host| lab.fleet.assignment(&h(host)).services[&web()].parked;
    assert!(is_out(&lab, 2), "an admit does not end a stop");
    assert_eq!(lab.ask(Request::Start), Reply::Done);
    assert_eq!([1, 2, 3].map(|host| is_out(&lab, host)), [true, false, false]);
}

#[test]
fn stop_is_refused_during_rollout_or_at_level_1() {
    assert_refused(&Lab::serving(1).ask(Request::Stop), "not now");
    let mut lab = Lab::newest(1);
    lab.pushed("b");
    assert_refused(&lab.ask(Request::Stop), "busy");
}

#[test]
fn crash_loop_leaves_other_events_in_place() {
    let mut lab = Lab::newest(1);
    let before = lab.fleet.events.iter().filter(|event| !event.is_flap()).count();
    for _ in 0..EVENTS_KEPT {
        lab.availability(1, Availability::Out, Cause::Release);
        lab.availability(1, Availability::In, Cause::Release);
    }
    assert_eq!(lab.fleet.events.len(), before + FLAPS_KEPT);
}
