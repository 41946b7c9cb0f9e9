//! Adds changes of secrets to a quarter of the scenarios.

use super::{Item, Scenario};
use crate::chance::Chance;

pub(super) fn add(chance: &mut Chance, scenario: &mut Scenario) {
    if !chance.one_in(4) {
        return;
    }
    let (count, end) = (scenario.services.len(), scenario.ends().max(30_000));
    for _ in 0..chance.between(1, 6) {
        let first = chance.index(count);
        let services = (0..if chance.one_in(2) { count } else { 1 }).map(|it| (first + it) % count).collect();
        let (stage, wrong) = (chance.one_in(4), chance.one_in(3));
        scenario.items.push((chance.between(1500, end), Item::Secrets { services, stage, wrong }));
    }
}
