//! Rollbacks of one service, and attempts to go forward again.

use super::{
    windows_and_freezes::{closed, office_hours},
    *,
};

fn revert(from: Option<&str>, to: Option<&str>) -> Request {
    let id = |name| release(name).id;
    Request::Revert(Revert { from: from.map(id), to: to.map(id), ..Revert::default() })
}

/// A fleet of two hosts that has rolled out `a`, and then each of the space-separated `releases`.
fn with_completed(releases: &str) -> Fixture {
    let mut fixture = Fixture::new(2, |_| ());
    for name in releases.split(' ') {
        fixture.push(name);
        fixture.wait(45);
    }
    fixture
}

fn freeze(fixture: &mut Fixture) {
    fixture.harness.apply(Mutation::Freeze { by: person("olga") });
}

/// An operator whose reason marks a push as a rollback, which is how older clients request one.
fn legacy_reason(target: &str) -> Operator {
    Operator::new("ann", format!("roll back to {target}"))
}

#[test]
fn freeze_blocks_returning_to_a_rolled_back_release() {
    for rollback_request in [revert(None, None), revert(None, Some("a")), Request::Rollback] {
        for forward in [push("b", None), revert(None, Some("b"))] {
            for delay in [0, 60] {
                let mut fixture = with_completed("b");
                freeze(&mut fixture);
                let Reply::Accepted(rollback) =
                    fixture.submit_as_operator(rollback_request.clone())
                else {
                    panic!("not accepted")
                };
                fixture.wait(delay);
                fixture.submit(legacy_reason("b"), forward.clone());
                assert_eq!(fixture.wait(100), "aa");
                assert_eq!(fixture.holds(), [("frozen", true)]);
                let warning = fixture.service().active().unwrap().warnings[0].to_string();
                assert!(warning.contains(&format!("from b in {rollback} by olga")), "{warning}");
                fixture.harness.apply(Mutation::Thaw { by: person("olga") });
                assert_eq!(fixture.wait(60), "bb");
                assert!(fixture.service().retreats().is_empty());
            }
        }
    }
}

#[test]
fn freeze_allows_reverting_a_push_of_an_old_release() {
    let mut fixture = with_completed("b a");
    freeze(&mut fixture);
    fixture.push("b");
    assert_eq!(fixture.wait(60), "aa");
    fixture.submit_as_operator(revert(None, None));
    assert_eq!(fixture.wait(60), "bb");
}

#[test]
fn repeated_rollbacks_only_go_further_back() {
    let mut fixture = with_completed("b c d e f g h i j k l");
    freeze(&mut fixture);
    for expected in ('a'..='k').rev() {
        fixture.submit_as_operator(revert(None, None));
        assert_eq!(fixture.wait(45), format!("{expected}{expected}"));
    }
    assert_refused(&fixture.submit_as_operator(revert(None, None)), "already rolled back");
}

#[test]
fn running_rollback_is_neither_displaced_nor_aborted() {
    for request in [revert(None, Some("a")), push("a", None)] {
        let mut fixture = with_completed("b c");
        let Reply::Accepted(rollout) = fixture.submit(legacy_reason("a"), request) else {
            panic!("not accepted")
        };
        fixture.wait(8);
        assert!(!fixture.service().active().unwrap().has_canary());
        assert!(fixture.harness.holds.iter().all(|(hold, _)| !hold.abortable));
        for leave in [false, true] {
            assert_eq!(
                fixture.submit_as_operator(Request::Abort { leave }),
                Reply::Refused(Rejection::RollingBack { rollout }.into())
            );
        }
        assert_eq!(fixture.submit_as_operator(Request::Rollback), Reply::Joined(rollout));
        fixture.push("d");
        assert_eq!(fixture.wait(100), "dd");
        assert_eq!(fixture.phase(rollout), "completed");
    }
}

#[test]
fn legacy_rollback_going_forward_is_gated() {
    let mut fixture = with_completed("b c");
    freeze(&mut fixture);
    for _ in 0..2 {
        fixture.submit_as_operator(Request::Rollback);
        assert_eq!(fixture.wait(60), "bb");
    }
    assert_eq!(fixture.service().active().unwrap().target, Some(release("c")));
}

#[test]
fn rollback_that_joins_push_still_rejects_its_release() {
    let mut fixture = with_completed("b");
    let fix = fixture.push("c");
    assert_eq!(fixture.submit_as_operator(revert(Some("b"), None)), Reply::Joined(fix));
    fixture.wait(60);
    freeze(&mut fixture);
    fixture.push("b");
    assert_eq!(fixture.wait(60), "cc");
}

#[test]
fn rollback_of_a_fix_follows_an_unfinished_rollback() {
    for (seconds, to, expected) in [(0, Some("b"), "bbb"), (25, None, "aaa")] {
        let mut fixture = Fixture::new(3, |_| ());
        fixture.push("b");
        fixture.wait(70);
        fixture.submit_as_operator(revert(None, None));
        fixture.wait(seconds);
        fixture.submit_as_operator(Request::Pause);
        fixture.submit_as_operator(Request::Abort { leave: true });
        fixture.wait(30);
        fixture.push("c");
        fixture.wait(8);
        freeze(&mut fixture);
        fixture.submit_as_operator(revert(None, to));
        assert_eq!(fixture.wait(90), expected);
    }
}

