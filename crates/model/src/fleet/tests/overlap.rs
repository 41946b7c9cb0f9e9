//! The choice between replacing a release and starting beside it.

use super::*;

fn port(port: u16) -> Report {
    Report::Overlap(Overlap { port: Some(port), ..Overlap::default() })
}

fn order_after(before: impl FnOnce(&mut Lab) -> Reply) -> Order {
    let mut lab = Lab::serving(1);
    lab.apply(Act::RaiseLevel { level: 2 });
    lab.report(1, port(180));
    before(&mut lab);
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    let order = lab.here(1).change.as_ref().unwrap().order;
    lab.report(1, port(999));
    assert_eq!(lab.here(1).change, None, "a grant for another port is revoked");
    order
}

#[test]
fn order_depends_on_host_policy_and_proven_port() {
    let drains = |lab: &mut Lab, release| {
        lab.report(1, Report::Overlap(Overlap { port: Some(180), retiring: Some(id(release)), warm: true }))
    };
    let replace = Request::SetPolicy { policy: Policy { beside: false, ..policy(1) } };
    assert_eq!(order_after(|lab| lab.silent(1)), Order::Trial, "a silent host may be in service");
    assert_eq!(order_after(|lab| lab.ask(replace)), Order::Replace);
    for (now, order) in [(180, Order::Beside), (181, Order::Trial)] {
        let proven = |lab: &mut Lab| {
            drains(lab, "z");
            lab.report(1, port(now))
        };
        assert_eq!(order_after(proven), order);
    }
    for (release, order) in [("z", Order::Replace), ("b", Order::Beside)] {
        let out = |lab: &mut Lab| {
            drains(lab, release);
            lab.report_out(1, Cause::Surroundings)
        };
        assert_eq!(order_after(out), order, "out, and {release} drains");
    }
}

/// A fleet whose hosts all have a second port.
fn with_ports(hosts: u32, policy: Policy) -> Lab {
    let mut lab = Lab::serving_with(hosts, policy);
    lab.apply(Act::RaiseLevel { level: 2 });
    for host in 1..=hosts {
        lab.report(host, port(180));
    }
    lab
}

fn order_of_first_host(lab: &mut Lab) -> Order {
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.here(1).change.as_ref().unwrap().order
}

#[test]
fn failed_overlapping_restart_requires_a_new_trial() {
    for (phase, order) in [(PhaseKind::Probing, Order::Trial), (PhaseKind::Soaking, Order::Beside)] {
        let mut lab = with_ports(1, policy(1));
        lab.report(1, Report::Overlap(Overlap { port: Some(180), retiring: Some(id("z")), warm: true }));
        lab.report(1, port(180));
        lab.ask(Request::Restart);
        lab.stages("a");
        lab.step(Step::EndStaging { rollout: lab.active(), dropped: Vec::new() }).unwrap();
        assert_eq!(order_of_first_host(&mut lab), Order::Trial);
        lab.moves(1, &[PhaseKind::Starting]);
        let failure = Failure { phase, ..failure(Cause::Surroundings) };
        lab.report(1, Report::Failed { fence: lab.fence(1), failure });
        lab.reverts(1);
        lab.ask(Request::Abort { leave: true });
        lab.staged("b");
        assert_eq!(order_of_first_host(&mut lab), order, "after a failure while {phase}");
    }
}

#[test]
fn trial_requires_a_fallback_release() {
    let mut lab = with_ports(2, Policy { on_failure: OnFailure::Pause, ..policy(1) });
    lab.staged("b");
    assert_eq!(order_of_first_host(&mut lab), Order::Trial);
    lab.changes(1);
    lab.end_wave();
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    lab.reverts(2);
    lab.ask(Request::Abort { leave: true });
    lab.staged("c");
    assert_eq!(lab.here(1).availability, Availability::In);
    assert_eq!(order_of_first_host(&mut lab), Order::Replace);
}

#[test]
fn overlap_is_refused_below_level_2() {
    let mut lab = Lab::serving(1);
    assert_eq!(lab.fleet.assignment(&h(1)).services[&web()].overlap, None);
    assert_refused(&lab.report(1, port(180)), "not now");
    let policy = Policy { beside: false, ..policy(1) };
    assert_refused(&lab.ask(Request::SetPolicy { policy }), "not now");
}

#[test]
fn only_a_completed_warm_overlap_proves_a_port() {
    for warm in [true, false] {
        let mut lab = with_ports(1, policy(1));
        lab.apply(Act::RaiseLevel { level: LEVEL_3 });
        lab.staged("b");
        assert_eq!(order_of_first_host(&mut lab), Order::Trial);
        let fence = lab.fence(1);
        lab.report(
            1,
            Report::Moved { fence, from: PhaseKind::Granted, to: PhaseKind::Starting, reason: None },
        );
        lab.report(1, Report::Overlap(Overlap { port: Some(180), retiring: Some(id("a")), warm }));
        assert!(lab.service().overlapped.is_empty());
        assert_eq!(lab.report(1, Report::Changed { fence }), Reply::Done);
        assert_eq!(lab.service().overlapped.contains(&180), warm);
    }
}
