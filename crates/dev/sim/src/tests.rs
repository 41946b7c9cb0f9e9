//! A few seeds of each mode, and the seeds that have failed. `cargo xtask sim` runs long ranges.

use std::collections::BTreeSet;

use model::{
    Revision,
    fleet::{Fleet, Service},
};

use super::*;

/// Runs one seed, given the arguments of `cargo xtask sim`.
fn simulate(line: &str) -> RunResult {
    let arguments = Arguments::parse_from(["sim"].into_iter().chain(line.split_whitespace()));
    run_seed(arguments.replay.expect("missing --replay"), &arguments)
}

#[track_caller]
fn assert_passes(line: &str) -> RunResult {
    let result = simulate(line);
    if let Some(violation) = &result.violation {
        panic!("`cargo xtask sim {line}` breaks {}: {}", violation.promise, violation.text);
    }
    result
}

#[track_caller]
fn assert_seeds_pass(mode: &str, seeds: u64) {
    let runs = (1..=seeds).map(|seed| assert_passes(&format!("{mode} --replay {seed}")));
    assert!(runs.map(|result| result.rollouts).sum::<u64>() > 0, "no rollout has ended");
}

#[test]
fn service_seeds_pass() {
    assert_seeds_pass("", 20);
}

#[test]
fn mixed_seeds_pass() {
    assert_seeds_pass("--mixed", 20);
}

#[test]
fn mixed_seeds_draw_exactly_the_valid_combinations() {
    let drawn: BTreeSet<String> = (0..mix::MIN_SEEDS).map(|seed| Mix::draw(seed).flags()).collect();
    let flags: BTreeSet<&str> = drawn.iter().flat_map(|it| it.split_whitespace()).collect();
    let valid = (0..1 << flags.len()).filter_map(|bits: u32| {
        let chosen = flags.iter().enumerate().filter(|(bit, _)| bits & (1 << bit) != 0);
        let line = ["sim"].into_iter().chain(chosen.map(|(_, flag)| *flag));
        Some(Arguments::try_parse_from(line).ok()?.mix.flags())
    });
    assert_eq!(drawn, valid.collect());
}

#[test]
fn gated_service_seeds_pass() {
    assert_seeds_pass("--gates", 10);
}

#[test]
fn fast_rollout_seeds_pass() {
    assert_seeds_pass("--fast", 20);
}

#[test]
fn data_seeds_pass() {
    assert_seeds_pass("--data --cron --fast", 10);
}

#[test]
fn probation_seeds_pass() {
    assert_seeds_pass("--probation", 10);
    assert_seeds_pass("--probation --gates --fast", 5);
}

#[test]
fn job_seeds_pass() {
    assert_seeds_pass("--cron", 20);
}

#[test]
fn recovery_seeds_pass() {
    assert_seeds_pass("--recoveries --gates --cron --fast", 10);
}

#[test]
fn system_seeds_pass() {
    assert_seeds_pass("--systems", 20);
}

#[test]
fn gated_system_seeds_pass() {
    assert_seeds_pass("--systems --gates", 10);
}

#[test]
fn advice_seeds_pass() {
    assert_seeds_pass("--advice", 20);
}

/// A change to the simulator can make these seeds generate other runs, so `model` also has a test
/// for each case.
#[test]
fn advice_resolves_blocked_pushes() {
    for seed in [20_992, 511_005_541, 511_005_806, 511_009_049] {
        assert_passes(&format!("--advice --replay {seed}"));
    }
    assert_passes("--gates --replay 513002085 --items 0,1,2,6,7,13,20,36,49,50,65");
}

#[test]
fn operator_settles_migration_that_always_times_out() {
    assert_passes("--gates --replay 620011213");
}

#[test]
fn queued_joint_push_does_not_extend_downtime_policy() {
    assert_passes("--gates --replay 640012453");
}

#[test]
fn start_gate_passes_after_empty_first_wave() {
    assert_passes("--gates --replay 650000547");
}

#[test]
fn a_job_does_not_hide_a_lasting_hold() {
    assert_passes("--cron --fast --replay 5755");
}

