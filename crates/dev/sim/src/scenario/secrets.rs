//! Adds changes of secrets to a quarter of the scenarios.

use super::{Item, Scenario};
use crate::random::Rng;

pub(super) fn add(rng: &mut Rng, scenario: &mut Scenario) {
    if !rng.one_in(4) {
        return;
    }
    let count = scenario.services.len();
    let end = scenario.end_time().max(30_000);
    for _ in 0..rng.between(1, 6) {
        let first = rng.index(count);
        let services =
            (0..if rng.one_in(2) { count } else { 1 }).map(|it| (first + it) % count).collect();
        let stage = rng.one_in(4);
        let wrong = rng.one_in(3);
        scenario.items.push((rng.between(1500, end), Item::Secrets { services, stage, wrong }));
    }
    for _ in 0..if rng.one_in(2) { rng.between(1, 4) } else { 0 } {
        let service = rng.index(count);
        let at = rng.between(1500, end);
        match rng.below(3) {
            0 => scenario.items.push((at, Item::UnsetSecret { service, stage: rng.one_in(3) })),
            1 => {
                let host = rng.index(scenario.hosts);
                scenario.items.push((at, Item::GrantSecrets { service, host, revoke: true }));
                scenario.items.push((
                    rng.between(at, end),
                    Item::GrantSecrets { service, host, revoke: false },
                ));
            }
            _ => {
                scenario.items.push((
                    at - 1000,
                    Item::Secrets { services: vec![service], stage: true, wrong: false },
                ));
                scenario.items.push((at, Item::RollBackWithSecrets { service }));
            }
        }
    }
}
