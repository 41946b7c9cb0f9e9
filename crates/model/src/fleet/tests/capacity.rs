//! Every grant respects P1 and the slot limit.

use super::*;
use crate::termination::{Initiator, Notice, requests};

/// A fleet that is about to change `h1`, with `max_unavailable` set to `limit`.
fn rolling(hosts: u32, limit: u32) -> Lab {
    let mut lab = Lab::serving_with(hosts, policy(limit));
    lab.staged("b");
    let all: Vec<u32> = (1..=hosts).collect();
    lab.wave(&all);
    lab
}

fn describe_hosts(fleet: &Fleet) -> Vec<String> {
    let name = web();
    let out = fleet.declaring(&name).map(|(host, here)| {
        format!(
            "{host} {} counts={} change={}",
            here.availability,
            here.counts_toward_capacity(),
            here.change.is_some()
        )
    });
    out.collect()
}

#[test]
fn unavailable_hosts_count_against_the_budget() {
    type Prepare = fn(&mut Lab);
    let table: &[(&str, Prepare, Option<&str>)] = &[
        ("all serve", |_| (), None),
        ("one is out", |lab| drop(lab.report_out(2, Cause::Surroundings)), Some("budget")),
        ("one is silent", |lab| drop(lab.silent(2)), Some("budget")),
        ("one is granted", |lab| lab.grant(2).unwrap(), Some("no free slot")),
        ("one is excluded while out", excluded, None),
        ("one was never in service", |lab| drop(lab.enrol(4)), None),
        ("one is gone", |lab| drop(lab.terminate(2)), None),
        ("the host is out itself", |lab| drop(lab.report_out(1, Cause::Surroundings)), None),
        ("the host is silent itself", |lab| drop(lab.silent(1)), None),
        ("both are out", both_out, None),
        ("both are silent", both_silent, Some("budget")),
    ];
    for (what, prepare, expected) in table {
        let mut lab = rolling(3, 1);
        prepare(&mut lab);
        let result = lab.grant(1);
        let actual = result.as_ref().err().map(Refusal::word);
        assert_eq!(actual, *expected, "{what}: {:?}", describe_hosts(&lab.fleet));
    }
}

fn excluded(lab: &mut Lab) {
    lab.report_out(2, Cause::Surroundings);
    lab.ask(Request::Exclude { host: h(2) });
}

fn both_out(lab: &mut Lab) {
    lab.report_out(1, Cause::Surroundings);
    lab.report_out(2, Cause::Surroundings);
}

fn both_silent(lab: &mut Lab) {
    lab.silent(1);
    lab.silent(2);
}

#[test]
fn unhealthy_host_takes_a_slot_but_no_budget() {
    let mut lab = rolling(3, 1);
    lab.report_out(1, Cause::Surroundings);
    lab.report_out(2, Cause::Surroundings);
    assert_eq!(lab.grant(1), Ok(()));
    assert_step_refused(&lab.grant(2), "no free slot");
    assert_step_refused(&lab.grant(3), "no free slot");
    lab.changes(1);
    assert_step_refused(&lab.grant(3), "budget");
    assert_eq!(lab.grant(2), Ok(()));
}

#[test]
fn slot_count_equals_max_unavailable() {
    let mut lab = rolling(4, 2);
    assert_eq!(lab.grant(1), Ok(()));
    assert_eq!(lab.grant(2), Ok(()));
    assert_step_refused(&lab.grant(3), "no free slot");
    lab.changes(1);
    assert_eq!(lab.grant(3), Ok(()));
    assert_step_refused(&lab.grant(4), "no free slot");
}

#[test]
fn host_that_was_never_in_service_needs_no_slot() {
    let mut lab = Lab::bare(3);
    lab.staged("a");
    lab.wave(&[1, 2, 3]);
    for host in 1..=3 {
        assert_eq!(lab.grant(host), Ok(()), "h{host}");
    }
    assert!(!lab.here(1).counted);
    lab.changes(1);
    assert!(lab.here(1).counted, "it counts from its first time in service");
}

#[test]
fn terminating_host_drains_without_a_free_slot() {
    let mut lab = rolling(3, 1);
    lab.grant(1).unwrap();
    lab.begins(1);
    let notice = Notice { taker: Initiator::Group, reason: "it ends".into() };
    for (service, by, request) in requests(Some(&notice), &h(2), &lab.fleet.assignment(&h(2))) {
        assert_eq!(lab.apply(Act::Ask { service, by, request }), Reply::Done);
    }
    assert_eq!(lab.step(Step::Park { host: h(2) }), Ok(()));
    assert_eq!(requests(Some(&notice), &h(2), &lab.fleet.assignment(&h(2))), [], "the requests are not repeated");
}

#[test]
fn included_host_counts_again() {
    let mut lab = rolling(3, 1);
    excluded(&mut lab);
    lab.ask(Request::Include { host: h(2) });
    assert_step_refused(&lab.grant(1), "budget");
}

#[test]
fn host_with_a_broken_slot_still_counts_as_out() {
    let mut lab = rolling(3, 1);
    lab.grant(1).unwrap();
    lab.begins(1);
    assert_eq!(lab.ask(Request::BreakSlot { host: h(1) }), Reply::Done);
    assert_step_refused(&lab.grant(2), "budget");
    assert_eq!(lab.grant(1), Ok(()), "it is out, and may be repaired");
}

#[test]
fn rollback_has_own_slots_but_shares_the_budget() {
    let parallel_policy = Policy { rollback_parallel: 3.try_into().unwrap(), ..policy(2) };
    let mut lab = Lab::serving_with(4, parallel_policy);
    lab.staged("b");
    lab.wave(&[1, 2, 3, 4]);
    for host in [1, 2, 3] {
        lab.grant(host).unwrap();
        lab.changes(host);
    }
    lab.report_out(1, Cause::Surroundings);
    lab.ask(Request::Abort { leave: false });
    lab.wave(&[1, 2, 3]);
    assert_eq!(lab.grant(1), Ok(()), "out already");
    assert_eq!(lab.grant(2), Ok(()));
    assert_step_refused(&lab.grant(3), "budget");
    lab.report_out(3, Cause::Surroundings);
    assert_eq!(lab.here(2).change, None, "h2 has not begun, and one more is out now");
    assert_eq!(lab.grant(3), Ok(()), "the third slot");
}
