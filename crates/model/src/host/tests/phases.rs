//! The transition table in isolation.

use crate::{
    fleet::{Cause, Failure, PhaseKind},
    host::{
        Phase, RevertReason, Step,
        change::{Conditions, Ending, Next, Outcome, WayBack},
    },
};

const STEPS: [Step; 8] = [
    Step::Checking,
    Step::Leaving,
    Step::Settling,
    Step::Stopping,
    Step::Starting,
    Step::Probing,
    Step::Joining,
    Step::Soaking,
];

const CONDITIONS: Conditions = Conditions {
    headful: true,
    park: false,
    goal: true,
    way_back: WayBack::Restart,
    touched: false,
    pending: false,
};

const BARRED: WayBack = WayBack::Barred { survivor: None, serving: false };

fn failure() -> Failure {
    Failure { phase: PhaseKind::Probing, cause: Cause::Release, reason: "no".into(), tail: "".into() }
}

fn walk(mut phase: Phase, conditions: Conditions) -> (Vec<String>, Ending) {
    let mut passed = vec![phase.to_string()];
    loop {
        match phase.after(Outcome::Done, conditions).expect("Done should be a valid outcome") {
            Next::Phase(next) => phase = next,
            Next::End(ending) => return (passed, ending),
        }
        passed.push(phase.to_string());
    }
}

#[test]
fn each_path_runs_its_steps_in_order() {
    let first = || Phase::first(true);
    let (passed, ending) = walk(first(), CONDITIONS);
    assert_eq!(passed, ["leaving", "settling", "stopping", "starting", "probing", "joining", "soaking"]);
    assert_eq!(ending, Ending::Changed);
    let (passed, _) = walk(first(), Conditions { headful: false, ..CONDITIONS });
    assert_eq!(passed.last().map(String::as_str), Some("soaking"));
    assert!(!passed.contains(&"joining".to_owned()));
    let (passed, ending) = walk(first(), Conditions { goal: false, ..CONDITIONS });
    assert_eq!((passed.last().map(String::as_str), ending), (Some("stopping"), Ending::Changed));
    let back = Phase::Reverting { step: Step::Leaving, why: RevertReason::Failed };
    assert_eq!(walk(back.clone(), CONDITIONS).1, Ending::Reverted);
    let (passed, ending) = walk(back, Conditions { way_back: WayBack::Empty, ..CONDITIONS });
    assert_eq!((passed.last().map(String::as_str), ending), (Some("reverting (stopping)"), Ending::Reverted));
}

#[test]
fn failure_reverts_from_every_step() {
    for step in STEPS {
        let next = Phase::Going { step }.after(Outcome::Failed(failure()), CONDITIONS);
        let expected =
            if matches!(step, Step::Joining | Step::Soaking) { Step::Leaving } else { Step::Checking };
        assert_eq!(
            next,
            Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Failed })),
            "{step}"
        );
        let no_fallback = Conditions { way_back: BARRED, ..CONDITIONS };
        let next = Phase::Going { step }.after(Outcome::Failed(failure()), no_fallback);
        assert_eq!(next, Ok(Next::Phase(Phase::Stuck { step: expected, failure: failure() })), "{step}");
    }
}

#[test]
fn giving_up_is_valid_only_before_stopping() {
    for step in STEPS {
        let next = Phase::Going { step }.after(Outcome::GaveUp("slow".into()), CONDITIONS);
        assert_eq!(next.is_ok(), step < Step::Stopping, "{step}");
        let back = Phase::Reverting { step, why: RevertReason::Failed };
        assert!(back.after(Outcome::GaveUp("slow".into()), CONDITIONS).is_err(), "{step}");
    }
}

#[test]
fn invalid_transition_is_refused() {
    let refusal =
        Phase::Parked.after(Outcome::Done, CONDITIONS).expect_err("a parked host waits for an operator");
    assert_eq!(refusal.to_string(), "Done is out of turn while parked");
    for phase in [Phase::Parked, Phase::Aborting { reason: "x".into() }] {
        assert!(phase.after(Outcome::Failed(failure()), CONDITIONS).is_err(), "{phase}");
        assert!(phase.after(Outcome::Registered, CONDITIONS).is_err(), "{phase}");
    }
}

