//! The guard's actions, for agents that stop answering at different steps.

use std::time::Duration;

use super::FENCE;
use crate::{
    Timestamp,
    fleet::Assignment,
    system::{
        guard::{Action, ActionResult, Facts, Guard},
        trial::{Limits, Method, Plan, Signal, Stage, Trial},
    },
};

/// Runs the trial of a new system, and returns the guard's actions. The agent responds only in the
/// `answered` stages.
fn actions(answered: &[Stage]) -> Vec<Action> {
    let limit = Duration::from_secs(5);
    let limits = Limits::new(limit, limit, limit, &Assignment::default());
    let plan = Plan {
        method: Method::Switch,
        new: "new".into(),
        old: Some("old".into()),
        drains: true,
        limits,
        ignored_units: Vec::new(),
        has_run_before: false,
        allows_unguarded_boot: false,
    };
    let mut boot = String::new();
    let mut running = "old".to_owned();
    let mut result = None;
    let mut done = Vec::new();
    let mut guard = Guard::new(Trial::new(FENCE, plan, boot.clone(), Timestamp(0)));
    for now in (0..200).map(|second| Timestamp(second * 1000)) {
        let signal = Signal { fence: FENCE, step: guard.trial().step, fault: None };
        let signal = answered.contains(&guard.trial().stage).then_some(&signal);
        guard.advance(&Facts { now, boot: &boot, running: Some(&running), signal }, result.take());
        let Some(action) = guard.action(now) else { continue };
        match &action {
            Action::Activate(system) => running.clone_from(system),
            Action::Reboot { .. } => boot.push('x'),
            _ => (),
        }
        result = Some(ActionResult::Done);
        done.push(action);
    }
    assert!(guard.trial().outcome().is_some());
    done
}

#[test]
fn only_a_soaked_system_becomes_the_boot_default() {
    let commit = Action::SetDefault("new".into());
    assert!(!actions(&[Stage::Preparing, Stage::Confirming]).contains(&commit));
    assert_eq!(
        actions(&[Stage::Preparing, Stage::Confirming, Stage::Soaking]).last(),
        Some(&commit)
    );
}

#[test]
fn guard_reverts_and_reboots_once_without_agent() {
    let [new, old] = ["new", "old"].map(|system| Action::Activate(system.into()));
    let expected =
        [new, Action::RestartAgent, old, Action::RestartAgent, Action::Reboot { force: false }];
    assert_eq!(actions(&[Stage::Preparing]), expected);
}
