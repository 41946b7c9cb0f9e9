//! The choice between replacing a release and starting beside it.

use super::*;

fn port_report(port: u16) -> Report {
    Report::Overlap(Overlap { port: Some(port), ..Overlap::default() })
}

/// Runs `prepare`, grants `h1` a change, and returns whether it replaces the old release or starts
/// beside it.
fn order_after(prepare: impl FnOnce(&mut Fixture) -> Reply) -> Order {
    let mut fixture = Fixture::serving(1);
    fixture.apply(Mutation::RaiseLevel { level: 2 });
    fixture.report(1, port_report(180));
    prepare(&mut fixture);
    fixture.push_and_stage("b");
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    let order = fixture.host_service(1).change.as_ref().unwrap().order;
    fixture.report(1, port_report(999));
    assert_eq!(fixture.host_service(1).change, None, "a grant for another port is revoked");
    order
}

#[test]
fn order_depends_on_host_policy_and_proven_port() {
    let report_retiring = |fixture: &mut Fixture, release| {
        fixture.report(
            1,
            Report::Overlap(Overlap { port: Some(180), retiring: Some(id(release)), warm: true }),
        )
    };
    let replace = Request::SetPolicy { policy: Policy { beside: false, ..policy(1) } };
    assert_eq!(
        order_after(|fixture| fixture.mark_silent(1)),
        Order::Trial,
        "a silent host may be in service"
    );
    assert_eq!(order_after(|fixture| fixture.submit(replace)), Order::Replace);
    for (second_port, order) in [(180, Order::Beside), (181, Order::Trial)] {
        let prove_port = |fixture: &mut Fixture| {
            report_retiring(fixture, "z");
            fixture.report(1, port_report(second_port))
        };
        assert_eq!(order_after(prove_port), order);
    }
    for (release, order) in [("z", Order::Replace), ("b", Order::Beside)] {
        let take_out = |fixture: &mut Fixture| {
            report_retiring(fixture, release);
            fixture.report_out(1, Cause::Infrastructure)
        };
        assert_eq!(order_after(take_out), order, "out, and {release} drains");
    }
}

/// A fleet whose hosts all have a second port.
fn with_ports(hosts: u32, policy: Policy) -> Fixture {
    let mut fixture = Fixture::serving_with(hosts, policy);
    fixture.apply(Mutation::RaiseLevel { level: 2 });
    for host in 1..=hosts {
        fixture.report(host, port_report(180));
    }
    fixture
}

fn order_of_first_host(fixture: &mut Fixture) -> Order {
    fixture.start_wave(&[1]);
    fixture.grant(1).unwrap();
    fixture.host_service(1).change.as_ref().unwrap().order
}

#[test]
fn failed_overlapping_restart_requires_a_new_trial() {
    for (phase, order) in [(PhaseKind::Probing, Order::Trial), (PhaseKind::Soaking, Order::Beside)]
    {
        let mut fixture = with_ports(1, policy(1));
        fixture.report(
            1,
            Report::Overlap(Overlap { port: Some(180), retiring: Some(id("z")), warm: true }),
        );
        fixture.report(1, port_report(180));
        fixture.submit(Request::Restart);
        fixture.report_staged("a");
        fixture.step(Step::EndStaging { rollout: fixture.active(), dropped: Vec::new() }).unwrap();
        assert_eq!(order_of_first_host(&mut fixture), Order::Trial);
        fixture.report_phases(1, &[PhaseKind::Starting]);
        let failure = Failure { phase, ..failure(Cause::Infrastructure) };
        fixture.report(1, Report::Failed { fence: fixture.fence(1), failure });
        fixture.report_reverted(1);
        fixture.submit(Request::Abort { leave: true });
        fixture.push_and_stage("b");
        assert_eq!(order_of_first_host(&mut fixture), order, "after a failure while {phase}");
    }
}

#[test]
fn trial_requires_a_fallback_release() {
    let mut fixture = with_ports(2, Policy { on_failure: OnFailure::Pause, ..policy(1) });
    fixture.push_and_stage("b");
    assert_eq!(order_of_first_host(&mut fixture), Order::Trial);
    fixture.finish_change(1);
    fixture.end_wave();
    fixture.start_wave(&[2]);
    fixture.grant(2).unwrap();
    fixture.begin_change(2);
    fixture.report_failed(2);
    fixture.report_reverted(2);
    fixture.submit(Request::Abort { leave: true });
    fixture.push_and_stage("c");
    assert_eq!(fixture.host_service(1).availability, Availability::In);
    assert_eq!(order_of_first_host(&mut fixture), Order::Replace);
}

#[test]
fn overlap_is_refused_below_level_2() {
    let mut fixture = Fixture::serving(1);
    assert_eq!(fixture.fleet.assignment(&h(1)).services[&web()].overlap, None);
    assert_refused(&fixture.report(1, port_report(180)), "not now");
    let policy = Policy { beside: false, ..policy(1) };
    assert_refused(&fixture.submit(Request::SetPolicy { policy }), "not now");
}

#[test]
fn only_a_completed_warm_overlap_proves_a_port() {
    for warm in [true, false] {
        let mut fixture = with_ports(1, policy(1));
        fixture.apply(Mutation::RaiseLevel { level: LEVEL_3 });
        fixture.push_and_stage("b");
        assert_eq!(order_of_first_host(&mut fixture), Order::Trial);
        let fence = fixture.fence(1);
        fixture.report(
            1,
            Report::PhaseChanged {
                fence,
                from: PhaseKind::Granted,
                to: PhaseKind::Starting,
                reason: None,
            },
        );
        fixture
            .report(1, Report::Overlap(Overlap { port: Some(180), retiring: Some(id("a")), warm }));
        assert!(fixture.service().overlapped_ports().is_empty());
        assert_eq!(fixture.report(1, Report::Changed { fence }), Reply::Done);
        assert_eq!(fixture.service().overlapped_ports().contains(&180), warm);
    }
}
