//! Every grant respects promise P1 (capacity) and the slot limit.

use super::*;
use crate::termination::{Initiator, Notice, requests};

/// A fleet that is about to change `h1`, with `max_unavailable` set to `limit`.
fn rolling(hosts: u32, limit: u32) -> Fixture {
    let mut fixture = Fixture::serving_with(hosts, policy(limit));
    fixture.push_and_stage("b");
    let all: Vec<u32> = (1..=hosts).collect();
    fixture.start_wave(&all);
    fixture
}

fn describe_hosts(fleet: &Fleet) -> Vec<String> {
    let name = web();
    let out = fleet.hosts_declaring(&name).map(|(host, host_service)| {
        format!(
            "{host} {} counts={} change={}",
            host_service.availability,
            host_service.counts_toward_capacity(),
            host_service.change.is_some()
        )
    });
    out.collect()
}

#[test]
fn unavailable_hosts_count_against_the_budget() {
    type Prepare = fn(&mut Fixture);
    let table: &[(&str, Prepare, Option<&str>)] = &[
        ("all serve", |_| (), None),
        (
            "one is out",
            |fixture| drop(fixture.report_out(2, Cause::Infrastructure)),
            Some("budget"),
        ),
        ("one is silent", |fixture| drop(fixture.mark_silent(2)), Some("budget")),
        ("one is granted", |fixture| fixture.grant(2).unwrap(), Some("no free slot")),
        ("one is excluded while out", exclude_unhealthy_host, None),
        ("one was never in service", |fixture| drop(fixture.enrol(4)), None),
        ("one is gone", |fixture| drop(fixture.terminate(2)), None),
        (
            "the host is out itself",
            |fixture| drop(fixture.report_out(1, Cause::Infrastructure)),
            None,
        ),
        ("the host is silent itself", |fixture| drop(fixture.mark_silent(1)), None),
        ("both are out", both_out, None),
        ("both are silent", both_silent, Some("budget")),
    ];
    for (case, prepare, expected) in table {
        let mut fixture = rolling(3, 1);
        prepare(&mut fixture);
        let result = fixture.grant(1);
        let actual = result.as_ref().err().map(Refusal::label);
        assert_eq!(actual, *expected, "{case}: {:?}", describe_hosts(&fixture.fleet));
    }
}

fn exclude_unhealthy_host(fixture: &mut Fixture) {
    fixture.report_out(2, Cause::Infrastructure);
    fixture.submit(Request::Exclude { host: h(2) });
}

fn both_out(fixture: &mut Fixture) {
    fixture.report_out(1, Cause::Infrastructure);
    fixture.report_out(2, Cause::Infrastructure);
}

fn both_silent(fixture: &mut Fixture) {
    fixture.mark_silent(1);
    fixture.mark_silent(2);
}

#[test]
fn unhealthy_host_takes_a_slot_but_no_budget() {
    let mut fixture = rolling(3, 1);
    fixture.report_out(1, Cause::Infrastructure);
    fixture.report_out(2, Cause::Infrastructure);
    assert_eq!(fixture.grant(1), Ok(()));
    assert_step_refused(&fixture.grant(2), "no free slot");
    assert_step_refused(&fixture.grant(3), "no free slot");
    fixture.finish_change(1);
    assert_step_refused(&fixture.grant(3), "budget");
    assert_eq!(fixture.grant(2), Ok(()));
}

#[test]
fn slot_count_equals_max_unavailable() {
    let mut fixture = rolling(4, 2);
    assert_eq!(fixture.grant(1), Ok(()));
    assert_eq!(fixture.grant(2), Ok(()));
    assert_step_refused(&fixture.grant(3), "no free slot");
    fixture.finish_change(1);
    assert_eq!(fixture.grant(3), Ok(()));
    assert_step_refused(&fixture.grant(4), "no free slot");
}

#[test]
fn host_that_was_never_in_service_needs_no_slot() {
    let mut fixture = Fixture::undeployed(3);
    fixture.push_and_stage("a");
    fixture.start_wave(&[1, 2, 3]);
    for host in 1..=3 {
        assert_eq!(fixture.grant(host), Ok(()), "h{host}");
    }
    assert!(!fixture.host_service(1).counted);
    fixture.finish_change(1);
    assert!(fixture.host_service(1).counted, "it counts from its first time in service");
}

#[test]
fn terminating_host_drains_without_a_free_slot() {
    let mut fixture = rolling(3, 1);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    let notice = Notice { initiator: Initiator::Group, reason: "it ends".into() };
    for (service, by, request) in requests(Some(&notice), &h(2), &fixture.fleet.assignment(&h(2))) {
        assert_eq!(fixture.apply(Mutation::Request { service, by, request }), Reply::Done);
    }
    assert_eq!(fixture.step(Step::Park { host: h(2) }), Ok(()));
    assert_eq!(
        requests(Some(&notice), &h(2), &fixture.fleet.assignment(&h(2))),
        [],
        "the requests are not repeated"
    );
}

#[test]
fn included_host_counts_again() {
    let mut fixture = rolling(3, 1);
    exclude_unhealthy_host(&mut fixture);
    fixture.submit(Request::Include { host: h(2) });
    assert_step_refused(&fixture.grant(1), "budget");
}

#[test]
fn host_with_a_broken_slot_still_counts_as_out() {
    let mut fixture = rolling(3, 1);
    fixture.grant(1).unwrap();
    fixture.begin_change(1);
    assert_eq!(fixture.submit(Request::BreakSlot { host: h(1) }), Reply::Done);
    assert_step_refused(&fixture.grant(2), "budget");
    assert_eq!(fixture.grant(1), Ok(()), "it is out, and may be repaired");
}

#[test]
fn rollback_has_own_slots_but_shares_the_budget() {
    let parallel_policy = Policy { rollback_parallel: 3.try_into().unwrap(), ..policy(2) };
    let mut fixture = Fixture::serving_with(4, parallel_policy);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3, 4]);
    for host in [1, 2, 3] {
        fixture.grant(host).unwrap();
        fixture.finish_change(host);
    }
    fixture.report_out(1, Cause::Infrastructure);
    fixture.submit(Request::Abort { leave: false });
    fixture.start_wave(&[1, 2, 3]);
    assert_eq!(fixture.grant(1), Ok(()), "h1 is already out, and needs no budget");
    assert_eq!(fixture.grant(2), Ok(()));
    assert_step_refused(&fixture.grant(3), "budget");
    fixture.report_out(3, Cause::Infrastructure);
    assert_eq!(fixture.host_service(2).change, None, "h2 has not begun, and one more is out now");
    assert_eq!(fixture.grant(3), Ok(()), "h3 is already out, and the rollback has a free slot");
}
