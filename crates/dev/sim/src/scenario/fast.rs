//! `--fast`: adds `after_canary = "together"`, `beside_fallback` and urgent rollbacks.

use model::policy::AfterCanary;

use super::{Item, Scenario};
use crate::Chance;

impl Scenario {
    pub(crate) fn with_fast_rollouts(mut self) -> Self {
        let mut chance = Chance::new(self.seed, 601);
        for service in &mut self.services {
            if service.headful && service.instances == 1 && !chance.one_in(4) {
                service.beside = true;
                service.singleton = chance.one_in(8);
                service.policies.iter_mut().skip(2).for_each(|policy| policy.beside = chance.one_in(2));
            }
            service.beside_fallback = chance.one_in(2);
            service.has_target_group = chance.one_in(3);
            for policy in service.policies.iter_mut().filter(|_| !chance.one_in(5)) {
                policy.after_canary = AfterCanary::Together;
            }
        }
        let end = self.ends().max(30_000);
        for _ in 0..if self.has_advice { 0 } else { chance.below(4) } {
            let service = chance.index(self.services.len());
            let item = match chance.below(4) {
                0 => Item::Restart { service },
                1 => Item::SetPolicy { service, policy: 2 },
                _ => Item::UrgentRollback { service },
            };
            self.items.push((chance.between(10_000, end + 20_000), item));
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }
}
