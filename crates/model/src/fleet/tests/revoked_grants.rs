//! P1 holds when a change starts: unstarted grants are revoked if capacity drops.

use super::*;

fn granted() -> Lab {
    let mut lab = Lab::serving_with(4, policy(2));
    lab.staged("b");
    lab.wave(&[1, 2, 3, 4]);
    lab.grant(1).unwrap();
    lab.grant(2).unwrap();
    lab
}

#[test]
fn grant_is_revoked_when_capacity_drops() {
    type Falls = fn(&mut Lab);
    let table: &[(&str, Falls)] = &[
        ("out", |lab| drop(lab.report_out(4, Cause::Surroundings))),
        ("silent", |lab| drop(lab.silent(4))),
        ("less may be out", |lab| drop(lab.ask(Request::SetPolicy { policy: policy(1) }))),
    ];
    for (what, falls) in table {
        let mut lab = granted();
        let rollout = lab.active();
        let fence = lab.fence(2);
        falls(&mut lab);
        assert!(lab.here(1).change.is_some(), "{what}: the older grant stays");
        assert_eq!(lab.here(2).change, None, "{what}");
        assert_eq!(lab.part(rollout, 2), PartState::Pending, "{what}");
        let from = PhaseKind::Granted;
        let to = PhaseKind::Draining;
        assert_refused(&lab.report(2, Report::Moved { fence, from, to, reason: None }), "outdated");
    }
}

#[test]
fn started_change_is_not_revoked() {
    let mut lab = granted();
    lab.begins(1);
    lab.begins(2);
    lab.report_out(4, Cause::Surroundings);
    lab.silent(3);
    lab.changes(1);
    lab.changes(2);
}

#[test]
fn including_an_unavailable_host_revokes_a_grant() {
    let mut lab = Lab::serving_with(4, policy(2));
    lab.report_out(4, Cause::Surroundings);
    lab.ask(Request::Exclude { host: h(4) });
    lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.grant(1).unwrap();
    lab.grant(2).unwrap();
    lab.ask(Request::Include { host: h(4) });
    assert_eq!(lab.here(2).change, None);
}

#[test]
fn recovered_host_needs_budget_for_its_grant() {
    let mut lab = Lab::serving(3);
    lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.report_out(1, Cause::Surroundings);
    lab.report_out(2, Cause::Surroundings);
    lab.grant(1).unwrap();
    lab.availability(1, Availability::In, Cause::Surroundings);
    assert_eq!(lab.here(1).change, None, "h2 uses the whole budget");
    assert_eq!(lab.grant(2), Ok(()));
}

#[test]
fn host_that_stays_out_keeps_its_grant() {
    let mut lab = Lab::serving(3);
    lab.staged("b");
    lab.wave(&[1, 2, 3]);
    lab.report_out(1, Cause::Surroundings);
    lab.grant(1).unwrap();
    lab.report_out(2, Cause::Surroundings);
    assert!(lab.here(1).change.is_some());
    lab.changes(1);
}
