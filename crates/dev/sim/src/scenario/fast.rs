//! `--fast`: adds `after_canary = "together"`, `beside_fallback` and urgent rollbacks.

use model::policy::AfterCanary;

use super::{Item, Scenario};
use crate::Rng;

impl Scenario {
    pub(crate) fn with_fast_rollouts(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 601);
        for service in &mut self.services {
            if service.has_balancer && service.instances == 1 && !rng.one_in(4) {
                service.beside = true;
                service.singleton = rng.one_in(8);
                service
                    .policies
                    .iter_mut()
                    .skip(2)
                    .for_each(|policy| policy.beside = rng.one_in(2));
            }
            service.beside_fallback = rng.one_in(2);
            service.has_target_group = rng.one_in(3);
            for policy in service.policies.iter_mut().filter(|_| !rng.one_in(5)) {
                policy.after_canary = AfterCanary::Together;
            }
        }
        let end = self.end_time().max(30_000);
        for _ in 0..if self.has_advice { 0 } else { rng.below(4) } {
            let service = rng.index(self.services.len());
            let item = match rng.below(4) {
                0 => Item::Restart { service },
                1 => Item::SetPolicy { service, policy: 2 },
                _ => Item::UrgentRollback { service },
            };
            self.items.push((rng.between(10_000, end + 20_000), item));
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }
}
