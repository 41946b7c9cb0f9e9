//! The transition table in isolation.

use crate::{
    fleet::{Cause, Failure, PhaseKind},
    host::{
        ChangeStep, Phase, RevertReason,
        change::{ChangeConditions, Ending, Next, RevertPath, StepOutcome},
    },
};

const STEPS: [ChangeStep; 8] = [
    ChangeStep::Checking,
    ChangeStep::Leaving,
    ChangeStep::Settling,
    ChangeStep::Stopping,
    ChangeStep::Starting,
    ChangeStep::Probing,
    ChangeStep::Joining,
    ChangeStep::Soaking,
];

const CONDITIONS: ChangeConditions = ChangeConditions {
    has_balancer: true,
    park: false,
    has_goal: true,
    revert_path: RevertPath::Restart,
    has_stopped_batch: false,
    has_pending_batch: false,
};

const BARRED: RevertPath = RevertPath::Barred { survivor: None, serving: false };

fn failure() -> Failure {
    Failure {
        phase: PhaseKind::Probing,
        cause: Cause::Release,
        reason: "no".into(),
        tail: "".into(),
    }
}

/// Completes each step from `phase` on. Returns the phases visited, and how the change ends.
fn walk(mut phase: Phase, conditions: ChangeConditions) -> (Vec<String>, Ending) {
    let mut visited = vec![phase.to_string()];
    loop {
        match phase.after(StepOutcome::Done, conditions).expect("Done should be a valid outcome") {
            Next::Phase(next) => phase = next,
            Next::End(ending) => return (visited, ending),
        }
        visited.push(phase.to_string());
    }
}

#[test]
fn each_path_runs_its_steps_in_order() {
    let first = || Phase::first(true);
    let (visited, ending) = walk(first(), CONDITIONS);
    assert_eq!(
        visited,
        ["leaving", "settling", "stopping", "starting", "probing", "joining", "soaking"]
    );
    assert_eq!(ending, Ending::Changed);
    let (visited, _) = walk(first(), ChangeConditions { has_balancer: false, ..CONDITIONS });
    assert_eq!(visited.last().map(String::as_str), Some("soaking"));
    assert!(!visited.contains(&"joining".to_owned()));
    let (visited, ending) = walk(first(), ChangeConditions { has_goal: false, ..CONDITIONS });
    assert_eq!((visited.last().map(String::as_str), ending), (Some("stopping"), Ending::Changed));
    let reverting = Phase::Reverting { step: ChangeStep::Leaving, why: RevertReason::Failed };
    assert_eq!(walk(reverting.clone(), CONDITIONS).1, Ending::Reverted);
    let (visited, ending) =
        walk(reverting, ChangeConditions { revert_path: RevertPath::Empty, ..CONDITIONS });
    assert_eq!(
        (visited.last().map(String::as_str), ending),
        (Some("reverting (stopping)"), Ending::Reverted)
    );
}

#[test]
fn failure_reverts_from_every_step() {
    for step in STEPS {
        let next = Phase::Updating { step }.after(StepOutcome::Failed(failure()), CONDITIONS);
        let expected = if matches!(step, ChangeStep::Joining | ChangeStep::Soaking) {
            ChangeStep::Leaving
        } else {
            ChangeStep::Checking
        };
        assert_eq!(
            next,
            Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Failed })),
            "{step}"
        );
        let no_fallback = ChangeConditions { revert_path: BARRED, ..CONDITIONS };
        let next = Phase::Updating { step }.after(StepOutcome::Failed(failure()), no_fallback);
        assert_eq!(
            next,
            Ok(Next::Phase(Phase::Stuck { step: expected, failure: failure() })),
            "{step}"
        );
    }
}

#[test]
fn giving_up_is_valid_only_before_stopping() {
    for step in STEPS {
        let next = Phase::Updating { step }.after(StepOutcome::GaveUp("slow".into()), CONDITIONS);
        assert_eq!(next.is_ok(), step < ChangeStep::Stopping, "{step}");
        let reverting = Phase::Reverting { step, why: RevertReason::Failed };
        assert!(reverting.after(StepOutcome::GaveUp("slow".into()), CONDITIONS).is_err(), "{step}");
    }
}

#[test]
fn invalid_transition_is_refused() {
    let refusal = Phase::Parked
        .after(StepOutcome::Done, CONDITIONS)
        .expect_err("a parked host waits for an operator");
    assert_eq!(refusal.to_string(), "Done is out of turn while parked");
    for phase in [Phase::Parked, Phase::Aborting { reason: "x".into() }] {
        assert!(phase.after(StepOutcome::Failed(failure()), CONDITIONS).is_err(), "{phase}");
        assert!(phase.after(StepOutcome::Registered, CONDITIONS).is_err(), "{phase}");
    }
}

