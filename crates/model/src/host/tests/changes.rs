//! Successful changes.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};
use crate::host::{Exit, Process, TargetHealth};

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

#[test]
fn change_runs_its_steps_in_order() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(
        world.change(Some("a"), Some("b")).run_until(secs(60), is_settled),
        "{:?}",
        world.host.sighting(world.now)
    );
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);
    assert_eq!(
        world.next_release,
        Some("b".parse().unwrap()),
        "b should be verified during the drain"
    );
    assert_eq!(
        world.report_names(),
        [
            "granted > draining",
            "draining > stopping",
            "stopping > starting",
            "starting > probing",
            "probing > joining",
            "joining > soaking",
            "changed"
        ]
    );
    assert_eq!(world.host.ledger().serving, Some(release("b")));
    assert_eq!(world.disk, *world.host.ledger(), "the ledger is persisted");
    world.clear_history();
    world.run(secs(120));
    assert_eq!(world.report_names(), [""; 0], "no further reports");
    assert_eq!(world.actions, [""; 0]);
    assert_eq!(world.running(), Some("b"));
}

#[test]
fn change_adds_under_a_second_of_overhead() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let started_at = world.now;
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    // Drain 3 s, healthy after 0.3 s, in service after 1 s, soak 5 s.
    let minimum = Duration::from_millis(9_300);
    let took = world.now.since(started_at);
    assert!(minimum <= took && took < minimum + secs(1), "took {took:?}");
}

#[test]
fn process_is_kept_running_only_once_it_has_soaked() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    world.run(secs(1));
    world.exit_now();
    world.run(secs(3));
    assert_eq!(world.running(), Some("b"), "the keeper has started it again");
    assert_eq!(
        world.actions.iter().filter(|action| action.starts_with("start")).count(),
        1,
        "the agent started it only once"
    );
}

#[test]
fn first_release_has_nothing_to_leave_or_stop() {
    let mut world = serving(WITH_BALANCER, None);
    assert!(world.change(None, Some("b")).run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["start b", "join"]);
    assert_eq!(world.report_count("changed"), 1);
}

#[test]
fn removed_service_drains_and_stops() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(world.change(Some("a"), None).run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["leave", "stop"]);
    assert_eq!(world.host.ledger().serving, None);
    world.crash();
    world.run(secs(30));
    assert_eq!(world.running(), None, "the service stays stopped");
}

#[test]
fn restart_runs_the_same_steps() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    assert!(world.change(Some("a"), Some("a")).run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start a", "join"]);
}

#[test]
fn headless_service_neither_leaves_nor_joins() {
    for setup in [PROBE_ONLY, NO_CHECKS] {
        let mut world = serving(setup, Some("a"));
        assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled), "{setup:?}");
        assert_eq!(world.actions, ["stop", "start b"], "{setup:?}");
        assert_eq!(world.report_count("changed"), 1, "{setup:?}");
    }
}

#[test]
fn exit_during_soak_fails_without_a_probe() {
    let mut world = serving(NO_CHECKS, Some("a"));
    world.set_behaviour(
        "b",
        process::Behaviour { exits_after: Some((secs(4), 3)), ..process::HEALTHY },
    );
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["stop", "start b", "start a"]);
    assert_eq!(world.report_count("reverted"), 1);
}

#[test]
fn maintenance_parks_the_host_until_it_is_admitted() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut parked = grant(5, Some("a"), Some("a"));
    parked.park = true;
    world.grant(parked.clone());
    world.run(secs(60));
    assert_eq!(world.actions, ["leave", "stop"]);
    assert_eq!(world.report_count("parked"), 1);
    assert_eq!(world.next_release, None, "nothing is to be started soon");
    world.crash();
    world.run(secs(60));
    assert_eq!(world.running(), None, "a restarted agent leaves it parked");
    parked.park = false;
    parked.phase = PhaseKind::Parked;
    world.grant(parked);
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start a", "join"]);
    assert_eq!(world.report_count("parked > starting"), 1);
    assert_eq!(world.report_count("changed"), 1);
}

