//! Which order a grant has.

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
    assert_eq!(lab.here(1).change, None, "a grant for another port is taken back");
    order
}

#[test]
fn it_depends_on_the_host_the_policy_and_whether_the_port_has_worked() {
    let drains = |lab: &mut Lab, release| {
        lab.report(1, Report::Overlap(Overlap { port: Some(180), retiring: Some(id(release)), warm: true }))
    };
    let replace = Request::SetPolicy { policy: Policy { beside: false, ..policy(1) } };
    assert_eq!(order_after(|lab| lab.silent(1)), Order::Trial, "it may well be in service");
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
            lab.falls_out(1, Cause::Surroundings)
        };
        assert_eq!(order_after(out), order, "out, and {release} drains");
    }
}

#[test]
fn nothing_of_it_is_taken_while_an_older_agent_may_vote() {
    let mut lab = Lab::serving(1);
    assert_eq!(lab.fleet.assignment(&h(1)).services[&web()].overlap, None);
    assert_refused(&lab.report(1, port(180)), "not now");
    let policy = Policy { beside: false, ..policy(1) };
    assert_refused(&lab.ask(Request::SetPolicy { policy }), "not now");
}
