//! The texts of the status report: what the host waits for, and its current error.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};

fn run_to(setup: Setup, phase: PhaseKind, behaviour: Behaviour) -> World {
    let mut world = serving(setup, Some("a"));
    world.set_behaviour("b", behaviour);
    world.change(Some("a"), Some("b"));
    let in_phase = |world: &World| world.host.sighting(world.now).phase == phase;
    assert!(world.run_until(secs(300), in_phase), "never reached {phase:?}");
    world
}

fn waits_for(world: &World) -> String {
    world.host.sighting(world.now).waits_for.unwrap_or_default()
}

#[test]
fn failing_and_unrunnable_probes_differ_in_status() {
    let mut world = run_to(
        PROBE_ONLY,
        PhaseKind::Probing,
        Behaviour { healthy_after: Some(secs(50)), ..HEALTHY },
    );
    world.run(secs(10));
    assert_eq!(waits_for(&world), "the probe to pass, up to 50s left");
    world.keeper_is_unresponsive = true;
    world.run(secs(5));
    assert!(
        waits_for(&world).starts_with("the probe to become runnable, up to "),
        "{}",
        waits_for(&world)
    );
}

#[test]
fn paused_soak_waits_for_the_balancer() {
    let mut world = run_to(WITH_BALANCER, PhaseKind::Soaking, HEALTHY);
    world.run(secs(1));
    world.unhealthy_until = world.now + Duration::from_millis(1_500);
    world.run(Duration::from_millis(1_200));
    assert_ne!(world.host.wait.not_in_service, 0);
    assert_eq!(waits_for(&world), "the balancer to report it in service", "the soak is paused");
}

#[test]
fn elapsed_soak_waits_for_the_probe() {
    let mut world = run_to(PROBE_ONLY, PhaseKind::Soaking, HEALTHY);
    // The next probe is due shortly after the end of the soak.
    world.run(Duration::from_millis(3_900));
    world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
    assert!(
        world.run_until(secs(2), |world| world.host.has_soaked(world.now)),
        "{}",
        waits_for(&world)
    );
    assert_eq!(waits_for(&world), "the probe to pass");
}

#[test]
fn status_shows_an_error_for_outages_but_not_idle_hosts() {
    let mut world = serving(WITH_BALANCER, None);
    world.run(secs(30));
    assert_eq!(world.host.sighting(world.now).problem, None);
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.unhealthy_until = world.now + secs(100);
    assert!(
        world.run_until(secs(30), |world| world.report_names() == ["out"]),
        "{:?}",
        world.report_names()
    );
    let status_error = world.host.sighting(world.now).problem;
    assert_eq!(
        status_error.as_deref(),
        Some("the probe passes, but the balancer says unhealthy (timeout)")
    );
}
