//! Promise P1 (capacity) holds when a change starts: unstarted grants are revoked if capacity
//! drops.

use super::*;

fn granted() -> Fixture {
    let mut fixture = Fixture::serving_with(4, policy(2));
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3, 4]);
    fixture.grant(1).unwrap();
    fixture.grant(2).unwrap();
    fixture
}

#[test]
fn grant_is_revoked_when_capacity_drops() {
    type ReduceCapacity = fn(&mut Fixture);
    let table: &[(&str, ReduceCapacity)] = &[
        ("out", |fixture| drop(fixture.report_out(4, Cause::Infrastructure))),
        ("silent", |fixture| drop(fixture.mark_silent(4))),
        ("lower max_unavailable", |fixture| {
            drop(fixture.submit(Request::SetPolicy { policy: policy(1) }));
        }),
    ];
    for (case, reduce_capacity) in table {
        let mut fixture = granted();
        let rollout = fixture.active();
        let fence = fixture.fence(2);
        reduce_capacity(&mut fixture);
        assert!(fixture.host_service(1).change.is_some(), "{case}: the older grant stays");
        assert_eq!(fixture.host_service(2).change, None, "{case}");
        assert_eq!(fixture.part(rollout, 2), PartState::Pending, "{case}");
        let from = PhaseKind::Granted;
        let to = PhaseKind::Draining;
        assert_refused(
            &fixture.report(2, Report::PhaseChanged { fence, from, to, reason: None }),
            "outdated",
        );
    }
}

#[test]
fn started_change_is_not_revoked() {
    let mut fixture = granted();
    fixture.begin_change(1);
    fixture.begin_change(2);
    fixture.report_out(4, Cause::Infrastructure);
    fixture.mark_silent(3);
    fixture.finish_change(1);
    fixture.finish_change(2);
}

#[test]
fn including_an_unavailable_host_revokes_a_grant() {
    let mut fixture = Fixture::serving_with(4, policy(2));
    fixture.report_out(4, Cause::Infrastructure);
    fixture.submit(Request::Exclude { host: h(4) });
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.grant(1).unwrap();
    fixture.grant(2).unwrap();
    fixture.submit(Request::Include { host: h(4) });
    assert_eq!(fixture.host_service(2).change, None);
}

#[test]
fn recovered_host_needs_budget_for_its_grant() {
    let mut fixture = Fixture::serving(3);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.report_out(1, Cause::Infrastructure);
    fixture.report_out(2, Cause::Infrastructure);
    fixture.grant(1).unwrap();
    fixture.report_availability(1, Availability::In, Cause::Infrastructure);
    assert_eq!(fixture.host_service(1).change, None, "h2 uses the whole budget");
    assert_eq!(fixture.grant(2), Ok(()));
}

#[test]
fn host_that_stays_out_keeps_its_grant() {
    let mut fixture = Fixture::serving(3);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1, 2, 3]);
    fixture.report_out(1, Cause::Infrastructure);
    fixture.grant(1).unwrap();
    fixture.report_out(2, Cause::Infrastructure);
    assert!(fixture.host_service(1).change.is_some());
    fixture.finish_change(1);
}
