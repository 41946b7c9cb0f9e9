//! `--probation`: adds the policy key, releases that fail after their soak, and outages.

use std::time::Duration;

use model::{host::Symptom, policy::OnFailure};

use super::{Defect, Item, Millis, Scenario, draw};
use crate::Rng;

/// The usual pushes end with this release. The later ones are pushed with time for a probation.
const LAST_EARLY_RELEASE: usize = 2;

/// The effect of an outside failure on every process, whatever its release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outage {
    Crashes,
    Hangs,
    /// Probes get an error. That is an answer, so it fails no probation.
    Errors,
}

impl Scenario {
    /// Like [`Self::draw`], but most databases have several services, for joint pushes.
    pub(crate) fn draw_with_partners(seed: u64) -> Self {
        let mut rng = Rng::new(seed, 709);
        let mut scenario = Self::draw(seed);
        if scenario.database.is_some() && !rng.one_in(3) {
            while scenario.database.is_none() || scenario.services.len() == 1 {
                scenario = Self::draw(rng.below(u64::MAX));
            }
        }
        scenario
    }

    pub(crate) fn with_probation(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 701);
        self.has_probation = true;
        for policy in self.services.iter_mut().flat_map(|service| &mut service.policies) {
            policy.probation = Duration::from_secs(*rng.pick(&[0, 20, 60, 90, 90, 90, 150, 150]));
        }

        if !rng.one_in(3) {
            self.ease_rollbacks(&mut rng);
        }
        self.items.retain(|(_, item)| pushed(item).is_none_or(|it| it <= LAST_EARLY_RELEASE));
        let last = self.items.iter().filter_map(|(_, item)| pushed(item)).max().unwrap_or(0);
        let mut at = rng.between(60_000, 140_000);
        let mut sequence = Rng::new(self.seed, 719);
        for release in last + 1..=last + 1 + rng.index(3) {
            self.add_watched_push(&mut rng, at, release);
            at += rng.between(60_000, 180_000);
            if sequence.one_in(3) {
                at -= 40_000;
            }
            if sequence.one_in(3) {
                let service = sequence.index(self.services.len());
                self.items.push((at - sequence.below(60_000), Item::Restart { service }));
            }
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }

    /// Without this, few joint pushes complete and have a release to go back to.
    fn ease_rollbacks(&mut self, rng: &mut Rng) {
        self.items.retain(|(_, item)| !matches!(item, Item::Deploy { .. }));
        let lacks_schemas = rng.one_in(3);
        for service in &mut self.services {
            for policy in &mut service.policies {
                policy.on_failure = OnFailure::Rollback;
            }
            for release in &mut service.releases {
                release.defect = None;
                release.schema.take_if(|_| lacks_schemas);
                if let Some(migration) = &mut release.migration {
                    migration.code = 0;
                    migration.takes = Millis(500);
                }
            }
        }
    }

    /// Adds a push that is likely to complete, and the events of its probation.
    fn add_watched_push(&mut self, rng: &mut Rng, at: u64, release: usize) {
        let count = self.services.len();
        let service = rng.index(count);
        for spec in self.services.iter_mut().map(|it| &mut it.releases[release]) {
            spec.defect = None;
        }
        let push = if self.database.is_some() {
            let first = rng.index(count);
            let services = (0..count).map(|it| (first + it) % count).collect();
            Item::Deploy { services, release, downtime: rng.one_in(3) }
        } else {
            Item::Push { service, release }
        };
        self.items.push((at, push));

        match rng.below(8) {
            0 => (),
            1 | 2 => {
                let outage = *rng.pick(&[Outage::Crashes, Outage::Hangs, Outage::Errors]);
                let length = Millis(*rng.pick(&[1500, 20_000, 45_000, 80_000]));
                self.items.push((at + rng.below(60_000), Item::Outage { outage, length }));
            }
            _ => self.services[service].releases[release].defect = Some((late_defect(rng), None)),
        }

        for _ in 0..rng.below(4) {
            let host = rng.index(self.hosts);
            let item = match rng.below(9) {
                0 | 1 => Item::LeaderChange { unaware: Millis(*rng.pick(&[0, 5000])) },
                2 => Item::Drain { service, host },
                3 => Item::Exclude { service, host },
                4 => draw::request(rng, self),
                // The only voter of a small fleet still leads afterwards.
                5 => Item::AgentFrozen { host: 0, length: Millis(15_000) },
                _ => draw::fault(rng, self),
            };
            self.items.push((at + rng.between(10_000, 80_000), item));
        }

        // The leader stalls while only one of two hosts fails.
        let spec = &self.services[service].releases[release];
        if self.hosts == 2 && spec.defect_on(0) != spec.defect_on(1) {
            self.items.push((at + 70_000, Item::AgentFrozen { host: 0, length: Millis(15_000) }));
        }

        // A smoke test fails too. Neither request names a release.
        for _ in 0..*rng.pick(&[0, 0, 1, 2]) {
            let items = [Item::Rollback { service }, Item::UrgentRollback { service }];
            self.items.push((at + rng.between(50_000, 140_000), rng.pick(&items).clone()));
        }
    }
}

fn late_defect(rng: &mut Rng) -> Defect {
    Defect::FailsLate {
        symptom: *rng.pick(&[Symptom::CrashLoop, Symptom::Hang]),
        after: Millis(*rng.pick(&[10_000, 20_000, 30_000, 45_000])),
        hosts: if rng.one_in(2) { u64::MAX } else { rng.below(u64::MAX) },
    }
}

fn pushed(item: &Item) -> Option<usize> {
    match item {
        Item::Push { release, .. } | Item::Deploy { release, .. } => Some(*release),
        _ => None,
    }
}
