//! Approval rules, and attempts to bypass them.

use super::*;

fn gated(hosts: u32, at: GatePoint) -> Rig {
    Rig::new(hosts, |it| it.gates = vec![approval(at)])
}

#[test]
fn only_distinct_authenticated_others_count() {
    let mut rig = Rig::new(2, |it| it.gates = vec![Gate { approvals: 2, ..approval(GatePoint::Start) }]);
    let rollout = rig.push("b");
    assert_refused(&rig.approve("ann", rollout), "another deployer");
    assert_refused(
        &rig.ask(Operator::new("bob", ""), Request::Approve { rollout, gate: None }),
        "authenticated",
    );
    rig.approve("bob", rollout);
    assert_eq!(rig.approve("bob", rollout), Reply::Done);
    assert_eq!(rig.wait(60), "aa");
    assert_eq!(rig.holds(), [("gate_approval", true)]);
    rig.assert_step_refused(Step::EndStaging { rollout, dropped: Vec::new() });
    rig.play.change_leader();
    rig.approve("cem", rollout);
    assert_eq!(rig.wait(60), "bb");
}

#[test]
fn a_self_approval_counts_only_while_the_policy_allows_it() {
    let mut rig =
        Rig::new(1, |it| it.gates = vec![Gate { self_approval: true, ..approval(GatePoint::Start) }]);
    let rollout = rig.push("b");
    rig.approve("ann", rollout);
    rig.set_policy(|it| it.gates[0].self_approval = false);
    assert_eq!(rig.wait(60), "a");
    rig.set_policy(|it| it.gates[0].self_approval = true);
    assert_eq!(rig.wait(60), "b");
}

#[test]
fn a_newer_push_replaces_a_waiting_one_and_inherits_no_approval() {
    let mut rig = gated(1, GatePoint::Start);
    let first = rig.push("b");
    rig.approve("bob", first);
    rig.push("c");
    assert_eq!(rig.phase(first), "superseded");
    let Reply::Accepted(again) = rig.ask(person("ci"), push("b", None)) else { panic!("not accepted") };
    assert_refused(&rig.approve("ann", again), "another deployer");
    assert_eq!(rig.wait(60), "a");
}

#[test]
fn a_late_approval_does_not_count_for_the_next_gate() {
    let mut rig = Rig::new(3, |it| it.gates = vec![approval(GatePoint::Start), approval(GatePoint::Wave)]);
    let rollout = rig.push("b");
    rig.approve("bob", rollout);
    rig.wait(5);
    assert_refused(&rig.approve("cem", rollout), "in advance");
    assert_eq!(rig.wait(60), "baa");
    rig.assert_step_refused(Step::StartWave { rollout, hosts: vec!["h2".parse().unwrap()] });
    rig.approve("bob", rollout);
    assert_eq!(rig.wait(60), "bbb");
}

#[test]
fn a_single_wave_is_approved_before_it_completes() {
    let mut rig = gated(1, GatePoint::Wave);
    let rollout = rig.push("b");
    rig.wait(60);
    rig.assert_step_refused(Step::Complete { rollout });
    rig.approve("bob", rollout);
    rig.wait(1);
    assert_eq!(rig.phase(rollout), "completed");
}

#[test]
fn repeated_pushes_get_no_second_canary() {
    let mut rig = gated(3, GatePoint::Wave);
    for name in ["b", "c", "d"] {
        rig.push(name);
        rig.wait(8);
    }
    assert_eq!(rig.wait(90), "daa");
    assert_refused(&rig.ask(person("ann"), Request::Abort { leave: true }), "operator");
    assert_eq!(rig.operate(Request::Abort { leave: true }), Reply::Done);
    rig.push("d");
    assert_eq!(rig.wait(60), "daa");
}

#[test]
fn new_hosts_get_the_completed_release_at_every_gate() {
    for (at, releases) in [(GatePoint::Start, "aaaa"), (GatePoint::Wave, "aaba"), (GatePoint::Done, "bbba")] {
        let mut rig = gated(2, at);
        rig.join("h3");
        rig.push("b");
        rig.wait(90);
        rig.join("h4");
        assert_eq!(rig.wait(60), releases);
    }
}

#[test]
fn only_an_operator_with_a_current_client_changes_a_gated_policy() {
    let mut rig = gated(1, GatePoint::Wave);
    let stored = rig.service().policy.clone();
    let wide = Policy { canary: 10_000.try_into().unwrap(), ..stored.clone() };
    assert_refused(&rig.ask(person("ann"), push("b", Some(wide.clone()))), "operator");
    assert_refused(&rig.ask(person("olga"), Request::SetPolicy { policy: DEFAULTS }), "would drop");
    assert!(matches!(rig.ask(person("ann"), push("b", Some(stored))), Reply::Accepted(_)));
    assert!(matches!(rig.operate(push("c", Some(wide))), Reply::Accepted(_)));
}
