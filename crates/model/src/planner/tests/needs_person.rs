//! Tests that `needs_person` depends on the fleet's state, and not only on the kind of hold.

use std::time::Duration;

use super::script::run_commands;
use crate::{Policy, fleet::PhaseKind};

/// Whether the hold needs a person after these commands, on four hosts that run `r1`.
#[track_caller]
fn needs_person(name: &str, commands: &str) -> bool {
    let harness =
        run_commands(&format!("fleet hosts=4 running=r1; {commands}").replace("; ", "\n"));
    let found = harness.holds.iter().find(|(hold, _)| hold.why.name() == name);
    found
        .unwrap_or_else(|| panic!("no {name} after {commands}: {:?}", harness.holds))
        .0
        .needs_person
}

#[test]
fn healthy_rollout_never_needs_a_person() {
    for setup in ["policy wave_soak=5s", "host h2 sick\nhost h3 sick\nhost h4 sick\nadvance 1s"] {
        let mut harness = run_commands(&format!("fleet hosts=4 running=r1\n{setup}\npush m2"));
        while harness.fleet.services.values().any(|service| service.active_id().is_some()) {
            harness.run_until_idle();
            assert!(
                harness.holds.iter().all(|(hold, _)| !hold.needs_person),
                "{:?}",
                harness.holds
            );
            harness.step(harness.now + Duration::from_secs(1));
        }
    }
}

#[test]
fn staging_needs_a_person_only_after_its_deadline() {
    assert!(!needs_person("host_silent", "host h3 silent; push r2; advance 1m"));
    assert!(needs_person("budget_spent", "host h3 silent; push r2; advance 11m"));
    assert!(!needs_person("staging", "host h3 stage=never; push r2; advance 1m"));
    assert!(needs_person("halted", "host h3 stage=never; push r2; advance 11m"));
}

#[test]
fn slots_need_a_person_if_no_holder_will_release_one() {
    assert!(!needs_person("no_free_slot", "push r2; advance 25s"));
    assert!(needs_person("no_free_slot", "drain h1; advance 30s; push r2; advance 25s"));
    assert!(!needs_person(
        "no_free_slot",
        "drain h1; advance 30s; push r2; advance 25s; admit h1; advance 0s"
    ));
    assert!(!needs_person(
        "no_free_slot",
        "policy max_unavailable=2; drain h1; advance 30s; push r2; advance 25s"
    ));
    assert!(needs_person(
        "no_free_slot",
        "host h1 fails=r2 stuck; push r2; advance 1m; drain h2; advance 1s"
    ));
    for name in ["no_free_slot", "host_silent"] {
        assert!(needs_person(name, "push r2; advance 25s; host h2 silent; advance 1m"));
    }
}

#[test]
fn budget_spent_by_broken_hosts_needs_a_person() {
    assert!(needs_person("budget_spent", "host h4 sick; advance 1s; drain h1; advance 1s"));
    let slowed = "policy max_unavailable=2 stage=20s; host h4 silent; push r2; advance 45s";
    assert!(!needs_person("budget_spent", slowed));
}

#[test]
fn endless_retries_keep_needing_a_person() {
    let needs_person_after = |seconds: u32| {
        let harness =
            // `balks=99` makes the host's next 99 drains fail.
            run_commands(&format!("fleet running=r1\nhost h1 balks=99\npush r2\nadvance {seconds}s"));
        harness.holds.iter().any(|(hold, _)| hold.needs_person)
    };
    assert!(!needs_person_after(5));
    assert!((120..200).all(needs_person_after));
}

#[test]
fn host_far_beyond_its_join_deadline_is_stalled() {
    let harness = run_commands("fleet running=r1\npush r2\nadvance 5s");
    let changing = &harness.holds[0].0;
    let policy = Policy::default();
    let is_stalled = |phase, deadlines: u32| {
        changing.is_stalled(&policy, phase, policy.deadlines.join * deadlines)
    };
    assert!(is_stalled(PhaseKind::Joining, 3));
    assert!(!is_stalled(PhaseKind::Joining, 1) && !is_stalled(PhaseKind::Draining, 3));
}
