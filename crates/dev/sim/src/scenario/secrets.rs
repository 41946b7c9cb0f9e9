//! Adds changes of secrets to a quarter of the scenarios.

use super::{Item, Scenario};
use crate::chance::Chance;

pub(super) fn add(chance: &mut Chance, scenario: &mut Scenario) {
    if !chance.one_in(4) {
        return;
    }
    let count = scenario.services.len();
    let end = scenario.ends().max(30_000);
    for _ in 0..chance.between(1, 6) {
        let first = chance.index(count);
        let services = (0..if chance.one_in(2) { count } else { 1 }).map(|it| (first + it) % count).collect();
        let stage = chance.one_in(4);
        let wrong = chance.one_in(3);
        scenario.items.push((chance.between(1500, end), Item::Secrets { services, stage, wrong }));
    }
    for _ in 0..if chance.one_in(2) { chance.between(1, 4) } else { 0 } {
        let service = chance.index(count);
        let at = chance.between(1500, end);
        match chance.below(3) {
            0 => scenario.items.push((at, Item::UnsetSecret { service, stage: chance.one_in(3) })),
            1 => {
                let host = chance.index(scenario.hosts);
                scenario.items.push((at, Item::GrantSecrets { service, host, revoke: true }));
                scenario
                    .items
                    .push((chance.between(at, end), Item::GrantSecrets { service, host, revoke: false }));
            }
            _ => {
                scenario
                    .items
                    .push((at - 1000, Item::Secrets { services: vec![service], stage: true, wrong: false }));
                scenario.items.push((at, Item::RollBackWithSecrets { service }));
            }
        }
    }
}