#[test]
fn abort_that_finds_another_release_reverts_only_with_a_fallback() {
    let aborting = Phase::Aborting { reason: "x".into() };
    let why = RevertReason::Abandoned { reason: "x".into() };
    let expected = Next::Phase(Phase::Reverting { step: ChangeStep::Leaving, why });
    assert_eq!(aborting.after(StepOutcome::Occupied, CONDITIONS), Ok(expected));
    assert!(
        aborting
            .after(StepOutcome::Occupied, ChangeConditions { revert_path: BARRED, ..CONDITIONS })
            .is_err()
    );
}

#[test]
fn parked_host_handles_admit_and_revert() {
    let admitted = Phase::Parked.after(StepOutcome::Admitted, CONDITIONS);
    assert_eq!(admitted, Ok(Next::Phase(Phase::Updating { step: ChangeStep::Starting })));
    let no_release =
        ChangeConditions { has_goal: false, revert_path: RevertPath::Empty, ..CONDITIONS };
    assert_eq!(
        Phase::Parked.after(StepOutcome::Admitted, no_release),
        Ok(Next::End(Ending::Changed))
    );
    assert_eq!(
        Phase::Parked.after(StepOutcome::TurnBack, no_release),
        Ok(Next::End(Ending::Reverted))
    );
}

#[test]
fn barred_release_is_never_restored() {
    let quarantined = ChangeConditions { revert_path: BARRED, ..CONDITIONS };
    let first = ChangeConditions { revert_path: RevertPath::Empty, ..CONDITIONS };
    for step in [
        ChangeStep::Stopping,
        ChangeStep::Starting,
        ChangeStep::Probing,
        ChangeStep::Joining,
        ChangeStep::Soaking,
    ] {
        let revert = |conditions| Phase::Updating { step }.after(StepOutcome::TurnBack, conditions);
        let expected = if matches!(step, ChangeStep::Joining | ChangeStep::Soaking) {
            ChangeStep::Leaving
        } else {
            ChangeStep::Checking
        };
        let reverting =
            Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Requested }));
        assert_eq!((revert(CONDITIONS), revert(first)), (reverting.clone(), reverting), "{step}");
        assert!(
            revert(quarantined).is_err(),
            "{step}: the change should continue without a revert"
        );
    }
    let parked = |conditions| Phase::Parked.after(StepOutcome::TurnBack, conditions);
    let starting = Phase::Reverting { step: ChangeStep::Starting, why: RevertReason::Requested };
    assert_eq!(parked(CONDITIONS), Ok(Next::Phase(starting)));
    assert!(parked(quarantined).is_err());
    let aborting = Phase::Aborting { reason: "slow".into() };
    let starting = Phase::Reverting {
        step: ChangeStep::Starting,
        why: RevertReason::Abandoned { reason: "slow".into() },
    };
    assert_eq!(aborting.after(StepOutcome::Gone, CONDITIONS), Ok(Next::Phase(starting)));
    assert!(aborting.after(StepOutcome::Gone, quarantined).is_err());
}

/// A replacement process must pass its probe before it receives requests, even if the host was
/// already registered.
#[test]
fn lost_process_deregisters_before_restart() {
    for step in STEPS {
        let expected = if matches!(step, ChangeStep::Joining | ChangeStep::Soaking) {
            ChangeStep::Leaving
        } else {
            ChangeStep::Starting
        };
        let updating = Phase::Updating { step }.after(StepOutcome::Gone, CONDITIONS);
        assert_eq!(updating, Ok(Next::Phase(Phase::Updating { step: expected })), "{step}");
        let reverting = Phase::Reverting { step, why: RevertReason::Failed }
            .after(StepOutcome::Gone, CONDITIONS);
        assert_eq!(
            reverting,
            Ok(Next::Phase(Phase::Reverting { step: expected, why: RevertReason::Failed })),
            "{step}"
        );
    }
}

#[test]
fn is_before_start_holds_through_stopping() {
    for step in STEPS {
        assert_eq!(
            Phase::Updating { step }.is_before_start(),
            step <= ChangeStep::Stopping,
            "{step}"
        );
        assert!(
            !Phase::Reverting { step, why: RevertReason::Requested }.is_before_start(),
            "{step}"
        );
    }
    assert!(Phase::Parked.is_before_start());
    assert!(!Phase::Aborting { reason: "slow".into() }.is_before_start());
}
