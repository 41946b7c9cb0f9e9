//! Crash recovery: the agent is killed before each effect in turn, and resumes from its ledger.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

fn action_count(world: &World, action: &str) -> usize {
    world.actions.iter().filter(|done| *done == action).count()
}

/// Runs a change from a to b with a crash before each effect in turn, and passes each final state
/// to `check`.
fn crash_before_each_effect(setup: Setup, behaviour: Behaviour, check: impl Fn(&World, usize)) {
    let run = |crash_at: Option<usize>| {
        let mut world = serving(setup, Some("a"));
        world.set_behaviour("b", behaviour);
        world.crash_at = crash_at;
        let ended = world.change(Some("a"), Some("b")).run_until(secs(900), is_settled);
        assert!(ended, "crash before effect {crash_at:?}: {:?}", world.host.sighting(world.now));
        world.crash_at = None;
        world.run(secs(30));
        world
    };
    let effects = run(None).effects;
    assert!(effects > 12, "too few effects: {effects}");
    for at in 0..effects {
        check(&run(Some(at)), at);
    }
}

#[test]
fn good_change_survives_any_agent_crash() {
    for setup in [WITH_BALANCER, PROBE_ONLY, NO_CHECKS] {
        crash_before_each_effect(setup, HEALTHY, |world, at| {
            assert_eq!(world.running(), Some("b"), "{setup:?}, crash before effect {at}");
            assert_eq!(world.host.ledger().serving, Some(release("b")), "crash before effect {at}");
            let starts = (
                action_count(world, "start a"),
                action_count(world, "start b"),
                action_count(world, "stop"),
            );
            assert_eq!(starts, (0, 1, 1), "crash before effect {at}: {:?}", world.actions);
            assert_eq!(
                world.report_count("failed") + world.report_count("stuck"),
                0,
                "crash before effect {at}"
            );
            assert!(world.report_count("changed") >= 1, "crash before effect {at}");
        });
    }
}

#[test]
fn bad_change_reverts_despite_any_agent_crash() {
    let bad = [
        Behaviour { in_service_after: None, ..HEALTHY },
        Behaviour { healthy_after: None, ..HEALTHY },
        Behaviour { exits_after: Some((Duration::from_millis(100), 7)), ..HEALTHY },
        Behaviour { exits_after: Some((secs(4), 7)), ..HEALTHY },
    ];
    for behaviour in bad {
        crash_before_each_effect(WITH_BALANCER, behaviour, |world, at| {
            assert_eq!(world.running(), Some("a"), "crash before effect {at}");
            assert_eq!(world.host.ledger().serving, Some(release("a")), "crash before effect {at}");
            let starts = (action_count(world, "start a"), action_count(world, "start b"));
            assert_eq!(starts, (1, 1), "crash before effect {at}: {:?}", world.actions);
            assert_eq!(world.report_count("stuck"), 0, "crash before effect {at}");
            assert!(world.report_count("failed") >= 1, "crash before effect {at}");
            assert!(world.report_count("reverted") >= 1, "crash before effect {at}");
        });
    }
}

#[test]
fn migration_starts_once_despite_any_agent_crash() {
    let run = |crash_at: Option<usize>| {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.crash_at = crash_at;
        world.migrate("b", 5);
        world.run(secs(3));
        world.end_migration(crate::host::Exit::Code(0));
        let ended = world.run_until(secs(60), |world| world.report_count("migration ended") > 0);
        assert!(ended, "crash before effect {crash_at:?}: {:?}", world.host.sighting(world.now));
        world
    };
    for at in 0..run(None).effects {
        let world = run(Some(at));
        assert_eq!(action_count(&world, "migrate b"), 1, "crash before effect {at}");
    }
}

#[test]
fn reboot_resumes_the_change() {
    for action in ["leave", "stop", "start b", "join"] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.change(Some("a"), Some("b"));
        assert!(
            world.run_until(secs(60), |world| world
                .actions
                .last()
                .is_some_and(|last| last == action)),
            "{action}"
        );
        world.run(Duration::from_millis(50));
        world.reboot();
        assert!(
            world.run_until(secs(120), is_settled),
            "{action}: {:?}",
            world.host.sighting(world.now)
        );
        assert_eq!(world.running(), Some("b"), "{action}: {:?}", world.actions);
        assert_eq!(world.report_count("failed"), 0, "{action}: a reboot is not a failure");
    }
}

#[test]
fn first_release_reverts_from_its_second_drain() {
    let mut world = serving(WITH_BALANCER, None);
    world.change(None, Some("b"));
    assert!(world.run_until(secs(60), |world| action_count(world, "join") == 1));
    world.run(Duration::from_millis(50));
    world.reboot();
    let mut change_grant = world.assignment.change.clone().unwrap();
    change_grant.revert = true;
    world.grant(change_grant);
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.actions);
    assert_eq!((world.report_count("abandoned"), world.report_count("reverted")), (0, 1));
    assert_eq!(action_count(&world, "start b"), 1);
}