#[test]
fn stop_requeues_a_stuck_host() {
    assert_passes("--advice --replay 610029957");
}

#[test]
fn operator_finishes_a_rollback_of_a_service_that_cannot_run_twice() {
    assert_passes(
        "--recoveries --gates --fast --cron --replay 1201010194 --items 4,9,22,46,54,66,79",
    );
}

#[test]
fn urgent_rollback_ends_the_soak_of_a_host_whose_slot_was_broken() {
    assert_passes("--gates --fast --probation --data --replay 1701067454 --items 6,26,32,33,44,48");
}

#[test]
fn probation_respects_the_downtime_of_a_queued_push() {
    assert_passes(
        "--recoveries --fast --probation --data --replay 1701070677 --items 0,3,10,16,36,40,41,42",
    );
}

#[test]
fn joint_push_drops_an_inherited_downtime_in_all_its_services() {
    assert_passes("--advice --fast --replay 1701085899 --items 0,1,4,5,7,8");
    assert_passes("--advice --fast --replay 1701087052 --items 0,1,2");
}

#[test]
fn outdated_slot_does_not_hide_a_stuck_host() {
    assert_passes("--recoveries --fast --cron --replay 1701086739 --items 0,3,7,11,13,15,24");
}

#[test]
fn contract_does_not_wait_for_another_applications_probation() {
    assert_passes(
        "--recoveries --gates --fast --probation --replay 1701091141 --items 0,1,4,6,7,10,11,26,36,41",
    );
}

#[test]
fn new_host_migrates_its_own_data_beside_a_lost_migration() {
    assert_passes("--recoveries --gates --cron --replay 1701094562 --items 0,2,14,16,33,43,44,45");
}

#[test]
fn operator_leaves_a_rollback_whose_target_a_restore_has_undone() {
    assert_passes(
        "--recoveries --gates --cron --data --replay 1701101981 --items 0,4,10,46,50,56,73",
    );
}

#[test]
fn repeated_push_repairs_a_host_that_got_stuck_before_a_restore() {
    assert_passes("--recoveries --gates --probation --replay 1701109171 --items 2,7,11,38,64,65");
}

#[test]
fn recovery_completes_once_a_full_disk_has_room_for_its_checkpoints() {
    assert_passes("--recoveries --replay 1701107039 --items 0,1,3,4,5,6,8,10,11,12,15,17,19,21,22");
}

#[test]
fn restore_respects_the_downtime_of_a_service_removed_after_its_adoption() {
    assert_passes("--recoveries --data --replay 1701125644 --items 0,4,6,7,9,16,20,22,23,38");
    assert_passes(
        "--recoveries --fast --cron --data --replay 1701111493 --items 1,10,12,16,19,20,21,22,23",
    );
}

#[test]
fn excluded_migrator_does_not_deadlock_a_joint_push() {
    assert_passes("--advice --replay 1701128190 --items 0,1,3,4,6,8,9,10,11,13");
}

#[test]
fn staged_secret_keeps_the_version_that_an_adopted_host_changes_to() {
    assert_passes("--recoveries --fast --cron --replay 1701142056 --items 0,2,12,15,17,21");
}

#[test]
fn halted_downtime_ends_after_the_verdict_on_an_earlier_migration() {
    assert_passes("--recoveries --gates --data --replay 1701135978 --items 4,18,27,55");
}

#[test]
fn restore_keeps_the_secrets_that_the_hosts_have_finished_changing_to() {
    assert_passes("--recoveries --fast --replay 1701145156 --items 0,1,2,3,4,5,6,7,8,9");
}

#[test]
fn adoption_does_not_complete_a_first_release_that_then_fails() {
    assert_passes("--recoveries --replay 1701150930 --items 0,1,5,6,7,8,11");
}

#[test]
fn inherited_downtime_that_waits_for_a_contract_needs_a_person() {
    assert_passes("--advice --replay 1701181793 --items 0,1,2,3,4,5,6");
}

