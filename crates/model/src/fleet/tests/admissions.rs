//! Hosts that return after a drain or an exclusion.

use super::*;

#[test]
fn admit_during_rollback_skips_the_aborted_release() {
    let mut lab = Lab::serving_with(3, policy(3));
    lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.parks(1);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.ask(Request::Abort { leave: false });
    assert!(lab.service().quarantine.is_empty(), "an abort quarantines nothing");
    assert_eq!(lab.ask(Request::Admit { host: h(1) }), Reply::Done);
    assert_eq!(lab.here(1).change.as_ref().unwrap().to, None);
}

#[test]
fn admit_cancels_an_unstarted_drain() {
    let mut lab = Lab::serving(2);
    lab.ask(Request::Drain { host: h(1) });
    lab.step(Step::Park { host: h(1) }).unwrap();
    lab.ask(Request::Admit { host: h(1) });
    assert_eq!((&lab.here(1).change, lab.here(1).availability), (&None, Availability::In));
}

#[test]
fn readmitted_host_joins_the_rollback() {
    for (out, again) in [
        (Request::Drain { host: h(1) }, Request::Admit { host: h(1) }),
        (Request::Exclude { host: h(1) }, Request::Include { host: h(1) }),
    ] {
        let mut lab = Lab::serving(3);
        lab.staged("b");
        lab.wave(&[1, 2, 3]);
        lab.grant(1).unwrap();
        lab.changes(1);
        lab.ask(out);
        lab.grant(2).unwrap();
        lab.begins(2);
        lab.fails(2);
        let rollback = lab.active();
        assert!(!lab.rollout(rollback).parts.contains_key(&h(1)), "an operator took h1 out");
        assert_eq!(lab.ask(again), Reply::Done);
        assert_eq!(lab.part(rollback, 1), PartState::Pending, "h1 serves the failed release");
        lab.reverts(2);
        assert!(lab.step(Step::Complete { rollout: rollback }).is_err(), "h1 is not back yet");
        lab.finishes();
        assert_eq!(lab.here(1).current_id(), Some(&id("a")));
    }
}

#[test]
fn admit_does_not_start_a_quarantined_release() {
    let mut lab = Lab::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    lab.staged("b");
    lab.wave(&[1]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.parks(1);
    lab.end_wave();
    lab.wave(&[2]);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    assert!(lab.service().quarantine.contains_key(&id("b")));
    assert_eq!(lab.ask(Request::Admit { host: h(1) }), Reply::Done);
    let change = lab.fleet.assignment(&h(1)).services[&web()].change.clone().unwrap();
    assert_eq!((change.to, change.park), (None, false), "P6: a failed release must not start");
    lab.changes(1);
    assert_eq!((lab.here(1).current_id(), lab.here(1).availability), (None, Availability::Out));
    assert!(lab.here(1).counted, "P1: it is out, and counts");
}

/// `h1` and `h2` have started changing to `b`, which fails on `h2`.
fn both_changing() -> Lab {
    let mut lab = Lab::serving_with(3, policy(2));
    lab.staged("b");
    lab.wave(&[1, 2]);
    for host in [1, 2] {
        lab.grant(host).unwrap();
        lab.begins(host);
    }
    lab
}

#[test]
fn host_included_mid_change_joins_the_rollback() {
    for excluded_during in [false, true] {
        let mut lab = both_changing();
        if !excluded_during {
            lab.ask(Request::Exclude { host: h(1) });
        }
        lab.fails(2);
        lab.reverts(2);
        let rollback = lab.active();
        if excluded_during {
            lab.ask(Request::Exclude { host: h(1) });
        }
        lab.ask(Request::Include { host: h(1) });
        assert_eq!(lab.part(rollback, 1), PartState::Pending, "excluded during: {excluded_during}");
        // The host finished its change before it received the request to revert.
        lab.changes(1);
        assert_step_refused(&lab.step(Step::Complete { rollout: rollback }), "host not free");
        lab.finishes();
        assert_eq!(lab.here(1).current_id(), Some(&id("a")), "P12: the rollback covers h1");
    }
}

#[test]
fn repeated_include_keeps_the_rollback_turn() {
    let mut lab = both_changing();
    lab.changes(1);
    lab.fails(2);
    let rollback = lab.active();
    lab.wave(&[1]);
    lab.ask(Request::Include { host: h(1) });
    assert_eq!(lab.grant(1), Ok(()));
    lab.ask(Request::Include { host: h(1) });
    assert_eq!(lab.part(rollback, 1), PartState::Changing);
}

#[test]
fn exclude_then_include_continues_the_rollback_turn() {
    for (mut lab, expected) in [(Lab::serving(2), PartState::Pending), (Lab::newest(2), PartState::Changing)]
    {
        lab.staged("b");
        lab.wave(&[1]);
        lab.grant(1).unwrap();
        lab.changes(1);
        lab.ask(Request::Abort { leave: false });
        lab.wave(&[1]);
        lab.grant(1).unwrap();
        lab.begins(1);
        lab.ask(Request::Exclude { host: h(1) });
        lab.ask(Request::Include { host: h(1) });
        assert_eq!(lab.part(lab.active(), 1), expected, "level {}", lab.fleet.level);
        lab.changes(1);
        lab.finishes();
    }
}

#[test]
fn admitted_host_does_not_rejoin_a_push() {
    let mut lab = Lab::serving(3);
    let rollout = lab.staged("b");
    lab.ask(Request::Drain { host: h(3) });
    lab.ask(Request::Admit { host: h(3) });
    assert_eq!(
        lab.part(rollout, 3),
        PartState::Dropped,
        "the planner adopts it when the canary wave has soaked"
    );
}

#[test]
fn host_admitted_without_a_release_gets_another_turn() {
    let mut lab = Lab::serving_with(2, Policy { on_failure: OnFailure::Pause, ..policy(2) });
    lab.apply(Act::RaiseLevel { level: SUPPORTED_LEVEL });
    let rollout = lab.staged("b");
    lab.wave(&[1, 2]);
    lab.grant(1).unwrap();
    lab.changes(1);
    lab.parks(1);
    lab.grant(2).unwrap();
    lab.begins(2);
    lab.fails(2);
    lab.ask(Request::Admit { host: h(1) });
    lab.changes(1);
    assert_eq!((lab.here(1).current_id(), lab.part(rollout, 1)), (None, PartState::Pending));
}

/// `h1` was drained on `a`, and admitted. It has not reported its restart when `b` completes without it.
fn admitted_and_overtaken() -> Lab {
    let mut lab = Lab::newest(2);
    lab.ask(Request::SetPolicy { policy: policy(2) });
    lab.parks(1);
    lab.ask(Request::Admit { host: h(1) });
    lab.ask(Request::Exclude { host: h(1) });
    lab.staged("b");
    lab.ask(Request::Include { host: h(1) });
    lab.finishes();
    lab
}

#[test]
fn completion_withdraws_admitted_hosts_old_release() {
    let lab = admitted_and_overtaken();
    assert_eq!(lab.here(1).change.as_ref().unwrap().to, None);
}

#[test]
fn restarted_host_keeps_the_withdrawn_release() {
    let mut lab = admitted_and_overtaken();
    lab.moves(1, &[PhaseKind::Starting]);
    assert_eq!(lab.here(1).change.as_ref().unwrap().to, Some(release("a")));
}
