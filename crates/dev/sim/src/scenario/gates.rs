//! Adds gates to a scenario, with extra pushes, new hosts and elections to exercise them.

use super::{
    Item, Millis, Scenario,
    draw::{self, FIRST_PUSH},
};
use crate::{
    Rng,
    gates::{Action, add_gates},
};

impl Scenario {
    /// The scenario of `--gates`.
    #[must_use]
    pub(crate) fn with_gates(mut self) -> Self {
        let mut rng = Rng::new(self.seed, 41);
        self.has_gates = true;
        for (number, service) in self.services.iter_mut().enumerate() {
            // Most fleets get their gates later, so that they have a release to go back to.
            let first_gated = usize::from(!rng.one_in(3));
            service.policies[first_gated..]
                .iter_mut()
                .for_each(|policy| add_gates(&mut rng, policy));
            if first_gated == 1 {
                self.items.push((
                    rng.between(8000, 25_000),
                    Item::SetPolicy { service: number, policy: 1 },
                ));
            }
            for release in &mut service.releases {
                release.defect.take_if(|_| rng.one_in(2));
            }
        }
        let end = rng.between(60_000, 200_000);
        let max_gap = *rng.pick(&[6000, 12_000, 30_000]);
        let mut at = FIRST_PUSH + 2000;
        while at < end {
            at += rng.below(max_gap);
            self.items.push((
                at,
                Item::Gates { action: Action::draw(&mut rng), seed: rng.below(1 << 32) },
            ));
        }
        for _ in 0..rng.between(2, 7) {
            let item = self.draw_extra(&mut rng);
            self.items.push((rng.between(15_000, end), item));
        }
        for _ in 0..rng.below(4) {
            self.add_incident(&mut rng, end);
        }
        self.items.sort_by_key(|(at, _)| *at);
        self
    }

    /// Adds requests in quick succession, so that each arrives during the previous one's rollout.
    fn add_incident(&mut self, rng: &mut Rng, end: u64) {
        let mut at = rng.between(20_000, end + 30_000);
        let max_gap = *rng.pick(&[500, 4000, 20_000]);
        for _ in 0..rng.between(1, 5) {
            at += rng.below(max_gap);
            self.items.push((
                at,
                Item::Gates { action: Action::draw_incident(rng), seed: rng.below(1 << 32) },
            ));
        }
    }

    fn draw_extra(&self, rng: &mut Rng) -> Item {
        let service = rng.index(self.services.len());
        match rng.below(12) {
            0..=3 => Item::Push { service, release: rng.index(5) },
            4 | 5 => Item::Join,
            6 => Item::LeaderChange { unaware: Millis(*rng.pick(&[0, 5000])) },
            7 => Item::SetPolicy { service, policy: rng.index(3) },
            8 => Item::Rollback { service },
            9 => Item::Resume { service },
            _ => draw::request(rng, self),
        }
    }
}
