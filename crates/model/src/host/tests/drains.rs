//! Drain timeouts when the balancer reports a drain time.

use super::{balancer::Registration, *};
use crate::Timestamp;

fn is_settled(world: &World) -> bool {
    world.assignment.change.is_none() && world.host.ledger().change.is_none()
}

#[test]
fn reported_drain_time_extends_the_deadline() {
    let deadline = Policy::default().deadlines.drain;
    let long = deadline + secs(180);
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = long;
    world.reported_drain = Some(long);
    assert!(world.change(Some("a"), Some("b")).run_until(secs(900), is_settled));
    assert_eq!(world.actions, ["leave", "stop", "start b", "join"]);

    // The drain outlasts the reported time. Test one reported time above the policy's deadline, and
    // one below.
    for (reported, limit) in [(long, long + secs(30)), (secs(5), deadline)] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.drain = secs(36_000);
        world.reported_drain = Some(reported);
        let started_at = world.now;
        let is_aborting = |world: &World| world.report_count("draining > aborting") == 1;
        assert!(world.change(Some("a"), Some("b")).run_until(secs(900), is_aborting));
        let took = world.now.since(started_at);
        assert!(
            limit <= took && took < limit + secs(5),
            "it drained for {took:?} instead of {limit:?}"
        );
        assert!(world.run_until(secs(600), is_settled));
        assert_eq!(world.actions, ["leave", "join"]);
    }
}

#[test]
fn abandoned_drain_rejoins_without_a_known_release() {
    // After `locks break`, the fleet may not know which release the host runs.
    let mut world = serving(WITH_BALANCER, Some("a"));
    let mut change_grant = grant(5, None, Some("b"));
    change_grant.fallback = false;
    world.drain = secs(36_000);
    world.grant(change_grant);
    assert!(
        world.run_until(secs(1800), |world| world.actions == ["leave", "join"]),
        "{:?}",
        world.actions
    );
    assert_eq!(world.running(), Some("a"));
}

#[test]
fn abandoned_change_forgets_an_unlisted_release_only_if_it_was_stopped() {
    let abandon = |world: &mut World| {
        world.api_down_until = world.now + secs(3600);
        world.grant(grant(6, None, Some("b")));
        assert!(world.run_until(secs(1800), |world| world.report_count("abandoned") == 1));
    };

    let mut world = serving(WITH_BALANCER, Some("a"));
    world.grant(ChangeGrant { park: true, ..grant(5, Some("a"), Some("a")) });
    assert!(world.run_until(secs(60), |world| world.report_count("parked") == 1));
    abandon(&mut world);
    world.run(secs(60));
    assert_eq!((world.running(), &world.host.ledger().serving), (None, &None));

    // The keeper restarts a crashed process, so the fleet must still know of it.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.staged.remove(&release("a").id);
    world.exit_now();
    abandon(&mut world);
    assert_eq!(world.host.ledger().serving, Some(release("a")));
}

#[test]
fn drain_deadline_is_persisted_and_extended_once() {
    let deadline = Policy::default().deadlines.drain;
    let long = deadline + secs(180);
    // The agent restarts after the policy's deadline, during a balancer outage.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = long;
    world.reported_drain = Some(long);
    world.change(Some("a"), Some("b")).run(deadline + secs(60));
    world.crash();
    world.api_down_until = world.now + secs(30);
    assert!(world.run_until(secs(900), is_settled));
    assert_eq!(world.running(), Some("b"), "{:?}", world.report_names());

    // Another client keeps registering the target.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(300);
    world.reported_drain = Some(secs(300));
    let started_at = world.now;
    world.change(Some("a"), Some("b"));
    let is_aborting = |world: &World| world.report_count("draining > aborting") == 1;
    while world.now.since(started_at) < deadline + secs(60) && !is_aborting(&world) {
        world.registration = Registration::Joined(Timestamp(0));
        world.run(secs(1));
    }
    assert!(is_aborting(&world), "{:?} {:?}", world.report_names(), world.actions);
}

#[test]
fn drain_end_is_detected_with_few_polls() {
    // A poll takes 20 ms. The end of the drain is noticed within one poll and one interval.
    for (drain, max_polls) in [(secs(4), 28), (secs(30), 48), (secs(300), 190)] {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.drain = drain;
        world.reported_drain = Some(drain);
        let started_at = world.now;
        let has_stopped = |world: &World| world.actions == ["leave", "stop"];
        assert!(world.change(Some("a"), Some("b")).run_until(secs(900), has_stopped));
        let late = world.now.since(started_at).saturating_sub(drain);
        assert!(late < Duration::from_millis(250), "{drain:?}: seen {late:?} late");
        assert!(world.health_queries <= max_polls, "{drain:?}: {} polls", world.health_queries);
    }
    // A drain that ends earlier than reported is also noticed promptly.
    let mut world = serving(WITH_BALANCER, Some("a"));
    world.drain = secs(1);
    world.reported_drain = Some(secs(300));
    let started_at = world.now;
    let has_stopped = |world: &World| world.actions == ["leave", "stop"];
    assert!(world.change(Some("a"), Some("b")).run_until(secs(900), has_stopped));
    let late = world.now.since(started_at).saturating_sub(world.drain);
    assert!(late < Duration::from_millis(400), "seen {late:?} late");
}

#[test]
fn abort_ends_only_when_the_host_is_registered_again() {
    // Depending on when the outage ends, a health query succeeds before the next attempt to
    // register.
    for outage in 0..40 {
        let mut world = serving(WITH_BALANCER, Some("a"));
        world.drain = secs(60);
        world.change(Some("a"), Some("b")).run(secs(5));
        world.api_down_until = world.now + Policy::default().deadlines.drain + secs(600 + outage);
        assert!(world.run_until(secs(3600), is_settled));
        assert_eq!(world.actions, ["leave", "join"], "{outage}");
    }
}
