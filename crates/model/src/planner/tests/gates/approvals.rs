//! Approval rules, and attempts to bypass them.

use super::*;

fn gated(hosts: u32, at: GatePoint) -> Fixture {
    Fixture::new(hosts, |it| it.gates = vec![approval(at)])
}

#[test]
fn approvers_must_be_distinct_authenticated_non_pushers() {
    let mut fixture =
        Fixture::new(2, |it| it.gates = vec![Gate { approvals: 2, ..approval(GatePoint::Start) }]);
    let rollout = fixture.push("b");
    assert_refused(&fixture.approve("ann", rollout), "another deployer");
    assert_refused(
        &fixture.submit(Operator::new("bob", ""), Request::Approve { rollout, gate: None }),
        "authenticated",
    );
    fixture.approve("bob", rollout);
    assert_eq!(fixture.approve("bob", rollout), Reply::Done);
    assert_eq!(fixture.wait(60), "aa");
    assert_eq!(fixture.holds(), [("gate_approval", true)]);
    fixture.assert_step_refused(Step::EndStaging { rollout, dropped: Vec::new() });
    fixture.harness.change_leader();
    fixture.approve("cem", rollout);
    assert_eq!(fixture.wait(60), "bb");
}

#[test]
fn self_approval_counts_only_while_policy_allows_it() {
    let mut fixture = Fixture::new(1, |it| {
        it.gates = vec![Gate { self_approval: true, ..approval(GatePoint::Start) }];
    });
    let rollout = fixture.push("b");
    fixture.approve("ann", rollout);
    fixture.set_policy(|it| it.gates[0].self_approval = false);
    assert_eq!(fixture.wait(60), "a");
    fixture.set_policy(|it| it.gates[0].self_approval = true);
    assert_eq!(fixture.wait(60), "b");
}

#[test]
fn superseding_push_inherits_no_approval() {
    let mut fixture = gated(1, GatePoint::Start);
    let first = fixture.push("b");
    fixture.approve("bob", first);
    fixture.push("c");
    assert_eq!(fixture.phase(first), "superseded");
    let Reply::Accepted(repeated) = fixture.submit(person("ci"), push("b", None)) else {
        panic!("not accepted")
    };
    assert_refused(&fixture.approve("ann", repeated), "another deployer");
    assert_eq!(fixture.wait(60), "a");
}

#[test]
fn late_approval_does_not_count_for_the_next_gate() {
    let mut fixture = Fixture::new(3, |it| {
        it.gates = vec![approval(GatePoint::Start), approval(GatePoint::Wave)];
    });
    let rollout = fixture.push("b");
    fixture.approve("bob", rollout);
    fixture.wait(5);
    assert_refused(&fixture.approve("cem", rollout), "in advance");
    assert_eq!(fixture.wait(60), "baa");
    fixture.assert_step_refused(Step::StartWave { rollout, hosts: vec!["h2".parse().unwrap()] });
    fixture.approve("bob", rollout);
    assert_eq!(fixture.wait(60), "bbb");
}

#[test]
fn single_wave_is_approved_before_it_completes() {
    let mut fixture = gated(1, GatePoint::Wave);
    let rollout = fixture.push("b");
    fixture.wait(60);
    fixture.assert_step_refused(Step::Complete { rollout });
    fixture.approve("bob", rollout);
    fixture.wait(1);
    assert_eq!(fixture.phase(rollout), "completed");
}

#[test]
fn repeated_pushes_get_no_second_canary() {
    let mut fixture = gated(3, GatePoint::Wave);
    for name in ["b", "c", "d"] {
        fixture.push(name);
        fixture.wait(8);
    }
    assert_eq!(fixture.wait(90), "daa");
    assert_refused(&fixture.submit(person("ann"), Request::Abort { leave: true }), "operator");
    assert_eq!(fixture.submit_as_operator(Request::Abort { leave: true }), Reply::Done);
    fixture.push("d");
    assert_eq!(fixture.wait(60), "daa");
}

#[test]
fn new_hosts_get_the_completed_release_at_every_gate() {
    for (at, releases) in
        [(GatePoint::Start, "aaaa"), (GatePoint::Wave, "aaba"), (GatePoint::Done, "bbba")]
    {
        let mut fixture = gated(2, at);
        fixture.join("h3");
        fixture.push("b");
        fixture.wait(90);
        fixture.join("h4");
        assert_eq!(fixture.wait(60), releases);
    }
}

#[test]
fn gated_policy_needs_an_operator_and_current_client() {
    let mut fixture = gated(1, GatePoint::Wave);
    let stored = fixture.service().policy.clone();
    let wide = Policy { canary: 10_000.try_into().unwrap(), ..stored.clone() };
    assert_refused(&fixture.submit(person("ann"), push("b", Some(wide.clone()))), "operator");
    assert_refused(
        &fixture.submit(person("olga"), Request::SetPolicy { policy: DEFAULTS }),
        "would drop",
    );
    assert!(matches!(fixture.submit(person("ann"), push("b", Some(stored))), Reply::Accepted(_)));
    assert!(matches!(fixture.submit_as_operator(push("c", Some(wide))), Reply::Accepted(_)));
}