#[test]
fn unstageable_rollback_still_reverts_the_canary() {
    let mut fixture = with_completed("b");
    fixture.set_policy(|policy| {
        policy.gates = vec![approval(GatePoint::Wave)];
        policy.alarms = vec![alarm("up", AlarmAction::Rollback)];
    });
    fixture.push("c");
    assert_eq!(fixture.wait(40), "cb");
    let Reply::Accepted(rollout) = fixture.submit_as_operator(revert(None, Some("a"))) else {
        panic!("not accepted")
    };
    let steps = vec![Step::Halt { rollout, why: Halt::NotStaged { hosts: Vec::new() } }];
    fixture.harness.apply(Mutation::Plan {
        service: web(),
        planned_at: fixture.service().changed,
        steps,
    });
    assert_eq!((fixture.wait(40).as_str(), fixture.phase(rollout)), ("bb", "failed"));
}

#[test]
fn new_host_joins_the_rollback() {
    let mut fixture = with_completed("b");
    fixture.submit_as_operator(revert(None, None));
    fixture.wait(8);
    fixture.join("h3");
    assert!((0..80).all(|_| !fixture.wait(1).ends_with('b')));
    assert_eq!(fixture.wait(1), "aaa");
}

#[test]
fn rollback_drops_a_push_only_if_its_window_holds_it() {
    for (window, expected) in [(closed(), "aaa"), (OPEN, "bbb")] {
        let mut fixture = office_hours();
        fixture.push("b");
        fixture.wait(70);
        fixture.window = Some(window);
        fixture.push("c");
        fixture.wait(1);
        fixture.submit_as_operator(revert(None, None));
        assert_eq!(fixture.wait(70), expected);
    }
}

#[test]
fn rollback_does_not_wait_behind_a_canary_at_its_gate() {
    let mut fixture = with_completed("b");
    fixture.set_policy(|policy| policy.gates = vec![approval(GatePoint::Wave)]);
    fixture.push("c");
    assert_eq!(fixture.wait(40), "cb");
    fixture.submit_as_operator(revert(Some("b"), None));
    assert_eq!(fixture.wait(60), "aa");
    assert_eq!(fixture.submit_as_operator(revert(Some("b"), None)), Reply::Done);
}

#[test]
fn quarantine_needs_operator_and_refuses_pushes_at_once() {
    let mut fixture = with_completed("b c");
    let request = Request::Revert(Revert {
        to: Some(release("a").id),
        quarantine: true,
        ..Revert::default()
    });
    assert_refused(&fixture.submit(person("ann"), request.clone()), "role operator");
    assert_eq!(fixture.service().active_id(), None);
    fixture.submit_as_operator(request);
    assert_refused(&fixture.submit_as_operator(push("c", None)), "quarantined");
    fixture.submit_as_operator(revert(None, Some("b")));
    assert_eq!(fixture.wait(60), "bb");
    assert!(fixture.service().quarantine().contains_key(&release("c").id));
}

#[test]
fn rollback_from_before_the_upgrade_stays_rolled_back() {
    let mut fixture = with_completed("b c");
    fixture.harness.fleet.level = LEVEL_3;
    let set_host_levels = |fixture: &mut Fixture, level| {
        fixture
            .harness
            .fleet
            .hosts
            .values_mut()
            .for_each(|host| std::sync::Arc::make_mut(host).level = level);
    };
    set_host_levels(&mut fixture, LEVEL_3);
    assert_refused(&fixture.submit_as_operator(revert(None, None)), "fleet level 4");
    assert!(matches!(
        fixture.submit_as_operator(Request::Contract),
        Reply::Refused(Refusal::NotNow(_))
    ));
    fixture.submit(legacy_reason("a"), push("a", None));
    assert_eq!(fixture.wait(60), "aa");
    set_host_levels(&mut fixture, LEVEL_4);
    fixture.harness.apply(Mutation::RaiseLevel { level: LEVEL_4 });
    freeze(&mut fixture);
    for name in ["b", "c"] {
        fixture.push(name);
        assert_eq!(fixture.wait(60), "aa");
    }
}

#[test]
fn rollback_cannot_quarantine_its_own_target() {
    let mut fixture = with_completed("b");
    fixture.push("c");
    fixture.wait(20);
    fixture.submit_as_operator(revert(None, Some("b")));
    assert_refused(
        &fixture.submit_as_operator(Request::RollbackAndQuarantine),
        "leaves no release",
    );
    assert_eq!(fixture.wait(90), "bb");
}

#[test]
fn queued_request_quarantines_release_that_it_named() {
    let mut fixture = with_completed("b");
    fixture.submit_as_operator(revert(None, None));
    fixture.wait(45);
    fixture.push("c");
    fixture.wait(20);
    fixture.set_policy(|policy| policy.gates = vec![approval(GatePoint::Start)]);
    let from = Some(release("a").id);
    let to = Some(release("b").id);
    fixture.submit_as_operator(Request::Revert(Revert {
        from,
        to,
        quarantine: true,
        ..Revert::default()
    }));
    assert_eq!(fixture.wait(45), "cc");
    fixture.approve("bob", fixture.service().active_id().unwrap());
    assert_eq!(fixture.wait(45), "bb");
    assert!(fixture.service().quarantine().keys().eq([&release("a").id]));
}

#[test]
fn rollback_from_a_release_drops_its_queued_retry() {
    let mut fixture = with_completed("b");
    fixture.submit_as_operator(revert(None, None));
    fixture.push("b");
    fixture.submit_as_operator(revert(Some("b"), None));
    assert_eq!(fixture.wait(120), "aa");
}