#[test]
fn first_release_fails_if_second_drain_times_out() {
    let mut world = serving(WITH_BALANCER, None);
    world.change(None, Some("b"));
    assert!(world.run_until(secs(60), |world| action_count(world, "join") == 1));
    world.run(Duration::from_millis(50));
    world.api_down_until = world.now + secs(3_600);
    world.reboot();
    assert!(
        world.run_until(secs(600), |world| world.report_count("failed") == 1),
        "{:?}",
        world.report_names()
    );
    assert_eq!((world.report_count("abandoned"), action_count(&world, "join")), (0, 1));
}

#[test]
fn reboot_during_abort_restores_the_old_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(3_600);
    world.change(Some("a"), Some("b"));
    assert!(
        world.run_until(secs(600), |world| world.actions.last().is_some_and(|last| last == "join"))
    );
    world.reboot();
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.running(), Some("a"));
    assert_eq!(world.report_names().last().map(String::as_str), Some("abandoned"));
}

#[test]
fn deadline_survives_agent_restarts() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(30), |world| {
        world.actions.last().is_some_and(|action| action == "start b")
    }));
    let started = world.now;
    for _ in 0..6 {
        world.run(secs(9));
        world.crash();
    }
    assert!(world.run_until(secs(120), |world| world.report_count("failed") == 1));
    let took = world.now.since(started);
    assert!(took < secs(90), "six restarts stretched the 1m deadline to {took:?}");
}

#[test]
fn change_ends_despite_repeated_agent_crashes() {
    for (behaviour, running) in
        [(HEALTHY, "b"), (Behaviour { in_service_after: None, ..HEALTHY }, "a")]
    {
        for every in 12..60 {
            let mut world = serving(WITH_BALANCER, Some("a"));
            world.set_behaviour("b", behaviour);
            world.crash_at = Some(every);
            world.crash_every = Some(every);
            let ended = world.change(Some("a"), Some("b")).run_until(secs(1_800), is_settled);
            assert!(ended, "crash every {every} effects: {:?}", world.host.sighting(world.now));
            assert_eq!(world.running(), Some(running), "crash every {every} effects");
            assert_eq!(
                action_count(&world, "start b"),
                1,
                "crash every {every} effects: {:?}",
                world.actions
            );
        }
    }
}

#[test]
fn first_release_and_removal_survive_any_agent_crash() {
    for (from, to) in [(None, Some("b")), (Some("a"), None)] {
        let run = |crash_at: Option<usize>| {
            let mut world = serving(WITH_BALANCER, from);
            world.crash_at = crash_at;
            assert!(
                world.change(from, to).run_until(secs(900), is_settled),
                "crash before effect {crash_at:?}"
            );
            world
        };
        for at in 0..run(None).effects {
            let world = run(Some(at));
            assert_eq!(world.running(), to, "crash before effect {at}");
            assert_eq!(world.report_count("failed"), 0, "crash before effect {at}");
        }
    }
}

#[test]
fn stuck_host_recovers_despite_any_agent_crash() {
    let run = |crash_at: Option<usize>| {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.set_behaviour(
            "b",
            Behaviour { exits_after: Some((Duration::from_millis(100), 7)), ..HEALTHY },
        );
        world.set_behaviour("a", Behaviour { healthy_after: None, ..HEALTHY });
        world.crash_at = crash_at;
        world.change(Some("a"), Some("b")).run(secs(200));
        assert!(
            world.report_count("stuck") >= 1,
            "crash before effect {crash_at:?}: {:?}",
            world.report_names()
        );
        assert_eq!(world.running(), Some("a"), "crash before effect {crash_at:?}");
        let effects = world.effects;
        world.set_behaviour("a", HEALTHY);
        assert!(world.run_until(secs(60), is_settled), "crash before effect {crash_at:?}");
        assert_eq!(world.host.ledger().serving, Some(release("a")));
        effects
    };
    for at in 0..run(None) {
        run(Some(at));
    }
}

#[test]
fn restarted_agent_does_not_repeat_a_start() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.verify_ms = 300_000;
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(60), |world| world.running() == Some("b")));
    world.crash();
    assert!(world.run_until(secs(20), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);

    // The process exits while the agent is down.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour(
        "b",
        Behaviour { exits_after: Some((Duration::from_millis(100), 7)), ..HEALTHY },
    );
    world.verify_ms = 2_000;
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(60), |world| world.running() == Some("b")));
    world.run(Duration::from_millis(500));
    world.crash();
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(action_count(&world, "start b"), 1, "{:?}", world.actions);
    assert_eq!((world.report_count("failed"), world.running()), (1, Some("a")));
}
