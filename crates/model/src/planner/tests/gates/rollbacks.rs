//! Rollbacks of one service, and attempts to go forward again.

use super::{
    closures::{closed, office_hours},
    *,
};

fn revert(from: Option<&str>, to: Option<&str>) -> Request {
    let id = |name| release(name).id;
    Request::Revert(Revert { from: from.map(id), to: to.map(id), ..Revert::default() })
}

/// Two hosts on which `a` and then these releases have completed.
fn after(releases: &str) -> Rig {
    let mut rig = Rig::new(2, |_| ());
    for name in releases.split(' ') {
        rig.push(name);
        rig.wait(45);
    }
    rig
}

fn freeze(rig: &mut Rig) {
    rig.play.apply(Act::Freeze { by: person("olga") });
}

fn legacy_reason(target: &str) -> Operator {
    Operator::new("ann", format!("roll back to {target}"))
}

#[test]
fn no_route_returns_to_a_rolled_back_release_in_a_freeze() {
    for back in [revert(None, None), revert(None, Some("a")), Request::Rollback] {
        for forward in [push("b", None), revert(None, Some("b"))] {
            for delay in [0, 60] {
                let mut rig = after("b");
                freeze(&mut rig);
                let Reply::Accepted(rollback) = rig.operate(back.clone()) else { panic!("not accepted") };
                rig.wait(delay);
                rig.ask(legacy_reason("b"), forward.clone());
                assert_eq!(rig.wait(100), "aa");
                assert_eq!(rig.holds(), [("frozen", true)]);
                let warning = rig.service().active().unwrap().warnings[0].to_string();
                assert!(warning.contains(&format!("from b in {rollback} by olga")), "{warning}");
                rig.play.apply(Act::Thaw { by: person("olga") });
                assert_eq!(rig.wait(60), "bb");
                assert!(rig.service().retreats.is_empty());
            }
        }
    }
}

#[test]
fn a_push_of_an_earlier_release_can_be_rolled_back_but_not_pushed_over() {
    let mut rig = after("b a");
    freeze(&mut rig);
    rig.push("b");
    assert_eq!(rig.wait(60), "aa");
    rig.operate(revert(None, None));
    assert_eq!(rig.wait(60), "bb");
}

#[test]
fn repeated_rollbacks_reach_the_whole_history_and_never_turn_round() {
    let mut rig = after("b c d e f g h i j k l");
    freeze(&mut rig);
    for expected in ('a'..='k').rev() {
        rig.operate(revert(None, None));
        assert_eq!(rig.wait(45), format!("{expected}{expected}"));
    }
    assert_refused(&rig.operate(revert(None, None)), "already rolled back");
}

#[test]
fn a_running_rollback_is_neither_displaced_nor_aborted() {
    for request in [revert(None, Some("a")), push("a", None)] {
        let mut rig = after("b c");
        let Reply::Accepted(rollout) = rig.ask(legacy_reason("a"), request) else { panic!("not accepted") };
        rig.wait(8);
        assert!(!rig.service().active().unwrap().has_canary());
        assert!(rig.play.holds.iter().all(|(hold, _)| !hold.abortable));
        for leave in [false, true] {
            assert_eq!(
                rig.operate(Request::Abort { leave }),
                Reply::Refused(Rejection::RollingBack { rollout }.into())
            );
        }
        assert_eq!(rig.operate(Request::Rollback), Reply::Joined(rollout));
        rig.push("d");
        assert_eq!(rig.wait(100), "dd");
        assert_eq!(rig.phase(rollout), "completed");
    }
}

#[test]
fn the_older_request_keeps_its_target_but_passes_the_gates() {
    let mut rig = after("b c");
    freeze(&mut rig);
    for _ in 0..2 {
        rig.operate(Request::Rollback);
        assert_eq!(rig.wait(60), "bb");
    }
    assert_eq!(rig.service().active().unwrap().target, Some(release("c")));
}

#[test]
fn a_rollback_that_joins_a_push_still_rejects_its_release() {
    let mut rig = after("b");
    let fix = rig.push("c");
    assert_eq!(rig.operate(revert(Some("b"), None)), Reply::Joined(fix));
    rig.wait(60);
    freeze(&mut rig);
    rig.push("b");
    assert_eq!(rig.wait(60), "cc");
}

#[test]
fn a_rollback_of_a_fix_returns_to_where_an_unfinished_rollback_left_the_hosts() {
    for (seconds, to, expected) in [(0, Some("b"), "bbb"), (25, None, "aaa")] {
        let mut rig = Rig::new(3, |_| ());
        rig.push("b");
        rig.wait(70);
        rig.operate(revert(None, None));
        rig.wait(seconds);
        rig.operate(Request::Pause);
        rig.operate(Request::Abort { leave: true });
        rig.wait(30);
        rig.push("c");
        rig.wait(8);
        freeze(&mut rig);
        rig.operate(revert(None, to));
        assert_eq!(rig.wait(90), expected);
    }
}

