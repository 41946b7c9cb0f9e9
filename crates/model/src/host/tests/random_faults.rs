//! Seeded random faults: bad releases, crashes, reboots, balancer outages and network partitions.
//! The fakes assert promise P4 (order) at every stop and join.

use super::{
    process::{Behaviour, HEALTHY},
    *,
};

/// A small seeded random generator, so that failures are reproducible.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % limit
    }

    fn behaviour(&mut self) -> Behaviour {
        match self.below(5) {
            0 => Behaviour { healthy_after: None, ..HEALTHY },
            1 => Behaviour { in_service_after: None, ..HEALTHY },
            2 => Behaviour {
                exits_after: Some((Duration::from_millis(self.below(9_000)), 1)),
                ..HEALTHY
            },
            _ => HEALTHY,
        }
    }
}

fn inject_fault(world: &mut World, rng: &mut Rng) {
    match rng.below(8) {
        0 => world.crash(),
        1 => world.reboot(),
        2 => world.api_down_until = world.now + secs(rng.below(400)),
        3 => world.partitioned = !world.partitioned,
        4 => world.exit_now(),
        5 => world.drain = secs(rng.below(30)),
        6 => {
            let change_grant = world.assignment.change.clone();
            if let Some(mut change_grant) =
                change_grant.filter(|change_grant| change_grant.phase < PhaseKind::Reverting)
            {
                change_grant.revert = true;
                world.grant(change_grant);
            }
        }
        _ => world.crash_at = Some(world.effects + usize::try_from(rng.below(30)).unwrap()),
    }
    world.run(Duration::from_millis(rng.below(20_000)));
}

fn run_seed(seed: u64) {
    let mut rng = Rng(seed);
    let setup = [WITH_BALANCER, WITH_BALANCER, PROBE_ONLY][usize::try_from(rng.below(3)).unwrap()];
    let mut world = serving(setup, Some("a"));
    for round in 0..4 {
        let to = ["a", "b", "c"][usize::try_from(rng.below(3)).unwrap()];
        let behaviour = rng.behaviour();
        world.set_behaviour(to, behaviour);
        let from = world.assignment.current.clone();
        world.grant(grant(10 + round, from.as_ref().map(|release| release.id.as_str()), Some(to)));
        for _ in 0..rng.below(12) {
            inject_fault(&mut world, &mut rng);
        }
        // Stop injecting faults, and let the host recover.
        world.partitioned = false;
        world.crash_at = None;
        world.drain = secs(3);
        world.api_down_until = world.now;
        world.run(secs(600));
        for id in ["a", "b", "c"] {
            world.set_behaviour(id, HEALTHY);
        }
        world.exit_now();
        world.crash();
        let is_settled = world.run_until(secs(900), |world| {
            world.assignment.change.is_none() && world.host.ledger().change.is_none()
        });
        let context = format!("seed {seed}, round {round}: {:?}", world.host.sighting(world.now));
        assert!(is_settled, "never settled; {context}");
        world.run(secs(120));
        let serving = world.host.ledger().serving.clone();
        assert_eq!(
            world.running(),
            serving.as_ref().map(|release| release.id.as_str()),
            "{context}"
        );
        assert_eq!(
            world.assignment.current, serving,
            "the fleet records another release; {context}"
        );
        assert_eq!(world.assignment.availability, Availability::In, "{context}");
    }
}

#[test]
fn host_recovers_from_random_faults() {
    for seed in 0..80 {
        run_seed(seed);
    }
}