#[test]
fn admit_without_a_release_starts_nothing() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut parked = grant(5, Some("a"), Some("a"));
    parked.park = true;
    world.grant(parked.clone());
    world.run(secs(60));
    // The release was quarantined while the host was parked.
    parked.park = false;
    parked.phase = PhaseKind::Parked;
    parked.to = None;
    world.grant(parked);
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["leave", "stop"]);
    assert_eq!(world.host.ledger().serving, None);
    assert_eq!(world.report_count("changed"), 1);
}

#[test]
fn stale_assignment_does_not_end_maintenance() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut parked = grant(101, Some("a"), Some("a"));
    parked.park = true;
    world.grant(parked);
    world.run(secs(60));
    world.clear_history();
    // A restarted agent receives an assignment from before the grant, which must not end the
    // maintenance.
    world.assignment.change = None;
    world.revision = 50;
    world.crash();
    world.run(secs(60));
    assert_eq!(world.running(), None);
    // The maintenance continues, and a new slot is pending.
    world.assignment.parked = true;
    world.revision = 200;
    world.assign();
    world.run(secs(60));
    assert_eq!(world.running(), None);
    world.assignment.parked = false;
    world.assign();
    assert!(world.run_until(secs(60), is_settled));
    assert_eq!(world.actions, ["start a", "join"]);
}

#[test]
fn change_needs_a_timely_reply_to_start() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.fleet_latency = secs(4);
    world.change(Some("a"), Some("b")).run(secs(11));
    assert_eq!(world.actions, [""; 0]);
    assert_eq!(
        world.report_names(),
        ["granted > draining", "draining > draining", "draining > draining"]
    );
    world.fleet_latency = secs(1);
    assert!(world.run_until(secs(90), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);
}

#[test]
fn refused_start_is_retried_later() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.refuses_start = true;
    world.change(Some("a"), Some("b")).run(secs(4));
    assert_eq!(world.actions, [""; 0]);
    assert_eq!(
        world.report_names(),
        ["granted > draining"],
        "the host should wait before it retries"
    );
    let sighting = world.host.sighting(world.now);
    assert_eq!(sighting.phase, PhaseKind::Granted);
    assert!(
        sighting.problem.is_some_and(|trouble| trouble.contains("refused to start change 1.5: no"))
    );
    world.refuses_start = false;
    assert!(world.run_until(secs(60), is_settled));
}

#[test]
fn grant_for_an_unstaged_release_is_abandoned() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.change(Some("a"), Some("zz")).run(secs(5));
    assert_eq!(world.report_names(), ["abandoned"]);
    assert_eq!(world.actions, [""; 0]);
}

#[test]
fn ready_notification_triggers_a_probe() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.set_behaviour("b", Behaviour { healthy_after: None, ..HEALTHY });
    assert!(
        world
            .change(Some("a"), Some("b"))
            .run_until(secs(60), |world| world.running() == Some("b"))
    );
    let set_ready = |world: &mut World, is_ready: bool| {
        let Process::Running { ready, .. } = &mut world.process else { panic!("not running") };
        *ready = is_ready;
        world.notify();
    };
    set_ready(&mut world, false);
    world.run(secs(30));
    world.set_behaviour("b", HEALTHY);
    let notified_at = world.now;
    set_ready(&mut world, true);
    assert!(world.run_until(secs(60), |world| world.report_count("probing > joining") == 1));
    let took = world.now.since(notified_at);
    assert!(took < Duration::from_millis(100), "the probe was delayed by {took:?}");
}

/// One of two instances has crashed and awaits its restart. The other still serves requests.
#[test]
fn drain_waits_for_the_instances_that_run() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let alive = world.process.clone();
    let Process::Running { release, fence, .. } = alive.clone() else { panic!("{alive:?}") };
    let exited = Process::Exited { release, fence, exit: Exit::Code(1), restarts: 0, note: None };
    world.process = exited.clone();
    world.instances = vec![alive, exited];
    world.keep_running = false;
    world.notify();
    world.change(Some("a"), Some("b"));
    let has_left = |world: &World| world.actions == ["leave"];
    assert!(world.run_until(secs(60), has_left), "{:?}", world.actions);
    assert!(
        !world.run_until(world.drain - secs(1), |world| world.actions != ["leave"]),
        "{:?}",
        world.actions
    );
    assert_eq!(world.target_health(), TargetHealth::Draining);
    let has_started = |world: &World| world.actions.contains(&"start b".to_owned());
    assert!(world.run_until(secs(60), has_started), "{:?}", world.host.sighting(world.now));
}

