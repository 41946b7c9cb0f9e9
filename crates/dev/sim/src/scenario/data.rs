//! `--data`: adds the key `data`, hosts that stand by, and moves.

use std::{collections::BTreeMap, sync::Arc};

use model::policy::MigratePer;

use super::{Item, Scenario, definitions};
use crate::{Rng, SimTime};

/// Until then, one host deploys the first release, and so becomes the data host.
const JOIN_AT: SimTime = 40_000;

impl Scenario {
    pub(crate) fn with_data(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 809);
        self.has_data = true;
        self.set_data_modes(&mut rng);

        self.items.iter_mut().for_each(|(at, _)| *at += JOIN_AT + 1);
        for service in 0..self.services.len() {
            self.items.push((5000, Item::Push { service, release: 0 }));
        }
        let hosts = std::mem::replace(&mut self.hosts, 1).max(2);
        self.items.extend((1..hosts).map(|_| (JOIN_AT, Item::Join)));

        let end = self.end_time() + 30_000;
        for _ in 0..rng.between(1, 4) {
            let service = rng.index(self.services.len());
            let at = rng.between(JOIN_AT + 1, end);
            self.items.push((at, Item::DrainDataHost { service }));

            let copied_at = at + rng.below(25_000);
            self.items.push((copied_at, Item::MoveData { service, to: rng.index(hosts) }));
            if rng.one_in(3) {
                // The service runs again during the copy, which makes the copy outdated.
                self.items
                    .extend((0..hosts).map(|host| (copied_at + 1, Item::Admit { service, host })));
                self.items.push((copied_at + 3000, Item::DrainDataHost { service }));
            }
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }

    fn set_data_modes(&mut self, rng: &mut Rng) {
        const MODES: [&str; 7] =
            ["exclusive", "one-host", "exclusive", "one-host", "one-host", "", "per-host"];
        let names: Vec<&str> = self.services.iter().map(|service| service.name).collect();
        let mut by_release = BTreeMap::new();
        for service in &mut self.services {
            service.instances = 1;
            service.instances_at_once = None;
            service.faulty_instance = None;
            service.policies.iter_mut().for_each(|policy| policy.migrate = MigratePer::Fleet);
            service.releases[0].defect = None;

            for (number, release) in service.releases.iter_mut().enumerate() {
                let choices = if number == 0 { &MODES[..2] } else { &MODES };
                let (mode, fallback) = by_release
                    .entry(release.id)
                    .or_insert_with(|| (*rng.pick(choices), definitions::draw(rng, &names)));
                if mode.is_empty() {
                    continue;
                }
                let definition = release.definition.get_or_insert_with(|| fallback.clone());
                for defined in &mut Arc::make_mut(definition).services {
                    defined.keys.insert("data".into(), format!("{mode:?}"));
                }
            }
        }
    }
}