#[test]
fn rollback_does_not_replace_a_downtime_whose_migration_may_be_running() {
    assert_passes(
        "--recoveries --data --replay 1701201563 \
         --items 0,4,5,7,8,9,10,11,12,13,14,15,16,17,19,20,24,25,26,28,29,30,31,32,33,34,35,37",
    );
}

#[test]
fn abandoned_drain_does_not_start_a_withdrawn_release() {
    assert_passes("--recoveries --replay 1954 --items 0,4,6,10,16,18");
}

#[test]
fn push_replaces_a_restored_undo_that_is_below_the_floor() {
    assert_passes("--recoveries --replay 2036 --items 2,6,7,8,9,10,11,18,20,23");
}

#[test]
fn hung_batch_of_a_stuck_host_counts_against_a_probation() {
    assert_passes(
        "--fast --probation --replay 1701251881 --items 3,5,6,7,8,10,11,12,13,15,16,17,18,19,20",
    );
}

#[test]
fn stopped_host_that_the_fleet_forgot_waits_for_a_grant() {
    assert_passes("--recoveries --gates --fast --data --replay 1701262078 --items 0,8,16,32,36,37");
}

#[test]
fn outdated_rollout_changes_a_parked_host_again() {
    assert_passes("--recoveries --replay 1701278520 --items 0,1,2,3,4,5,6,7,9,10");
}

#[test]
fn restore_holds_the_release_of_a_service_that_was_removed_and_declared_again() {
    assert_passes(
        "--recoveries --gates --fast --cron --data --replay 1701262272 \
         --items 0,4,6,7,9,19,20,21,41,42,44,46,47,50,51,66,71",
    );
}

#[test]
fn copy_for_a_move_waits_for_a_host_whose_slot_was_broken() {
    assert_passes("--recoveries --data --replay 1701263707 --items 2,7,13,29,30,32");
}

#[test]
fn admitted_host_without_a_slot_does_not_start_a_broken_release() {
    assert_passes("--recoveries --fast --replay 1701287564 --items 0,2,6,9,13,15");
}

#[test]
fn contract_waits_for_the_release_of_a_stuck_change_that_was_taken_over() {
    assert_passes("--advice --fast --replay 1701299958 --items 0,1,2,3,5");
}

#[test]
fn parked_host_that_missed_a_downtime_does_not_start_its_old_release() {
    assert_passes("--recoveries --fast --replay 1701287564 --items 0,1,2,5,6,7,8,9,11,13,15,17");
}

#[test]
fn crash_loop_still_counts_after_a_reverted_push() {
    assert_passes("--probation --replay 1701220801 --items 0,1,2,3,12,18,20,21,23,25");
}

#[test]
fn pushes_with_different_secrets_share_a_downtime() {
    assert_passes("--gates --replay 513000582 --items 49,50,58,59,61,65");
    let line = "--gates --replay 513001207 --items 2,3,4,9";
    let mut fleet = Fleet::default();
    let covers_case = assert_passes(line).log.iter().any(|command| {
        fleet.apply(Revision(fleet.revision.0 + 1), command);
        has_downtime_with_different_secrets(&fleet)
    });
    assert!(covers_case, "`{line}` no longer covers this case; find another seed");
}

fn has_downtime_with_different_secrets(fleet: &Fleet) -> bool {
    let stopped = fleet
        .services
        .values()
        .filter_map(Service::active)
        .filter(|active| active.downtime.stopped);
    let targets: Vec<_> = stopped.filter_map(|active| active.target.as_ref()).collect();
    targets.windows(2).any(|pair| pair[0].id == pair[1].id && pair[0].secrets != pair[1].secrets)
}

#[test]
fn listed_seeds_still_fail() {
    let lines = include_str!("../failing-seeds.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (promise, arguments) =
            line.split_once(": ").expect("the line should be `PROMISE: ARGUMENTS`");
        let violation = simulate(arguments).violation.map(|violation| violation.promise);
        assert_eq!(
            violation,
            Some(promise),
            "`{arguments}` is fixed or renumbered; update failing-seeds.txt"
        );
    }
}