#[test]
fn a_rollback_that_cannot_stage_leaves_no_canary_without_its_alarm() {
    let mut rig = after("b");
    rig.set_policy(|policy| {
        (policy.gates, policy.alarms) =
            (vec![approval(GatePoint::Wave)], vec![alarm("up", AlarmAction::Rollback)]);
    });
    rig.push("c");
    assert_eq!(rig.wait(40), "cb");
    let Reply::Accepted(rollout) = rig.operate(revert(None, Some("a"))) else { panic!("not accepted") };
    let steps = vec![Step::Halt { rollout, why: Halt::NotStaged { hosts: Vec::new() } }];
    rig.play.apply(Act::Plan { service: web(), planned_at: rig.service().changed, steps });
    assert_eq!((rig.wait(40).as_str(), rig.phase(rollout)), ("bb", "failed"));
}

#[test]
fn a_new_host_joins_the_rollback() {
    let mut rig = after("b");
    rig.operate(revert(None, None));
    rig.wait(8);
    rig.join("h3");
    assert!((0..80).all(|_| !rig.wait(1).ends_with('b')));
    assert_eq!(rig.wait(1), "aaa");
}

#[test]
fn a_rollback_drops_a_push_only_if_its_window_holds_it() {
    for (window, expected) in [(closed(), "aaa"), (OPEN, "bbb")] {
        let mut rig = office_hours();
        rig.push("b");
        rig.wait(70);
        rig.window = Some(window);
        rig.push("c");
        rig.wait(1);
        rig.operate(revert(None, None));
        assert_eq!(rig.wait(70), expected);
    }
}

#[test]
fn a_rollback_does_not_wait_behind_a_canary_at_its_gate() {
    let mut rig = after("b");
    rig.set_policy(|policy| policy.gates = vec![approval(GatePoint::Wave)]);
    rig.push("c");
    assert_eq!(rig.wait(40), "cb");
    rig.operate(revert(Some("b"), None));
    assert_eq!(rig.wait(60), "aa");
    assert_eq!(rig.operate(revert(Some("b"), None)), Reply::Done);
}

#[test]
fn a_quarantine_needs_an_operator_and_refuses_pushes_at_once() {
    let mut rig = after("b c");
    let request =
        Request::Revert(Revert { to: Some(release("a").id), quarantine: true, ..Revert::default() });
    assert_refused(&rig.ask(person("ann"), request.clone()), "role operator");
    assert_eq!(rig.service().active, None);
    rig.operate(request);
    assert_refused(&rig.operate(push("c", None)), "quarantined");
    rig.operate(revert(None, Some("b")));
    assert_eq!(rig.wait(60), "bb");
    assert!(rig.service().quarantine.contains_key(&release("c").id));
}

#[test]
fn a_rollback_from_before_the_upgrade_stays_rolled_back() {
    let mut rig = after("b c");
    rig.play.fleet.level = LEVEL_3;
    let set_host_levels = |rig: &mut Rig, level| {
        rig.play.fleet.hosts.values_mut().for_each(|host| std::sync::Arc::make_mut(host).level = level);
    };
    set_host_levels(&mut rig, LEVEL_3);
    assert_refused(&rig.operate(revert(None, None)), "fleet level 4");
    assert!(matches!(rig.operate(Request::Contract), Reply::Refused(Refusal::NotNow(_))));
    rig.ask(legacy_reason("a"), push("a", None));
    assert_eq!(rig.wait(60), "aa");
    set_host_levels(&mut rig, LEVEL_4);
    rig.play.apply(Act::RaiseLevel { level: LEVEL_4 });
    freeze(&mut rig);
    for name in ["b", "c"] {
        rig.push(name);
        assert_eq!(rig.wait(60), "aa");
    }
}

#[test]
fn a_rollback_cannot_quarantine_its_own_target() {
    let mut rig = after("b");
    rig.push("c");
    rig.wait(20);
    rig.operate(revert(None, Some("b")));
    assert_refused(&rig.operate(Request::RollbackAndQuarantine), "leaves no release");
    assert_eq!(rig.wait(90), "bb");
}

#[test]
fn a_queued_request_quarantines_the_release_that_it_named() {
    let mut rig = after("b");
    rig.operate(revert(None, None));
    rig.wait(45);
    rig.push("c");
    rig.wait(20);
    rig.set_policy(|policy| policy.gates = vec![approval(GatePoint::Start)]);
    let from = Some(release("a").id);
    let to = Some(release("b").id);
    rig.operate(Request::Revert(Revert { from, to, quarantine: true, ..Revert::default() }));
    assert_eq!(rig.wait(45), "cc");
    rig.approve("bob", rig.service().active.unwrap());
    assert_eq!(rig.wait(45), "bb");
    assert!(rig.service().quarantine.keys().eq([&release("a").id]));
}

#[test]
fn a_rollback_from_a_release_drops_its_queued_retry() {
    let mut rig = after("b");
    rig.operate(revert(None, None));
    rig.push("b");
    rig.operate(revert(Some("b"), None));
    assert_eq!(rig.wait(120), "aa");
}
