//! Generates releases that define their services, and that differ in their definitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use model::definition::{Definition, Keys, ServiceDefinition};

use super::Scenario;
use crate::random::Rng;

/// Services that share a release get the same definition for it.
pub(super) fn add(rng: &mut Rng, scenario: &mut Scenario) {
    if !rng.one_in(3) {
        return;
    }
    let names: Vec<&str> = scenario.services.iter().map(|service| service.name).collect();
    let mut by_release = BTreeMap::new();
    for release in scenario.services.iter_mut().flat_map(|service| &mut service.releases) {
        let definition = by_release
            .entry(release.id)
            .or_insert_with(|| (!rng.one_in(4)).then(|| draw(rng, &names)));
        release.definition.clone_from(definition);
    }
}

pub(super) fn draw(rng: &mut Rng, names: &[&str]) -> Arc<Definition> {
    let service = |name: &&str| ServiceDefinition {
        name: name.parse().expect("the name should be valid"),
        line: 1,
        keys: Keys::new(),
        soak: Duration::from_millis(if rng.one_in(2) { rng.below(6000) } else { 0 }),
    };
    Arc::new(Definition {
        name: None,
        tasks: Keys::new(),
        services: names.iter().map(service).collect(),
        fallback: None,
        jobs: Vec::new(),
    })
}