#[test]
fn occupied_abort_reverts_only_with_a_fallback() {
    let aborting = Phase::Aborting { reason: "x".into() };
    let why = RevertReason::Abandoned { reason: "x".into() };
    let leaves = Next::Phase(Phase::Reverting { step: Step::Leaving, why });
    assert_eq!(aborting.after(Outcome::Occupied, CONDITIONS), Ok(leaves));
    assert!(aborting.after(Outcome::Occupied, Conditions { way_back: BARRED, ..CONDITIONS }).is_err());
}

#[test]
fn parked_host_handles_admit_and_revert() {
    let admitted = Phase::Parked.after(Outcome::Admitted, CONDITIONS);
    assert_eq!(admitted, Ok(Next::Phase(Phase::Going { step: Step::Starting })));
    let nothing = Conditions { goal: false, way_back: WayBack::Empty, ..CONDITIONS };
    assert_eq!(Phase::Parked.after(Outcome::Admitted, nothing), Ok(Next::End(Ending::Changed)));
    assert_eq!(Phase::Parked.after(Outcome::TurnBack, nothing), Ok(Next::End(Ending::Reverted)));
}

#[test]
fn barred_release_is_never_restored() {
    let quarantined = Conditions { way_back: BARRED, ..CONDITIONS };
    let first = Conditions { way_back: WayBack::Empty, ..CONDITIONS };
    for step in [Step::Stopping, Step::Starting, Step::Probing, Step::Joining, Step::Soaking] {
        let turned = |conditions| Phase::Going { step }.after(Outcome::TurnBack, conditions);
        let expected =
            if matches!(step, Step::Joining | Step::Soaking) { Step::Leaving } else { Step::Checking };
        let back = Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Asked }));
        assert_eq!((turned(CONDITIONS), turned(first)), (back.clone(), back), "{step}");
        assert!(turned(quarantined).is_err(), "{step}: it goes on, and the fleet decides what comes next");
    }
    let parked = |conditions| Phase::Parked.after(Outcome::TurnBack, conditions);
    let starting = Phase::Reverting { step: Step::Starting, why: RevertReason::Asked };
    assert_eq!(parked(CONDITIONS), Ok(Next::Phase(starting)));
    assert!(parked(quarantined).is_err());
    let aborting = Phase::Aborting { reason: "slow".into() };
    let starting =
        Phase::Reverting { step: Step::Starting, why: RevertReason::Abandoned { reason: "slow".into() } };
    assert_eq!(aborting.after(Outcome::Gone, CONDITIONS), Ok(Next::Phase(starting)));
    assert!(aborting.after(Outcome::Gone, quarantined).is_err());
}

/// A replacement process must pass its probe before it receives requests, even if the host was already registered.
#[test]
fn lost_process_deregisters_before_restart() {
    for step in STEPS {
        let expected =
            if matches!(step, Step::Joining | Step::Soaking) { Step::Leaving } else { Step::Starting };
        let going = Phase::Going { step }.after(Outcome::Gone, CONDITIONS);
        assert_eq!(going, Ok(Next::Phase(Phase::Going { step: expected })), "{step}");
        let back = Phase::Reverting { step, why: RevertReason::Failed }.after(Outcome::Gone, CONDITIONS);
        assert_eq!(
            back,
            Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Failed })),
            "{step}"
        );
    }
}

#[test]
fn is_before_start_holds_through_stopping() {
    for step in STEPS {
        assert_eq!(Phase::Going { step }.is_before_start(), step <= Step::Stopping, "{step}");
        assert!(!Phase::Reverting { step, why: RevertReason::Asked }.is_before_start(), "{step}");
    }
    assert!(Phase::Parked.is_before_start());
    assert!(!Phase::Aborting { reason: "slow".into() }.is_before_start());
}
