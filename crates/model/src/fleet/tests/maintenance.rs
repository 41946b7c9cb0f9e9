//! Stops of whole services, drains of whole hosts, and crash loops.

use super::*;

#[test]
fn stop_drains_all_hosts_and_blocks_rollouts() {
    let mut fixture = Fixture::at_newest_level(3);
    assert_refused(
        &fixture.apply(Mutation::Request { service: web(), by: by(""), request: Request::Stop }),
        "reason missing",
    );
    assert_eq!(fixture.submit(Request::Stop), Reply::Done);
    for host in 1..=3 {
        fixture.step(Step::Park { host: h(host) }).unwrap();
        fixture.report_phases(host, &[PhaseKind::Draining, PhaseKind::Stopping]);
        fixture.report(host, Report::Parked { fence: fixture.fence(host) });
    }
    assert_refused(&fixture.push("b"), "stopped");
    assert_refused(&fixture.submit(Request::Restart), "stopped");
    fixture.submit(Request::Drain { host: h(1) });
    fixture.submit(Request::Admit { host: h(2) });
    let is_out =
        |fixture: &Fixture, host| fixture.fleet.assignment(&h(host)).services[&web()].parked;
    assert!(is_out(&fixture, 2), "an admit does not end a stop");
    assert_eq!(fixture.submit(Request::Start), Reply::Done);
    assert_eq!([1, 2, 3].map(|host| is_out(&fixture, host)), [true, false, false]);
}

#[test]
fn stop_is_refused_during_rollout_or_at_level_1() {
    assert_refused(&Fixture::serving(1).submit(Request::Stop), "not now");
    let mut fixture = Fixture::at_newest_level(1);
    fixture.push_accepted("b");
    assert_refused(&fixture.submit(Request::Stop), "busy");
}

#[test]
fn crash_loop_leaves_other_events_in_place() {
    let mut fixture = Fixture::at_newest_level(1);
    let before = fixture.fleet.events.iter().filter(|event| !event.is_flap()).count();
    for _ in 0..EVENTS_KEPT {
        fixture.report_availability(1, Availability::Out, Cause::Release);
        fixture.report_availability(1, Availability::In, Cause::Release);
    }
    assert_eq!(fixture.fleet.events.len(), before + FLAPS_KEPT);
}
