//! Randomised tests that only one cluster forms, for any order of events.

use super::world::*;

const SEEDS: u64 = 1500;
const TURNS: usize = 250;

const BASE: Scenario = Scenario { hosts: 3, expected: 2, partial: true, terminates: false };

/// Runs all seeds, and returns how many formed a cluster.
#[track_caller]
fn run_seeds(scenario: Scenario) -> usize {
    let outcome = |seed| match World::new(scenario, seed).run(TURNS) {
        Ok(outcome) => outcome,
        Err(problem) => panic!("seed {seed} of {scenario:?}: {problem}"),
    };
    (0..SEEDS).filter(|seed| outcome(*seed) == Outcome::Formed).count()
}

#[test]
fn two_of_three_expected_hosts_form_one_group() {
    assert_eq!(run_seeds(BASE), SEEDS as usize);
}

#[test]
fn three_of_three_expected_hosts_form_one_group() {
    assert_eq!(run_seeds(Scenario { expected: 3, ..BASE }), SEEDS as usize);
}

#[test]
fn five_hosts_form_one_group() {
    assert_eq!(run_seeds(Scenario { hosts: 5, expected: 3, ..BASE }), SEEDS as usize);
}

#[test]
fn one_host_alone_forms_a_group() {
    assert_eq!(run_seeds(Scenario { hosts: 1, expected: 1, ..BASE }), SEEDS as usize);
}

#[test]
fn host_may_be_terminated_and_replaced() {
    let formed = run_seeds(Scenario { expected: 3, terminates: true, ..BASE });
    assert!(formed > SEEDS as usize / 2, "only {formed} runs formed a group");
}

#[test]
fn complete_lists_form_one_group_with_expected_1() {
    assert_eq!(run_seeds(Scenario { expected: 1, partial: false, ..BASE }), SEEDS as usize);
}