#[test]
fn verification_does_not_use_the_health_deadline() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.verify_ms = 300_000;
    world.change(Some("a"), Some("b"));
    assert!(world.run_until(secs(600), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);
    assert_eq!(
        (world.report_count("failed"), world.report_count("changed")),
        (0, 1),
        "{:?}",
        world.report_names()
    );
}

/// The balancer's "in service" reading that starts the soak may be stale, from before the host
/// deregistered.
#[test]
fn soak_counts_only_time_in_service() {
    for soak in [secs(1), secs(2), secs(20)] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
        world.assignment.policy.soak = soak;
        assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_soaking));
        // Allow one in-service reading.
        world.run(Duration::from_millis(30));
        world.unhealthy_until = world.now + soak / 2;
        assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
        let served = world.now.since(world.unhealthy_until);
        assert!(
            soak <= served + Duration::from_millis(30),
            "in service for {served:?} of {soak:?}"
        );
        assert!(served < soak + soak / 4 + secs(1), "in service for {served:?} of {soak:?}");
    }
}

#[test]
fn unobserved_soak_time_is_not_persisted() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let is_soaking = |world: &World| world.host.sighting(world.now).phase == PhaseKind::Soaking;
    world.assignment.policy.soak = secs(20);
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_soaking));
    world.run(Duration::from_millis(30));
    // The balancer API goes down and the agent restarts. The next reading shows that the host is
    // not in service yet.
    world.api_down_until = world.now + secs(17);
    world.run(secs(16));
    world.crash();
    world.unhealthy_until = world.now + secs(4);
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    let served = world.now.since(world.unhealthy_until);
    assert!(served + Duration::from_millis(100) >= secs(20), "in service for {served:?}");
    assert_eq!(world.running(), Some("b"));
}

/// A host stall has already paused the soak timer when the balancer reports that the host is not in
/// service.
#[test]
fn soak_keeps_its_length_after_a_stall() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let in_phase = |phase| move |world: &World| world.host.sighting(world.now).phase == phase;
    world.assignment.policy.soak = secs(20);
    world.set_behaviour("b", Behaviour { in_service_after: Some(secs(10)), ..HEALTHY });
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), in_phase(PhaseKind::Joining)));
    world.stall(secs(20), secs(0));
    assert!(world.run_until(secs(60), in_phase(PhaseKind::Soaking)));
    world.run(Duration::from_millis(30));
    world.api_down_until = world.now + secs(12);
    world.run(secs(12));
    world.unhealthy_until = world.now + secs(20);
    assert!(world.run_until(secs(120), is_settled), "{:?}", world.host.sighting(world.now));
    let served = world.now.since(world.unhealthy_until);
    assert!(served + Duration::from_millis(100) >= secs(20), "in service for {served:?}");
}

#[test]
fn stale_reading_does_not_end_a_soak() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    let is_soaking = |world: &World| {
        world.reports.iter().any(|report| super::world::report_name(report) == "joining > soaking")
    };
    world.assignment.policy.soak = secs(1);
    assert!(world.change(Some("a"), Some("b")).run_until(secs(60), is_soaking));
    // The in-service reading was stale. The balancer's health checks have not passed yet.
    world.run(Duration::from_millis(200));
    world.unhealthy_until = world.now + secs(2);
    world.run(Duration::from_millis(1_500));
    assert_eq!(world.report_count("changed"), 0, "not in service when its soak was over");
    assert!(world.run_until(secs(60), is_settled), "{:?}", world.host.sighting(world.now));
    assert_eq!(world.running(), Some("b"));
}

#[test]
fn broken_slot_does_not_restart_a_quarantined_release() {
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.grant(ChangeGrant { park: true, fallback: false, ..grant(5, Some("a"), Some("a")) });
    assert!(world.run_until(secs(60), |world| world.report_count("parked") == 1));
    world.assignment.change = None;
    world.assign();
    assert!(world.run_until(secs(60), |world| world.disk.change.is_none()));
    assert_eq!(world.running(), None);
}
