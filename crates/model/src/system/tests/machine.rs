//! A restarted agent that has no assignment yet.

use std::collections::BTreeMap;

use super::*;
use crate::{
    fleet::Fleet,
    system::{
        Kind,
        machine::{Effect, Facts, Machine},
    },
};

const SOAK: Duration = Duration::from_secs(30);

fn restarted(witness: Option<Result<(), String>>) -> Machine {
    let change = Change {
        fence: FENCE,
        to: None,
        required: [].into(),
        level: 3,
        witness,
        was_stuck: false,
        soak: SOAK,
    };
    Machine::new(Kind::Nixos, 3, Ledger { change: Some(change), ..Ledger::default() })
}

fn step(machine: &mut Machine, trial: Option<&Trial>, after: Duration) -> Vec<Effect> {
    machine.step(&Facts {
        now: Timestamp(0) + after,
        boot: "boot",
        enrolled: false,
        assignment: &Fleet::default().assignment(&"h1".parse().unwrap()),
        installed: None,
        trial,
        guard_runs: trial.is_some(),
        services: &BTreeMap::new(),
        after: &BTreeMap::new(),
        verdicts: &BTreeMap::new(),
    })
}

#[test]
fn soak_ends_without_a_leader() {
    let limits = Limits { activate: SOAK, confirm: SOAK, boot: SOAK, drain: SOAK, soak: SOAK * 2 };
    let plan = Plan {
        method: Method::TrialBoot,
        new: "new".into(),
        old: None,
        drains: true,
        limits,
        ignored_units: Vec::new(),
        has_run_before: false,
        allows_unguarded_boot: false,
    };
    let trial =
        Trial { stage: Stage::Soaking, ..Trial::new(FENCE, plan, "boot".into(), Timestamp(0)) };
    let mut machine = restarted(Some(Ok(())));
    assert_eq!(step(&mut machine, Some(&trial), Duration::ZERO), []);
    assert_eq!(step(&mut machine, Some(&trial), SOAK), [Effect::Witness(FENCE, trial.step)]);
}

#[test]
fn missing_record_fails_a_trial_that_had_begun() {
    for has_begun in [false, true] {
        let mut machine = restarted(has_begun.then_some(Ok(())));
        step(&mut machine, None, Duration::ZERO);
        let ledger = machine.ledger();
        assert_eq!(matches!(ledger.ended, Some((_, End::Failed(_)))), has_begun);
        assert_eq!((ledger.damaged, &ledger.change), (has_begun, &None));
    }
}
