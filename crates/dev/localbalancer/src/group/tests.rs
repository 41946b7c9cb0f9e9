use super::*;

fn target(port: u16) -> Target {
    Target { host: format!("h{port}").parse().unwrap(), address: ([127, 0, 0, 1], port).into() }
}

/// A group whose thresholds are 2, with these targets in service.
fn group(in_service: &[u16]) -> Group {
    let mut group = Group::new(GroupOptions::default());
    for port in in_service {
        let epoch = group.register(target(*port)).unwrap();
        group.record_check(epoch, Ok(()));
        group.record_check(epoch, Ok(()));
    }
    group.reset_counters();
    group
}

fn state(group: &Group, port: u16) -> TargetState {
    group.describe(&target(port)).state
}

fn failed() -> Result<(), String> {
    Err("answered 503".to_owned())
}

#[test]
fn requests_go_round_robin_to_targets_in_service_only() {
    let mut group = group(&[1, 2, 3]);
    group.register(target(4));
    let epoch = group.register(target(5)).unwrap();
    group.record_check(epoch, failed());
    group.record_check(epoch, failed());
    let mut ports: Vec<u16> = (0..6).map(|_| group.pick().unwrap().route.address.port()).collect();
    assert_eq!(ports[..3], ports[3..]);
    ports.sort_unstable();
    assert_eq!(ports, [1, 1, 2, 2, 3, 3]);
}

#[test]
fn request_without_target_counts_as_failed() {
    let mut group = Group::new(GroupOptions::default());
    group.register(target(1));
    assert!(group.pick().is_none());
    assert_eq!((group.counters().requests, group.counters().failed()), (1, 1));
}

#[test]
fn thresholds_count_consecutive_checks() {
    let mut group = Group::new(GroupOptions::default());
    let epoch = group.register(target(1)).unwrap();
    let table = [
        (Ok(()), TargetState::Initial),
        (failed(), TargetState::Initial),
        (Ok(()), TargetState::Initial),
        (Ok(()), TargetState::InService),
        (failed(), TargetState::InService),
        (Ok(()), TargetState::InService),
        (failed(), TargetState::InService),
        (failed(), TargetState::Unhealthy),
        (Ok(()), TargetState::Unhealthy),
        (failed(), TargetState::Unhealthy),
        (Ok(()), TargetState::Unhealthy),
        (Ok(()), TargetState::InService),
    ];
    for (row, (outcome, expected)) in table.into_iter().enumerate() {
        group.record_check(epoch, outcome);
        assert_eq!(state(&group, 1), expected, "row {row}");
    }
}

#[test]
fn drain_waits_for_the_last_request() {
    let mut group = group(&[1]);
    let first = group.pick().unwrap();
    let second = group.pick().unwrap();
    assert!(group.deregister(&target(1)).is_some());
    assert!(group.deregister(&target(1)).is_none(), "leaving twice started a second delay");
    assert!(group.pick().is_none(), "a draining target was picked");
    group.finish_request(first.member, RequestOutcome::Completed);
    assert_eq!(state(&group, 1), TargetState::Draining);
    group.finish_request(second.member, RequestOutcome::BrokenAnswer);
    assert_eq!(state(&group, 1), TargetState::Absent);
    assert!(!second.route.abort.is_cancelled());
    assert_eq!((group.counters().completed, group.counters().broken_answer), (1, 1));
}

#[test]
fn expired_drain_cuts_in_flight_requests() {
    let mut group = group(&[1]);
    let pick = group.pick().unwrap();
    let epoch = group.deregister(&target(1)).unwrap();
    assert!(!pick.route.abort.is_cancelled());
    group.expire(epoch);
    assert!(pick.route.abort.is_cancelled());
    assert_eq!(state(&group, 1), TargetState::Absent);
    group.finish_request(pick.member, RequestOutcome::Aborted);
    assert_eq!(group.counters().cut, 1);
}

#[test]
fn stale_checks_and_timers_are_ignored() {
    let mut group = group(&[1]);
    let pick = group.pick().unwrap();
    let stale_epoch = group.deregister(&target(1)).unwrap();
    group.record_check(stale_epoch, Ok(()));
    group.record_check(stale_epoch, Ok(()));
    assert_eq!(state(&group, 1), TargetState::Draining, "a check made a draining target healthy");
    let epoch = group.register(target(1)).unwrap();
    assert_eq!(state(&group, 1), TargetState::Initial);
    group.expire(stale_epoch);
    assert_eq!(state(&group, 1), TargetState::Initial, "a stale drain timer removed the target");
    assert!(group.should_check(epoch) && !group.should_check(stale_epoch));
    group.finish_request(pick.member, RequestOutcome::Completed);
    assert_eq!(state(&group, 1), TargetState::Initial);
}

#[test]
fn removal_without_drain_aborts_requests() {
    let mut group = group(&[1, 2]);
    let picks = [group.pick().unwrap(), group.pick().unwrap()];
    group.remove(&target(1));
    for pick in picks {
        assert_eq!(pick.route.abort.is_cancelled(), pick.route.address.port() == 1);
    }
}

#[test]
fn minimum_in_service_persists_until_reset() {
    let mut group = group(&[1, 2, 3]);
    group.deregister(&target(2));
    let epoch = group.register(target(2)).unwrap();
    group.record_check(epoch, Ok(()));
    group.record_check(epoch, Ok(()));
    assert_eq!((group.counters().in_service, group.counters().in_service_min), (3, 2));
    group.reset_counters();
    assert_eq!((group.counters().in_service, group.counters().in_service_min), (3, 3));
}

#[test]
fn target_changes_are_recorded_with_timestamps() {
    use std::time::{Duration, SystemTime};
    let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    let mut group = group(&[1]);
    group.stamp(at(1));
    let pick = group.pick().unwrap();
    group.deregister(&target(1)).unwrap();
    group.stamp(at(2));
    group.finish_request(pick.member, RequestOutcome::Completed);
    group.stamp(at(3));
    let history: Vec<_> =
        group.changes().into_iter().map(|change| (change.at, change.state)).collect();
    let expected = [
        (at(1), TargetState::Initial),
        (at(1), TargetState::InService),
        (at(2), TargetState::Draining),
        (at(3), TargetState::Absent),
    ];
    assert_eq!(history, expected);
}
