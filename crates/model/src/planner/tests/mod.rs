//! Tests of the planner together with the fleet machine and fake hosts.
//!
//! A scenario whose output differs from its file is printed in full. Set `SCENARIOS=<scenario
//! directory>` to update the file instead.

mod actor;
mod database;
mod faults;
mod gates;
mod harness;
mod invariants;
mod needs_person;
mod preview;
mod scale;
mod script;
mod sightings;
mod turns;
mod walk;

macro_rules! scenarios {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            script::check(stringify!($name), include_str!(concat!("scenarios/", stringify!($name), ".txt")));
        }
    )*};
}

scenarios! {
    abandoned
    abort
    abort_leave
    admitted_before_canary
    admitted_during_restart
    admitted_host_fails
    all_replaced
    bad_release
    bad_release_in_second_wave
    canary_terminated
    changed_host_leaves_service
    configuration_differs
    dead_leader
    dead_leader_two_slots
    excluded
    first_rollout
    first_rollout_fails
    five_hosts_two_slots
    good_rollout
    joiner_after_all
    joiner_after_canary
    joiner_before_canary
    joiner_cannot_stage
    joiner_on_old_release
    joiner_while_a_host_is_silent
    joiner_of_first_rollout
    leader_change
    new_leader_awaits_sightings
    migration
    migration_fails
    migration_holder_terminated
    migration_not_started
    migration_per_host
    migration_retried
    migration_unknown
    migration_unknown_while_paused
    next_halted
    on_failure_pause
    park
    park_broken
    park_during_rollout
    pause
    pause_holds_the_successor
    preview
    preview_first
    preview_held
    preview_in_mid_change
    preview_with_active_rollout
    push_behind_a_good_one
    queue
    queue_behind_roll_back
    restart
    rollback_without_capacity
    roll_back_with_a_stuck_host
    rollback
    rolls_back_the_failed_first
    sick_first
    silent_holder
    silent_holder_with_one_slot
    silent_other
    staging_deadline_fetching
    staging_deadline_silent
    stuck_and_broken
    stuck_on_a_quarantined_release
    stuck_taken_over
    supersede
    tolerated_failure
    two_services
    two_sick
}
